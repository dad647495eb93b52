/**
 * `scoutfs archive restore`: writes files and directory trees from the targets. This file turns
 * arguments into paths in the volume; the rest is in `archiver/restore/restore.ts`.
 */
import * as fs from 'node:fs/promises';
import { basename, dirname, isAbsolute, relative } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { numberOfId } from '../../archiver/catalogue/part.js';
import { StateFiles } from '../../archiver/catalogue/state.js';
import type { MountedVolume } from '../../archiver/mounted_volume.js';
import { isDirectory, unless } from '../../archiver/restore/directory.js';
import type { Recovery } from '../../archiver/restore/recovery.js';
import { cannot, escapePath } from '../../archiver/restore/report.js';
import type { RestoreOptions, Source } from '../../archiver/restore/restore.js';
import { restore } from '../../archiver/restore/restore.js';
import { State } from '../../archiver/state.js';
import { decodePath, encodePath, realPath } from '../../env/os/path_bytes.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import { UsageError } from '../command.js';
import { readPolicyFile } from './policy_file.js';
import {
  AT_OPTION, GAPS_OPTION, catalogueJson, catalogueText, countsText, openRecovery, printFindings,
  storedPolicy,
} from './recovery.js';
import { archiveCommand, counted, openVolume } from './session.js';

const namesIn = (path: string): Buffer[] =>
  path.split('/').filter((name) => name !== '' && name !== '.').map(encodePath);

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

/** The arguments, and then the NUL-separated paths of `--files-from`. */
async function pathsOf(args: Args): Promise<string[]> {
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
  const bytes = await (list === '-' ? buffer(process.stdin) : fs.readFile(encodePath(list)))
    .catch(cannot('read', list));
  if (!bytes.includes(0) && bytes.at(-1) === 0x0a) {
    throw new UsageError('--files-from needs paths that end with NUL, as from find -print0; '
      + "convert lines with tr '\\n' '\\0'");
  }
  return [...given, ...decodePath(bytes).split('\0').filter((path) => path !== '')];
}

async function restoreAndPrint(args: Args, io: CommandIo, recovery: Recovery,
  sources: readonly Source[], mount: RestoreOptions['mount']): Promise<number> {
  const isList = sources.length !== 1 || args.value('files-from') !== undefined;
  const result = await restore(recovery,
    { sources, isList, mount, to: args.value('to'), overwrite: args.flag('overwrite') });
  recovery.progress.stop();
  const { destination, report } = result;
  io.out(`Restored ${isList ? `${counted(sources.length, 'path')} below ` : ''}${
    escapePath(destination)} from ${catalogueText(result)}: ${countsText(report)}.`);
  printFindings(io, recovery, report);
  io.result({ destination, catalogue: catalogueJson(recovery, result), ...report.toJson() });
  return result.status;
}

/** Without a volume, the paths are relative to the root of the archived one. */
async function runWithPolicy(args: Args, io: CommandIo, policyPath: string): Promise<number> {
  if (args.value('to') === undefined) throw new UsageError('--policy needs --to DESTINATION');
  const sources =
    (await pathsOf(args)).map((shown) => ({ shown, names: namesIn(shown), existing: 0 }));
  await using recovery = await openRecovery(args, io, readPolicyFile(policyPath).policy, null);
  return await restoreAndPrint(args, io, recovery, sources, null);
}

/** @param isElsewhere relative paths start at the root of the mount */
async function sourceOf(shown: string, { root }: MountedVolume, isElsewhere: boolean):
Promise<Source> {
  const { directory, rest } =
    await splitExisting(isElsewhere && !isAbsolute(shown) ? `${root.path}/${shown}` : shown);
  const existing = namesIn(relative(root.path, directory));
  if (existing[0]?.toString() === '..' ||
    (await fs.stat(encodePath(directory), { bigint: true })).dev !== root.dev) {
    throw errnoError('EXDEV', `${escapePath(shown)} is not in the mount ${escapePath(root.path)}`);
  }
  return { shown, names: [...existing, ...rest], existing: existing.length };
}

/** The number of the newest catalogue part that the volume has written. */
async function writtenPart(volume: MountedVolume): Promise<number | null> {
  await using files = await unless(StateFiles.open(volume), 'ENOENT');
  const state = files && await unless(files.read(), 'EUCLEAN');
  return state?.head == null ? null : numberOfId(state.head);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const policyPath = args.value('policy');
  if (policyPath !== undefined) return runWithPolicy(args, io, policyPath);
  const paths = await pathsOf(args);
  const isGiven = args.value('path') !== undefined;
  await using volume = await openVolume(args,
    isGiven || paths[0] === undefined ? undefined : (await splitExisting(paths[0])).directory);
  // With -p and a working directory outside that mount, a relative path starts at its root.
  const isElsewhere = isGiven && (await fs.stat('.', { bigint: true })).dev !== volume.root.dev;
  const sources: Source[] = [];
  for (const path of paths) sources.push(await sourceOf(path, volume, isElsewhere));
  await using state = await State.open(volume);
  const mount = { volume, path: volume.root.path, written: await writtenPart(volume) };
  await using recovery =
    await openRecovery(args, io, await storedPolicy(state), (await state.archiveId()).id);
  return await restoreAndPrint(args, io, recovery, sources, mount);
}

export const restoreCommand = archiveCommand({
  name: 'restore',
  args: ['[PATH...]'],
  description: 'Restore deleted files and directories, or earlier versions, from the targets',
  options: [
    AT_OPTION,
    { long: 'files-from', value: 'FILE',
      description: 'Also restore the NUL-separated paths in FILE; - is standard input' },
    { long: 'to', value: 'DESTINATION',
      description: 'Write into this directory, or under this new name, on any file system; '
        + 'a list of paths keeps its directories from the root of the volume' },
    { long: 'overwrite', description: 'Replace existing files' },
    { long: 'policy', value: 'FILE',
      description: 'Use no volume: take the targets from FILE; PATH starts at the archived root' },
    GAPS_OPTION,
  ],
  run,
});
