/**
 * `scoutfs archive rebuild`: fills an empty volume from the targets alone. All files come back
 * released; the agent stages them when they are read.
 *
 * Invariants
 *   - it writes nothing to the targets and never replaces or removes a file in the volume
 *   - from its first change to its last, the volume is marked: no agent writes to the targets, and
 *     a second run continues from the same catalogue part
 *   - the root is private until the tree is complete
 */
import * as fs from 'node:fs/promises';
import { importLedgers, markMissingCopies, takeOver } from '../../archiver/catalogue/adopt.js';
import { InoBitmap } from '../../archiver/catalogue/ino_set.js';
import type { Inode } from '../../archiver/catalogue/line.js';
import { ROOT_INO, typeOf } from '../../archiver/catalogue/line.js';
import type { Entry } from '../../archiver/catalogue/snapshot.js';
import { Snapshot } from '../../archiver/catalogue/snapshot.js';
import { StateFiles } from '../../archiver/catalogue/state.js';
import { readLedger } from '../../archiver/ledger.js';
import { STATE_DIR, State } from '../../archiver/state.js';
import type { Volume } from '../../archiver/volume.js';
import { pathOfFd } from '../../env/os/tree_calls.js';
import { realScratch } from '../../env/scratch.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import { checkFolders, readPolicyFile } from './policy_file.js';
import {
  AT_OPTION, GAPS_OPTION, Recovery, catalogueJson, catalogueText, countsText,
} from './recovery.js';
import { archiveCommand, counted, openVolume } from './session.js';
import { cached, fillOffline } from '../../archiver/restore/contents.js';
import { Directory, UNFINISHED_MODE, unless } from '../../archiver/restore/directory.js';
import { Report } from '../../archiver/restore/report.js';
import type { Level } from '../../archiver/restore/tree_writer.js';
import { TreeWriter } from '../../archiver/restore/tree_writer.js';

/** @returns the part that an interrupted rebuild was reading @throws unless it may run here */
async function checkVolume(volume: Volume): Promise<string | null> {
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  const rebuilding = (await files?.read())?.rebuilding ?? null;
  if (rebuilding !== null) return rebuilding;
  await using state = await unless(State.open(volume), 'ENOENT');
  if (await state?.get('id') != null) {
    throw errnoError('EEXIST', 'this volume already has an archive; rebuild needs a new, empty '
      + "volume (for single files use 'scoutfs archive restore')");
  }
  await using root = await volume.open(BigInt(ROOT_INO));
  for await (const { name } of root?.entries() ?? []) {
    if (name.toString() === STATE_DIR) continue;
    throw errnoError('ENOTEMPTY', "this volume is not empty; make a new one with 'scoutfs mkfs'");
  }
  return null;
}

/** An entry for the directory of the strays, under a name that the catalogue allows. */
async function lostAndFound(snapshot: Snapshot, root: Inode): Promise<Entry> {
  for (let n = 0; ; n++) {
    const name = Buffer.from(n === 0 ? 'lost+found' : `lost+found.${n}`);
    const entry = await snapshot.lookup([name]);
    if (entry === null) {
      return { name, nlink: 1, inode: { ...root, mode: 0o40700, uid: 0, gid: 0, xattrs: [] } };
    }
    if (typeOf(entry.inode) === 'directory') return entry;
  }
}

/** @returns how many entries went to lost+found */
async function createTree(writer: TreeWriter, snapshot: Snapshot, root: Inode): Promise<number> {
  const visited = new InoBitmap();
  visited.add(ROOT_INO);
  for await (const entry of snapshot.children(ROOT_INO)) {
    await snapshot.walk(writer.top, entry, writer, visited);
  }
  await writer.drain(writer.top);
  const entry = await lostAndFound(snapshot, root);
  let level: Level | null = null;
  let strays = 0;
  for await (const stray of snapshot.strays(visited)) {
    level ??= await writer.enter(writer.top, entry);
    if (level === null) throw errnoError('EIO', 'cannot create lost+found; run the command again');
    await snapshot.walk(level, stray, writer, visited);
    strays++;
  }
  if (level !== null) await writer.leave(level, entry);
  return strays;
}

/** With `--at`, later ledgers name the copies that have replaced lost ones since. */
async function importAllLedgers(recovery: Recovery, volume: Volume, snapshot: Snapshot):
Promise<void> {
  const { store, warn, progress } = recovery;
  const count = (done: number): void => { progress.count('containers', done); };
  await importLedgers(recovery.deps(volume), snapshot, count);
  if (snapshot.chain.head === store.parts.at(-1)) return;
  await using newest = await Snapshot.load(store, { scratch: realScratch, warn });
  await importLedgers(recovery.deps(volume), newest, count);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const { policy, text } = readPolicyFile(args.positional(0));
  await using volume = await openVolume(args);
  checkFolders(policy, volume);
  const resumed = await checkVolume(volume);
  await using recovery = await Recovery.open(args, io, policy, null);
  const { store, progress } = recovery;
  await using snapshot = await recovery.load(resumed ?? undefined);
  const { root } = snapshot;
  if (root === null) throw errnoError('EIO', 'the catalogue lacks the root directory');
  if (resumed !== null) recovery.err(`continuing the rebuild from ${catalogueText(snapshot)}`);

  await using state = await State.create(volume);
  await using files = await StateFiles.open(volume);
  await files.update(() => ({ rebuilding: snapshot.chain.head.id }));
  await using top = await Directory.open(volume.root.self);
  await fs.chown(pathOfFd(top.file.fd), 0, 0);
  await fs.chmod(pathOfFd(top.file.fd), UNFINISHED_MODE);
  await importAllLedgers(recovery, volume, snapshot);

  const report = new Report(recovery.err);
  const copiesOf = cached(async (id) => (await readLedger(volume, id))?.copies ?? []);
  const writer = await TreeWriter.create(top, {
    mode: 'rebuild', report, skip: (name) => name.toString() === STATE_DIR,
    fill: (file, inode) => fillOffline(file, inode, copiesOf),
    progress: () => { progress.update('creating', report.done, snapshot.size, 'names'); },
  });
  await writer.setTopProject(root);
  const strays = await createTree(writer, snapshot, root);
  progress.print('checking the containers');
  const missing = await markMissingCopies(recovery.deps(volume), store.reachable);
  // No user may write in the transaction whose number the records have as their data_seq.
  await volume.sync();
  await writer.leave(writer.top, { inode: root });
  await state.initialize({ id: store.archive, created: store.parts[0]?.timeMs ?? 0 }, text);
  await takeOver(recovery.deps(volume), store);
  progress.stop();

  io.out(`Rebuilt from ${catalogueText(snapshot)}: ${countsText(report)}.`);
  if (strays > 0) io.out(`In lost+found: ${counted(strays, 'inode')} without a valid path.`);
  if (missing > 0) io.out(`Missing on the targets: ${counted(missing, 'container object')}.`);
  if (report.problemCount > 0) io.out(`Incomplete: ${counted(report.problemCount, 'problem')}.`);
  io.out("All data is offline. Start 'scoutfs archive run' to read it.");
  io.result({ catalogue: catalogueJson(recovery, snapshot), ...report.toJson(),
    lost_and_found: strays, missing_copies: missing });
  return report.problemCount > 0 || recovery.hasGaps ? 1 : 0;
}

export const rebuildCommand = archiveCommand({
  name: 'rebuild',
  args: ['POLICY-FILE'],
  description: 'Fill an empty volume from the catalogue on the targets of a policy',
  options: [AT_OPTION, GAPS_OPTION],
  run,
});
