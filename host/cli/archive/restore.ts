/**
 * `scoutfs archive restore`: writes a file or directory tree from the targets as new, online
 * files, in its old place or anywhere else.
 *
 * Invariants
 *   - it writes only below its destination, and replaces a file only with `--overwrite`
 *   - the new files have no record, so they keep no container alive; the agent copies them again
 *   - it changes neither the targets nor the manager's state, so it also works on a volume that
 *     does not own its archive, and with `--policy` without any volume
 */
import * as fs from 'node:fs/promises';
import { basename, dirname, isAbsolute, join, relative } from 'node:path';
import { ledgerIn } from '../../archiver/catalogue/adopt.js';
import { isRestorable, lastPartWith } from '../../archiver/catalogue/history.js';
import { ROOT_INO, isSafeName } from '../../archiver/catalogue/line.js';
import type { Entry, Snapshot } from '../../archiver/catalogue/snapshot.js';
import { readLedger } from '../../archiver/ledger.js';
import { STATE_DIR, State } from '../../archiver/state.js';
import type { Volume } from '../../archiver/volume.js';
import { decodePath, encodePath, realPath } from '../../env/os/path_bytes.js';
import { syncFilesystem } from '../../env/os/tree_calls.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { readPolicyFile } from './policy_file.js';
import {
  AT_OPTION, GAPS_OPTION, Recovery, catalogueJson, catalogueText, countsText, storedPolicy,
} from './recovery.js';
import { archiveCommand, counted, openVolume } from './session.js';
import { cached, fillOnline } from '../../archiver/restore/contents.js';
import { Directory, unless } from '../../archiver/restore/directory.js';
import { Report, escapePath } from '../../archiver/restore/report.js';
import type { Level } from '../../archiver/restore/tree_writer.js';
import { TreeWriter } from '../../archiver/restore/tree_writer.js';

/** A path in the volume. The first `existing` names lead to the directory `directory`. */
interface Source {
  names: Buffer[];
  existing: number;
  directory: string;
}

const namesIn = (path: string): Buffer[] =>
  path.split('/').filter((name) => name !== '' && name !== '.').map(encodePath);

async function isDirectory(path: string): Promise<boolean> {
  const stat = await unless(fs.stat(encodePath(path)), 'ENOENT', 'ENOTDIR');
  return stat?.isDirectory() ?? false;
}

/** Splits a path into its deepest existing directory and the rest. A last symlink is the rest. */
async function splitExisting(path: string): Promise<{ directory: string; rest: Buffer[] }> {
  const last = await unless(fs.lstat(encodePath(path)), 'ENOENT', 'ENOTDIR');
  const rest: Buffer[] = [];
  let directory = path;
  while (rest.length === 0 ? last?.isDirectory() !== true : !await isDirectory(directory)) {
    if (dirname(directory) === directory) {
      throw errnoError('ENOENT', `${escapePath(path)}: no such directory`);
    }
    rest.unshift(...namesIn(basename(directory)));
    directory = dirname(directory);
  }
  return { directory: realPath(directory), rest };
}

/** The newest snapshot in which the path can be restored, or the one at `--at`. */
async function findSnapshot(recovery: Recovery, names: readonly Buffer[]): Promise<Snapshot> {
  const snapshot = await recovery.load();
  const entry = await snapshot.lookup(names);
  if (recovery.atMs !== undefined || names.length === 0 ||
      (entry !== null && isRestorable(entry.inode))) return snapshot;
  const id = await lastPartWith(recovery.store, names, { warn: recovery.warn,
    progress: (done, total) => { recovery.progress.update('searching', done, total, 'parts'); } });
  if (id === null) return snapshot;
  await snapshot.close();
  if (entry !== null) recovery.warn('the latest version has no copy; restoring the one before it');
  return recovery.load(id);
}

/** One entry for each name of the path. */
async function entriesAlong(snapshot: Snapshot, names: readonly Buffer[], shown: string):
Promise<Entry[]> {
  const entries: Entry[] = [];
  for (const name of names) {
    const entry = await snapshot.lookup([name], entries.at(-1)?.inode.ino ?? ROOT_INO);
    if (entry === null) {
      throw errnoError('ENOENT', `${shown}: not in ${catalogueText(snapshot)}; `
        + 'check the path, or choose another time with --at');
    }
    entries.push(entry);
  }
  return entries;
}

/** Where to write, and the entries to create there: missing ancestors, then the path itself. */
async function destinationOf(source: Source, entries: Entry[], to: string | undefined):
Promise<{ directory: string; entries: Entry[] }> {
  const last = entries.slice(-1);
  if (to === undefined) {
    const { directory } = source;
    return source.existing === entries.length && entries.length > 0
      ? { directory: dirname(directory), entries: last }
      : { directory, entries: entries.slice(source.existing) };
  }
  if (last.length === 0) await unless(fs.mkdir(encodePath(to)), 'EEXIST');
  if (await isDirectory(to)) return { directory: to, entries: last };
  const name = encodePath(basename(to));
  if (!isSafeName(name)) throw errnoError('EINVAL', `${escapePath(to)}: invalid destination`);
  return { directory: dirname(to), entries: last.map((entry) => ({ ...entry, name })) };
}

async function write(writer: TreeWriter, snapshot: Snapshot, level: Level,
  [entry, ...below]: Entry[]): Promise<void> {
  if (entry === undefined) {
    for await (const child of snapshot.children(ROOT_INO)) {
      if (child.name.toString() !== STATE_DIR) await snapshot.walk(level, child, writer);
    }
  } else if (below.length === 0) {
    await snapshot.walk(level, entry, writer);
  } else {
    const next = await writer.enter(level, entry);
    if (next === null) return;
    await write(writer, snapshot, next, below);
    await writer.leave(next, entry);
  }
}

async function restore(args: Args, io: CommandIo, recovery: Recovery, source: Source,
  volume: Volume | null): Promise<number> {
  const shown = escapePath(args.positional(0));
  if (source.names[0]?.toString() === STATE_DIR || !source.names.every(isSafeName)) {
    throw errnoError('EINVAL', `${shown}: not a path that can be restored`);
  }
  await using snapshot = await findSnapshot(recovery, source.names);
  const { directory, entries } = await destinationOf(source,
    await entriesAlong(snapshot, source.names, shown), args.value('to'));
  await using top = await Directory.open(encodePath(directory)).catch((e: unknown) => {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot open ${escapePath(directory)}: ${strerrorNr(errno)}`);
  });

  // The volume also knows the copies that were made after the snapshot.
  const copiesOf = cached(async (id) => {
    const ledgers = [await ledgerIn(snapshot, id), volume && await readLedger(volume, id)];
    const copies = ledgers.flatMap((ledger) => ledger?.copies ?? []);
    return [...new Map(copies.map((copy) => [`${copy.target}:${copy.key}`, copy])).values()];
  });
  const { reachable } = recovery.store;
  const sources = { copiesOf, targets: reachable, thawed: new Set<string>(), warn: recovery.warn };
  const report = new Report(recovery.err);
  const writer = await TreeWriter.create(top, {
    mode: args.flag('overwrite') ? 'overwrite' : 'restore', report,
    fill: (file, inode) => fillOnline(file, inode, sources),
    progress: () => { recovery.progress.count('names restored', report.done); },
  });
  await write(writer, snapshot, writer.top, entries);
  await writer.drain(writer.top);
  await syncFilesystem(top.file.fd);
  await top.file.sync();
  recovery.progress.stop();

  const destination = join(directory, ...entries.map(({ name }) => decodePath(name)));
  io.out(`Restored ${escapePath(destination)} from ${catalogueText(snapshot)}: `
    + `${countsText(report)}.`);
  if (report.problemCount > 0) io.out(`Incomplete: ${counted(report.problemCount, 'problem')}.`);
  io.result({ destination, catalogue: catalogueJson(recovery, snapshot), ...report.toJson() });
  return report.problemCount > 0 || recovery.hasGaps ? 1 : 0;
}

/** Without a volume, the path is relative to the root of the archived one. */
async function runWithPolicy(args: Args, io: CommandIo, policyPath: string): Promise<number> {
  if (args.value('to') === undefined) throw new UsageError('--policy needs --to DESTINATION');
  await using recovery = await Recovery.open(args, io, readPolicyFile(policyPath).policy, null);
  const source = { names: namesIn(args.positional(0)), existing: 0, directory: '.' };
  return await restore(args, io, recovery, source, null);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const [path, policyPath] = [args.positional(0), args.value('policy')];
  if (path === '' || args.value('to') === '') throw new UsageError('a path must not be empty');
  if (policyPath !== undefined) return runWithPolicy(args, io, policyPath);
  // With -p and a working directory outside that mount, a relative path starts at its root.
  await using given = args.value('path') === undefined ? null : await openVolume(args);
  const isElsewhere = given !== null && !isAbsolute(path) &&
    (await fs.stat('.', { bigint: true })).dev !== given.root.dev;
  const { directory, rest } =
    await splitExisting(isElsewhere ? `${given.root.path}/${path}` : path);
  await using volume = await openVolume(args, directory);
  if (given !== null && given.root.dev !== volume.root.dev) {
    throw errnoError('EXDEV', `${escapePath(path)} is not in the mount that -p names`);
  }
  await using state = await State.open(volume);
  await using recovery =
    await Recovery.open(args, io, await storedPolicy(state), (await state.archiveId()).id);
  const existing = namesIn(relative(volume.root.path, directory));
  const source = { names: [...existing, ...rest], existing: existing.length, directory };
  return await restore(args, io, recovery, source, volume);
}

export const restoreCommand = archiveCommand({
  name: 'restore',
  args: ['PATH'],
  description: 'Restore a deleted file or directory, or an earlier version, from the targets',
  options: [
    AT_OPTION,
    { long: 'to', value: 'DESTINATION',
      description: 'Write into this directory, or under this new name, on any file system' },
    { long: 'overwrite', description: 'Replace existing files' },
    { long: 'policy', value: 'FILE',
      description: 'Use no volume: take the targets from FILE; PATH starts at the archived root' },
    GAPS_OPTION,
  ],
  run,
});
