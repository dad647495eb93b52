/**
 * `scoutfs archive restore`: the options and the output of `admin/operations/restore.ts`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { readLosses } from '../../admin/loss_lines.js';
import type { RestoredFiles } from '../../admin/operations/restore.js';
import { restoreFiles, restoreLosses } from '../../admin/operations/restore.js';
import { countsText, lossSummary, restoreDetails } from '../../admin/operations/summaries.js';
import type { Recovery, RestoreOptions } from '../../archiver.js';
import { catalogueText } from '../../archiver.js';
import { escapePath } from '../../env/os/path_bytes.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { needsAgent, runThroughAgent } from './history_client.js';
import { hostOf } from './host.js';
import { AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, catalogueJson, recoveryOptions }
  from './recovery.js';
import { readPaths } from './restore_input.js';
import { archiveCommand, openVolume } from './session.js';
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

function placeOf(mount: Mount | null): Pick<RestoreOptions, 'mount'> & Partial<RestoreOptions> {
  if (mount?.remote === undefined) return { mount };

  const { fileSystem, path, subtree } = mount.remote;
  // A user's list is bounded, and merging batches would combine directories of different times.
  return { mount: { ...mount, path }, fileSystem, subtree, batchPaths: Infinity };
}

export async function restoreAndPrint(args: Args, io: CommandIo, recovery: Recovery,
  sources: RestoreOptions['sources'], mount: Mount | null,
  onRestored?: (result: RestoredFiles) => void): Promise<number> {
  const isList = sources.length !== 1 || args.value('files-from') !== undefined;
  const isReleased = args.flag('released');
  const result = await restoreFiles(recovery, {
    ...placeOf(mount), sources, isList, to: args.value('to'), overwrite: args.flag('overwrite'),
    released: mount !== null && isReleased ? effectsOf(mount.volume, io) : undefined,
  });
  onRestored?.(result);

  const { destination, report } = result;
  io.out(`Restored ${isList ? `${counted(sources.length, 'path')} below ` : ''}${
    escapePath(destination)} from ${catalogueText(result)}: ${countsText(report)}.`);
  if (result.omitsDeleted) {
    io.out('Note: a directory that still exists is restored without the files that were deleted '
      + 'from it; name those files, or choose a time with --at.');
  }
  for (const line of restoreDetails(result, isReleased)) io.out(line);

  io.result({ destination, catalogue: catalogueJson(result, result), ...report.toJson(),
    deleted_directories: result.removed.map(({ path, before, leftOut }) => ({ path,
      part: before.number, time_ms: before.timeMs, deleted_earlier: leftOut?.deleted,
      moved: leftOut?.moved })) });
  return result.status;
}

async function restoreFromReport(args: Args, io: CommandIo, path: string): Promise<number> {
  if (args.rest().length > 0
    || ['files-from', 'to', 'policy'].some((option) => args.value(option) !== undefined)) {
    throw new UsageError('--from-report restores in place; omit PATH, --files-from, --to and '
      + '--policy');
  }

  await using volume = await openVolume(args);
  const options = { ...recoveryOptions(args, io), overwrite: args.flag('overwrite'),
    isReleased: args.flag('released') };
  const result = await restoreLosses(hostOf(volume, io), readLosses(path), options);

  const { destination, report, listed: { updated, left } = { updated: 0, left: [] } } = result;
  for (const line of lossSummary(result, options)) io.out(line);
  io.result({
    destination, catalogue: catalogueJson(result, result), ...report.toJson(), updated, left,
  });
  return result.status;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  if (needsAgent(args)) return runThroughAgent('restore', args, io, pathsOf(args));
  const reportPath = args.value('from-report');
  if (reportPath !== undefined) return restoreFromReport(args, io, reportPath);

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
