/**
 * Turns the arguments of `restore` and `versions` into paths in the archived volume, which need not
 * exist any more, and opens the targets of that volume or of `--policy`.
 */
import * as fs from 'node:fs/promises';
import { basename, dirname, isAbsolute, relative } from 'node:path';
import { State, StateFiles, isDirectory, numberOfId, unless } from '../../archiver.js';
import type { MountedVolume, Recovery, RestoreOptions, Source } from '../../archiver.js';
import { encodePath, escapePath, realPath } from '../../env/os/path_bytes.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, OptionSpec } from '../command.js';
import { readPolicyFile } from './policy_file.js';
import { openRecovery, storedPolicy } from './recovery.js';
import { openVolume } from './session.js';

export const POLICY_OPTION: OptionSpec = { long: 'policy', value: 'FILE',
  description: 'Use no volume: take the targets from FILE; PATH starts at the archived root' };

export type Mount = RestoreOptions['mount'] & { volume: MountedVolume };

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

export async function withSources<T>(args: Args, io: CommandIo, paths: readonly string[],
  use: (recovery: Recovery, sources: Source[], mount: Mount | null) => Promise<T>):
Promise<T> {
  const policyPath = args.value('policy');
  if (policyPath !== undefined) {
    const sources = paths.map((shown) => ({ shown, names: namesIn(shown), existing: 0 }));
    await using recovery = await openRecovery(args, io, readPolicyFile(policyPath).policy, null);
    return await use(recovery, sources, null);
  }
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
  return await use(recovery, sources, mount);
}
