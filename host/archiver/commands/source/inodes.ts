/**
 * Reads the volume's side of a comparison with a source: with one batch call for a page of inodes,
 * and from an open inode where the mount has no batch calls or refuses one.
 */
import type { Context } from '../../store/context.js';
import type { FileView } from '../../store/inspect.js';
import { inspect } from '../../store/inspect.js';
import type { Inode, InodeState, PosixStat, Volume } from '../../volume/volume.js';
import { ROOT_INO } from '../../volume/volume.js';

export interface Counterpart {
  posix: PosixStat;
  /** Of a symlink. */
  target: Buffer | null;
  /** Of a user's regular file. */
  view: FileView | null;
}

/** @returns null if the inode does not exist */
export type ReadInode = (ino: bigint) => Promise<Counterpart | null>;

/** Answers the calls of `inspect` from a description. */
function inspectState({ place }: Context, ino: bigint, { posix, stat, xattrs }: InodeState,
  paths: Volume['paths']): Promise<FileView | null> {
  const hidden = [...xattrs.keys()].filter((name) => xattrs.get(name)?.hidden);
  const file: Pick<Inode, 'ino' | 'posix' | 'hiddenXattrNames' | 'getXattr'> = {
    ino, posix,
    hiddenXattrNames: () => Promise.resolve(hidden),
    getXattr: (name) => Promise.resolve(xattrs.get(name)?.value ?? null),
  };
  return inspect({ place, volume: { paths } as Volume }, file as Inode, stat);
}

export async function readInodes(ctx: Context, inos: readonly bigint[]): Promise<ReadInode> {
  const { volume } = ctx;
  const described = await volume.batch?.describe(inos, 0) ?? [];
  const states = new Map(inos.map((ino, i) => [ino, described[i]]));
  const directories = new Map<bigint, Promise<Buffer[]>>();

  const paths: Volume['paths'] = async (ino, max) => {
    const [link, other] = states.get(ino)?.links ?? [];
    if (link === undefined || other !== undefined) return volume.paths(ino, max);
    if (link.dirIno === ROOT_INO) return [link.name];

    const above = directories.get(link.dirIno) ?? volume.paths(link.dirIno, 1);
    directories.set(link.dirIno, above);
    return (await above).map((path) => Buffer.concat([path, Buffer.from('/'), link.name]));
  };

  return async (ino) => {
    const state = states.get(ino);
    if (state != null) return { view: await inspectState(ctx, ino, state, paths), ...state };

    await using file = await volume.open(ino);
    if (file === null) return null;
    const target = file.posix.type === 'symlink' ? await file.readlink() : null;
    return { posix: file.posix, target, view: await inspect(ctx, file) };
  };
}
