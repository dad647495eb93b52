/**
 * `scoutfs archive restore`: writes files and directory trees from the targets. This file has
 * the options and the output; the rest is in `archiver/restore/restore.ts`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import type { ListedLoss, Recovery, RestoreOptions } from '../../archiver.js';
import {
  AgentWatch, Context, DEFAULT_TUNING, State, catalogueText, missingDrives, restore, utcText,
  withDrives,
} from '../../archiver.js';
import { escapePath } from '../../env/os/path_bytes.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { needsAgent, runThroughAgent } from './history_client.js';
import {
  AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, catalogueJson, countsText, printFindings,
} from './recovery.js';
import { readLosses, readPaths } from './restore_input.js';
import { archiveCommand } from './session.js';
import type { Mount } from './sources.js';
import { LITERAL_OPTION, POLICY_OPTION, withSourceList, withSources } from './sources.js';

/** The arguments, and then the paths of `--files-from`. */
function pathsOf(args: Args): string[] | AsyncGenerator<string, void> {
  const [given, list] = [args.rest(), args.value('files-from')];
  if (given.includes('') || args.value('to') === '') {
    throw new UsageError('a path must not be empty');
  }
  if (list === undefined) {
    if (given.length === 0) throw new UsageError('give a PATH, or --files-from FILE');
    return [...given];
  }
  if (list === '-' && args.value('policy') === '-') {
    throw new UsageError('--files-from and --policy cannot both read standard input');
  }
  return (async function* () {
    yield* given;
    yield* readPaths(list);
  })();
}

type Restored = Awaited<ReturnType<typeof restore>>;

async function checkDrives({ effects: { clock }, pool, warnAnyUser }: Recovery,
  mount: Mount | null): Promise<void> {
  await using state = mount && await State.open(mount.volume);
  const agentWatch = new AgentWatch(clock);
  const ctx = mount && state && { volume: mount.volume, state, agentWatch, tuning: DEFAULT_TUNING };
  withDrives(pool.all, await missingDrives(pool, ctx), warnAnyUser);
}

async function restoreWithFlags(args: Args, io: CommandIo, recovery: Recovery, mount: Mount | null,
  o: Pick<RestoreOptions, 'sources' | 'losses' | 'isList'>): Promise<Restored> {
  if (!args.flag('released')) await checkDrives(recovery, mount);
  await using released = mount !== null && args.flag('released')
    ? await Context.open(effectsOf(mount.volume, io)) : undefined;
  // A user's list is bounded, and merging batches would combine directories of different times.
  const where = mount?.remote === undefined ? { mount } : { fileSystem: mount.remote.fileSystem,
    mount: { ...mount, path: mount.remote.path }, subtree: mount.remote.subtree,
    batchPaths: Infinity };
  const result = await restore(recovery,
    { ...o, ...where, released, to: args.value('to'), overwrite: args.flag('overwrite') });
  recovery.progress.stop();
  return result;
}

function printDetails(args: Args, io: CommandIo, { removed, report: { counts } }: Restored): void {
  if (args.flag('released') && counts.files > 0) {
    io.out(`Created as released: ${counts.released} of ${counted(counts.files, 'file')}.`);
  }
  for (const { path, before, leftOut } of removed) {
    const { deleted = 0, moved = 0 } = leftOut ?? {};
    io.out(`${escapePath(path)} includes what was deleted after ${utcText(before.timeMs)}, `
      + 'when its removal began.');
    if (deleted + moved === 0) continue;
    io.out(`Left out: ${counted(deleted, 'name')} deleted earlier, ${moved} moved elsewhere; `
      + 'choose another time with --at.');
  }
}

export async function restoreAndPrint(args: Args, io: CommandIo, recovery: Recovery,
  sources: RestoreOptions['sources'], mount: Mount | null,
  onRestored?: (result: Restored) => void): Promise<number> {
  const isList = sources.length !== 1 || args.value('files-from') !== undefined;
  const result = await restoreWithFlags(args, io, recovery, mount, { sources, isList });
  onRestored?.(result);
  const { destination, report } = result;
  io.out(`Restored ${isList ? `${counted(sources.length, 'path')} below ` : ''}${
    escapePath(destination)} from ${catalogueText(result)}: ${countsText(report)}.`);
  if (result.omitsDeleted) {
    io.out('Note: a directory that still exists, or was created again, is restored without the '
      + 'files that were deleted from it; name those files, or choose a time with --at.');
  }
  printDetails(args, io, result);
  printFindings(io, recovery, report);
  io.result({ destination, catalogue: catalogueJson(recovery, result), ...report.toJson(),
    deleted_directories: result.removed.map(({ path, before, leftOut }) => ({ path,
      part: before.number, time_ms: before.timeMs, deleted_earlier: leftOut?.deleted,
      moved: leftOut?.moved })) });
  return result.status;
}

function lossesOf(args: Args, path: string): AsyncIterable<ListedLoss> {
  if (args.rest().length > 0
    || ['files-from', 'to', 'policy'].some((option) => args.value(option) !== undefined)) {
    throw new UsageError('--from-report restores in place; omit PATH, --files-from, --to and '
      + '--policy');
  }
  return readLosses(path);
}

async function restoreLosses(args: Args, io: CommandIo, recovery: Recovery,
  losses: AsyncIterable<ListedLoss>, mount: Mount | null): Promise<number> {
  const result =
    await restoreWithFlags(args, io, recovery, mount, { sources: [], losses, isList: true });
  const { destination, report, listed: { updated, left } = { updated: 0, left: [] } } = result;
  io.out(`Restored from ${catalogueText(result)}: ${countsText(report)}${
    updated === 0 ? '' : `, attributes or names of ${counted(updated, 'inode')}`}.`);
  if (left.length > 0) {
    io.out(`Left as they are: ${counted(left.length, 'listed inode')}; --json has their numbers.${
      args.flag('overwrite') ? '' : ' --overwrite replaces the outdated and unverified ones.'}`);
  }
  printDetails(args, io, result);
  printFindings(io, recovery, report);
  io.result({
    destination, catalogue: catalogueJson(recovery, result), ...report.toJson(), updated, left,
  });
  return result.status;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  if (needsAgent(args)) return runThroughAgent('restore', args, io, pathsOf(args));
  const reportPath = args.value('from-report');
  if (reportPath !== undefined) {
    const losses = lossesOf(args, reportPath);
    return withSources(args, io, [],
      (recovery, _, mount) => restoreLosses(args, io, recovery, losses, mount));
  }
  if (args.value('policy') !== undefined && args.flag('released')) {
    throw new UsageError('--released needs the mounted volume; omit --policy');
  }
  if (args.value('policy') !== undefined && args.value('to') === undefined) {
    throw new UsageError('--policy needs --to DESTINATION');
  }
  const [paths, use] = [pathsOf(args), restoreAndPrint.bind(null, args, io)];
  return Array.isArray(paths) ? withSources(args, io, paths, use)
    : withSourceList(args, io, paths, use);
}

export const restoreCommand = archiveCommand({
  name: 'restore',
  args: ['[PATH...]'],
  description: 'Restore deleted files and directories, or earlier versions, from the targets',
  options: [
    AT_OPTION,
    { long: 'files-from', value: 'FILE',
      description: 'Also restore the paths in FILE, one per line or NUL-separated; '
        + '- is standard input' },
    { long: 'from-report', value: 'FILE',
      description: 'Restore what the output of scoutfs repair in FILE lists; - is standard input' },
    { long: 'to', value: 'DESTINATION',
      description: 'Write into this directory, or under this new name, on any file system; '
        + 'a list of paths keeps its directories from the root of the volume' },
    { long: 'overwrite', description: 'Replace existing files that differ' },
    { long: 'released', description: 'Create files as released, without moving their data' },
    LITERAL_OPTION,
    POLICY_OPTION,
    CONSISTENT_OPTION,
    GAPS_OPTION,
  ],
  examples: [
    ['Get a deleted file back', 'scoutfs archive restore /mnt/archive/project/report.txt'],
    ['Put the version of two days ago beside it',
      'scoutfs archive restore --at 2d --to report.old report.txt'],
  ],
  run,
});
