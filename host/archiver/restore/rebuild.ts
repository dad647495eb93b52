/**
 * Fills an empty volume from the targets alone. All files come back released; the agent stages
 * them when they are read. Inodes are created through `InodeCreator`, so that everything else also
 * runs on a simulated volume.
 *
 * Invariants
 *   - it writes nothing to the targets and never replaces or removes a file in the volume
 *   - from its first change to its last, the volume is marked: no agent writes to the targets, and
 *     a second run continues from the same catalogue part
 *   - the status is 0 only if every file has a good copy on a reachable target, and no target is
 *     unreachable that could have newer parts
 */
import { encodeJson, nowMs } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { importLedgers, markMissingCopies, takeOver } from '../catalogue/adopt.js';
import type { Chain } from '../catalogue/chain.js';
import { InoBitmap } from '../catalogue/ino_set.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO } from '../catalogue/line.js';
import { hasData } from '../catalogue/records.js';
import type { Entry } from '../catalogue/snapshot.js';
import { Snapshot } from '../catalogue/snapshot.js';
import { StateFiles } from '../catalogue/state.js';
import {
  DONE, REPAIR, createLedgerFile, encodeCopy, ledgerPath, objectName, readLedger, wantName,
} from '../state/ledger.js';
import { State } from '../state/state.js';
import { typeOf } from '../volume/file_type.js';
import { STATE_DIR } from '../volume/state_paths.js';
import type { Volume } from '../volume/volume.js';
import { unless } from './directory.js';
import { Holdings } from './holdings.js';
import type { Recovery } from './recovery.js';
import { catalogueText } from './recovery.js';
import { Report } from './report.js';
import type { DirectoryCreator, Item, Steps } from './steps.js';
import { Levels, childItem, stepsOf } from './steps.js';
import type { Leaf } from './versions.js';
import { Versions, reportIncomplete } from './versions.js';

/** Creates inodes as it is told. An entry that an interrupted run has created may exist. */
export interface InodeCreator<D> extends DirectoryCreator<D> {
  /** Opens the root, and makes it private until `leave` is called for it. */
  begin(root: InodeLine): Promise<D>;
  /** Creates a file offline (`fillOffline`), another type of inode, or a hard link. */
  leaf(parent: D, leaf: Leaf): Promise<void>;
  /** Waits for the leaves of a directory. */
  drain(directory: D): Promise<void>;
}

export interface Rebuilt {
  status: 0 | 1;
  report: Report;
  chain: Chain;
  /** Entries in lost+found. */
  strays: number;
  missingCopies: number;
}

/** @returns the part that an interrupted rebuild was reading @throws unless it may run here */
export async function checkVolume(volume: Volume): Promise<string | null> {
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
async function lostAndFound(snapshot: Snapshot, root: InodeLine): Promise<Entry> {
  for (let n = 0; ; n++) {
    const name = Buffer.from(n === 0 ? 'lost+found' : `lost+found.${n}`);
    const entry = await snapshot.lookup([name]);
    if (entry === null) {
      return { name, nlink: 1, inode: { ...root, mode: 0o40700, uid: 0, gid: 0, xattrs: [] } };
    }
    if (typeOf(entry.inode) === 'directory') return entry;
  }
}

/** A lost ledger is created again as another inode, which takes the name of its earlier line. */
function isStrayLedger({ name, inode }: Entry): boolean {
  return typeOf(inode) === 'file' && inode.uid === 0 && inode.size <= 1n && !hasData(inode) &&
    /^\d+-\d{18,20}$/.test(name.toString());
}

/** The whole tree, and then lost+found with the entries that have no valid path. */
async function* allSteps(snapshot: Snapshot, root: InodeLine, onStray?: () => void): Steps {
  const { number } = snapshot.chain.head;
  const visited = new InoBitmap();
  visited.add(ROOT_INO);
  for await (const entry of snapshot.children(ROOT_INO)) {
    if (entry.name.toString() === STATE_DIR) await snapshot.skip(entry, visited);
    else yield* stepsOf(snapshot, childItem(null, entry, number), visited);
  }
  let item: Item | null = null;
  for await (const stray of snapshot.strays(visited)) {
    if (isStrayLedger(stray)) continue;
    if (item === null) {
      item = { ...childItem(null, await lostAndFound(snapshot, root), number), path: null };
      yield { kind: 'enter', item };
    }
    onStray?.();
    yield* stepsOf(snapshot, childItem(item, stray, number), visited);
  }
  if (item !== null) yield { kind: 'leave', item };
}

/** With `atMs`, later ledgers name the copies that have replaced lost ones since. */
async function importAllLedgers(recovery: Recovery, volume: Volume, snapshot: Snapshot):
Promise<void> {
  const { store, warn, progress, effects: { scratch } } = recovery;
  const count = (done: number): void => { progress.count('containers', done); };
  await importLedgers(recovery.deps(volume), snapshot, count);
  if (snapshot.chain.head === store.parts.at(-1)) return;
  await using newest = await Snapshot.load(store, { scratch, warn });
  await importLedgers(recovery.deps(volume), newest, count);
}

/** Enters the copies that the snapshot's ledgers lack, so that the agent can stage from them. */
async function recordDiscovered(volume: Volume, holdings: Holdings, since: number): Promise<void> {
  for (const { id, wants, copies } of holdings.discovered()) {
    await createLedgerFile(volume, id);
    await using file = await volume.openPath(ledgerPath(id));
    const set = async (name: string, value: Buffer): Promise<void> => {
      await file?.setXattr(name, value, 'create');
    };
    for (const name of wants.length > 0 ? wants : copies.map((copy) => copy.target)) {
      await set(wantName(name), encodeJson({}));
    }
    for (const name of [DONE, REPAIR]) await set(name, encodeJson({ since }));
    for (const copy of copies) {
      if (copy.bad !== null) await set(objectName('bad', copy), encodeJson(copy.bad));
      if (copy.old !== null) await set(objectName('old', copy), encodeJson({ since }));
      await set(objectName('copy', copy), encodeCopy(copy));
      await file?.removeXattr(objectName('put', copy));
    }
  }
}

async function createTree<D>(steps: Steps, levels: Levels<D>, creator: InodeCreator<D>,
  versions: Versions, report: Report, onStep: () => void): Promise<void> {
  for await (const step of steps) {
    const { kind, item } = step;
    await levels.follow(step);
    if (kind === 'leave') continue;
    onStep();
    const { current } = levels;
    if (current === null) continue;
    if (kind === 'enter') {
      reportIncomplete(report, item.place, item.inode);
      continue;
    }
    const leaf = await versions.leafOf(item);
    if (leaf.refusal === null) {
      leaf.report(report, item.place);
      await creator.leaf(current, leaf);
    } else {
      report.problem(item.place, leaf.refusal.kind, leaf.refusal.message);
    }
  }
}

/**
 * @param policyText the text of `recovery.policy`, which is stored in the volume
 * @param creatorOf receives the report, for its counts and its own problems
 * @throws before any change if the volume is not empty, or the catalogue is not usable
 */
export async function rebuild<D>(recovery: Recovery, volume: Volume, policyText: string,
  creatorOf: (report: Report) => InodeCreator<D>): Promise<Rebuilt> {
  const { store, progress } = recovery;
  const resumed = await checkVolume(volume);
  await using snapshot = await recovery.load(resumed ?? undefined);
  const { root, chain } = snapshot;
  if (root === null) throw errnoError('EIO', 'the catalogue lacks the root directory');
  if (resumed !== null) recovery.err(`continuing the rebuild from ${catalogueText(snapshot)}`);
  recovery.checkCurrent(chain);
  if (recovery.atMs === undefined && resumed !== null && resumed !== store.parts.at(-1)?.id) {
    recovery.warn('the targets have newer catalogue parts; to use them, rebuild a new volume');
    recovery.mayBeStale = true;
  }

  await using state = await State.create(volume);
  await using files = await StateFiles.open(volume);
  await files.update(() => ({ rebuilding: chain.head.id }));
  const report = new Report(recovery.err);
  const creator = creatorOf(report);
  const top = await creator.begin(root);
  await importAllLedgers(recovery, volume, snapshot);

  const holdings = new Holdings(recovery, [(id) => readLedger(volume, id)]);
  await using versions = new Versions(recovery, holdings, 'rebuild');
  await versions.plan(allSteps(snapshot, root));
  await recordDiscovered(volume, holdings, nowMs(recovery.effects.clock));

  let [strays, done] = [0, 0];
  reportIncomplete(report, null, root);
  await createTree(allSteps(snapshot, root, () => strays++), new Levels(top, creator), creator,
    versions, report, () => { progress.update('creating', ++done, snapshot.size, 'names'); });
  await creator.drain(top);
  progress.print('checking the containers');
  const missingCopies = await markMissingCopies(recovery.deps(volume), store.reachable);
  // No user may write in the transaction whose number the records have as their data_seq.
  await volume.sync();
  await creator.leave(top, { inode: root });
  await state.initialize({ id: store.archive, created: store.parts[0]?.timeMs ?? 0 }, policyText);
  await takeOver(recovery.deps(volume), store);
  return { status: recovery.status(report.problemCount), report, chain, strays, missingCopies };
}
