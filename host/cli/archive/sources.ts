/**
 * Turns the arguments of `restore` and `versions` into paths in the archived volume, which need not
 * exist any more, and opens the targets of that volume or of `--policy`.
 */
import * as fs from 'node:fs/promises';
import { basename, dirname, isAbsolute, join, relative, resolve as absolute } from 'node:path';
import { withStoredTargets } from '../../admin/operations/restore.js';
import { DEFAULT_TUNING, SourceList, endsInSlash, isDirectory, unless } from '../../archiver.js';
import type {
  MountedVolume, Recovery, RestoreOptions, Source, TreeFileSystem,
} from '../../archiver.js';
import { isScoutfs, mountOf, mountTable } from '../../env/os/mount_table.js';
import { decodePath, encodePath, escapePath, realPath } from '../../env/os/path_bytes.js';
import { realScratch } from '../../env/scratch.js';
import { errnoError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import type { Args, CommandIo, OptionSpec } from '../command.js';
import { pathOf } from '../mounted.js';
import { hostOf } from './host.js';
import { openRecoveryFrom, recoveryOptions } from './recovery.js';
import { openVolume } from './session.js';

const PATHS_PARALLEL = 16;

export const POLICY_OPTION: OptionSpec = { long: 'policy', value: 'FILE',
  description: 'Use no volume, but this policy or recovery kit; PATH starts at the archived root' };

export const LITERAL_OPTION: OptionSpec = { long: 'no-dereference',
  description: 'Follow no symlink of the volume in PATH, because a directory had its name' };

export type Mount = RestoreOptions['mount'] & {
  volume: MountedVolume;
  /** In the agent's worker: the file system of the user's process, and the mount point there. */
  remote?: { fileSystem: TreeFileSystem; path: string; subtree: readonly Buffer[] };
};

/** The mount point that resolved names start at. */
type MountPoint = Pick<MountedVolume['root'], 'path' | 'dev'>;

export const namesIn = (path: string): Buffer[] =>
  path.split('/').filter((name) => name !== '' && name !== '.').map(encodePath);

/** Splits a path after its deepest searchable directory. A final symlink is not followed. */
async function splitExisting(path: string): Promise<{ directory: string; rest: Buffer[] }> {
  const last = await unless(fs.lstat(encodePath(path)), 'ENOENT', 'ENOTDIR', 'EACCES');
  const rest: Buffer[] = [];
  let directory = path;
  while ((rest.length === 0 && last?.isDirectory() !== true) ||
    await unless(isDirectory(`${directory}/.`), 'EACCES') !== true) {
    if (dirname(directory) === directory) {
      throw errnoError('ENOENT', `${escapePath(path)}: no such directory`);
    }
    rest.unshift(...namesIn(basename(directory)));
    directory = dirname(directory);
  }
  return { directory: realPath(directory), rest };
}

/** @returns null outside the mount */
async function namesBelow(root: MountPoint, directory: string): Promise<Buffer[] | null> {
  const names = namesIn(relative(root.path, directory));
  return names[0]?.toString() === '..' ||
    (await fs.stat(encodePath(directory), { bigint: true })).dev !== root.dev ? null : names;
}

/** Splits a path before its first symlink in a mount that a slash, and no `..`, follows. */
async function splitAtSymlink(path: string, root: MountPoint | 'any volume'):
Promise<{ directory: string; rest: Buffer[] } | null> {
  const names = path.split('/').filter((name) => name !== '' && name !== '.');
  const prefix = (count: number): string =>
    [isAbsolute(path) ? '/.' : '.', ...names.slice(0, count)].join('/');
  const followed = names.length - (endsInSlash(path) ? 0 : 1);
  for (let i = names.lastIndexOf('..') + 1; i < followed; i++) {
    const stat = await unless(fs.lstat(encodePath(prefix(i + 1))), 'ENOENT', 'ENOTDIR', 'EACCES');
    if (stat === null) return null;
    if (!stat.isSymbolicLink()) continue;
    const directory = realPath(prefix(i));
    const isInside = root === 'any volume' ? isScoutfs(mountOf(directory, mountTable()))
      : await namesBelow(root, directory) !== null;
    if (isInside) return { directory, rest: names.slice(i).map(encodePath) };
  }
  return null;
}

async function sourceOf(shown: string, path: string, root: MountPoint, isLiteral: boolean):
Promise<Source> {
  const placed = async (at: { directory: string; rest: Buffer[] }): Promise<Source> => {
    const existing = await namesBelow(root, at.directory);
    if (existing === null) {
      throw errnoError('EXDEV', `${escapePath(shown)} is not in the mount ${
        escapePath(root.path)}; give its path below that mount point`);
    }
    return { shown, names: [...existing, ...at.rest], existing: existing.length };
  };
  if (isLiteral) return placed(await splitAtSymlink(path, root) ?? await splitExisting(path));
  const resolved = await splitExisting(path);
  const source = await placed(resolved);
  // A long list would pay for a call per name, although few paths have a symlink.
  const isPlain = join(resolved.directory, ...resolved.rest.map(decodePath)) === absolute(path);
  const link = isPlain ? null : await splitAtSymlink(path, root);
  if (link === null) return source;

  const written = await placed(link);
  return { ...source, literal: written.names, symlinkDepth: written.existing + 1 };
}

/** @param first the path that selects the volume, without `-p` */
export async function volumePathOf(args: Args, first: string | undefined): Promise<string> {
  if (args.flag('path') || first === undefined) return pathOf(args);
  const link = args.flag(LITERAL_OPTION.long) ? await splitAtSymlink(first, 'any volume') : null;
  return (link ?? await splitExisting(first)).directory;
}

export async function resolverFor(args: Args, root: MountPoint):
Promise<(path: string) => Promise<Source>> {
  // With -p and a working directory outside that mount, a relative path starts at its root.
  const isElsewhere = args.flag('path') &&
    (await unless(fs.stat('.', { bigint: true }), 'EACCES'))?.dev !== root.dev;
  return (path) => sourceOf(path, isElsewhere && !isAbsolute(path) ? `${root.path}/${path}` : path,
    root, args.flag(LITERAL_OPTION.long));
}

type Use<S, T> = (recovery: Recovery, sources: S, mount: Mount | null) => Promise<T>;

export function withSources<T>(args: Args, io: CommandIo, paths: readonly string[],
  use: Use<Source[], T>): Promise<T> {
  return withResolved(args, io, paths[0], async (resolve) => {
    const sources: Source[] = [];
    for (const path of paths) sources.push(await resolve(path));
    return sources;
  }, use);
}

/** For any number of paths. All are read and checked before the targets are opened. */
export async function withSourceList<T>(args: Args, io: CommandIo,
  paths: AsyncGenerator<string, void>, use: Use<SourceList, T>): Promise<T> {
  await using list = new SourceList({ scratch: realScratch, chars: DEFAULT_TUNING.spillChars });
  const first = (await paths.next()).value ?? undefined;
  return await withResolved(args, io, first, async (resolve) => {
    if (first !== undefined) await list.add(await resolve(first));
    for await (const source of mapAhead(paths, PATHS_PARALLEL, resolve)) await list.add(source);
    return list;
  }, use).finally(() => paths.return());
}

async function withResolved<S, T>(args: Args, io: CommandIo, first: string | undefined,
  collect: (resolve: (path: string) => Promise<Source>) => Promise<S>, use: Use<S, T>): Promise<T> {
  const policyPath = args.value('policy');
  if (policyPath !== undefined) {
    const sources =
      await collect((shown) => Promise.resolve({ shown, names: namesIn(shown), existing: 0 }));
    await using recovery = await openRecoveryFrom(args, io, policyPath);
    return await use(recovery, sources, null);
  }
  await using volume = await openVolume(args, await volumePathOf(args, first));
  const sources = await collect(await resolverFor(args, volume.root));
  const host = hostOf(volume, io);
  return await withStoredTargets(host, recoveryOptions(args, io),
    (recovery, written) => use(recovery, sources, { ...host.tree(), volume, written }));
}
