/**
 * What `sync_tree.ts` needs from its destination. `directory.ts` implements it with system calls,
 * on any file system; the simulation implements it with a model.
 *
 * Invariant: every operation on a directory takes one path component and follows no symlink.
 */
import { createHash } from 'node:crypto';
import type { BigIntStats } from 'node:fs';
import type { ArchiveFile } from '../../api/file.js';
import type { InodeLine } from '../catalogue/line.js';
import { typeOf } from '../volume/file_type.js';
import type { Extent } from '../volume/volume.js';

/**
 * The mode of a directory until its entries are complete. The sticky bit has no effect with these
 * permissions; it identifies the directories of an interrupted run.
 */
export const UNFINISHED_MODE = 0o1700;

/**
 * The errors with which a file system refuses a hard link, although it would take a new file.
 * rclone 1.60 returns EIO. After a real I/O error, the call that replaces the link fails too.
 */
export const LINK_UNSUPPORTED = ['EPERM', 'EOPNOTSUPP', 'ENOSYS', 'EMLINK', 'EXDEV', 'EIO'];

export type TreeStat = Pick<BigIntStats,
  'dev' | 'ino' | 'mode' | 'nlink' | 'uid' | 'gid' | 'rdev' | 'size' | 'mtimeNs' | 'ctimeNs'>;

/** An open inode. With the mode `path` it allows neither I/O nor the calls of scoutfs. */
export interface TreeFile extends AsyncDisposable, Pick<ArchiveFile, 'mode' | 'close' | 'stat' |
  'setAttributes' | 'punchOffline' | 'read' | 'write' | 'sync' | 'readLink' | 'getXattr' |
  'setXattr' | 'removeXattr' | 'listXattrs' | 'hiddenXattrs'> {
  inode(): Promise<TreeStat>;
  /** A volume of format 1 has neither. */
  attributes(): Promise<{ retention?: boolean; projectId?: bigint }>;
  chown(uid: number, gid: number): Promise<void>;
  chmod(mode: number): Promise<void>;
  setTimes(atimeNs: bigint, mtimeNs: bigint): Promise<void>;
  truncate(size: number | bigint): Promise<void>;
  listExtents(): Promise<Extent[]>;
  /** Opens a regular file for reading and for the calls of scoutfs. It stages nothing. */
  reopen(): Promise<TreeFile>;
}

export interface TreeDirectory extends AsyncDisposable {
  readonly file: TreeFile;
  /** The owner of new entries. */
  readonly creatorUid: number;
  /** @throws ENOTDIR or ELOOP for anything but a directory */
  openDirectory(name: Buffer): Promise<TreeDirectory>;
  /** Opens an entry of any type with the mode `path`. */
  openEntry(name: Buffer): Promise<TreeFile>;
  /** With `UNFINISHED_MODE`. @returns false if the name exists */
  makeDirectory(name: Buffer): Promise<boolean>;
  /** Creates a symlink or special file and opens it with the mode `path`. */
  makeNode(name: Buffer, inode: InodeLine): Promise<TreeFile>;
  /** Creates a regular file that gets its name only if `fill` succeeds. @throws EEXIST */
  makeFile(name: Buffer, fill: (file: TreeFile) => Promise<void>): Promise<TreeFile>;
  /** @throws EEXIST */
  link(file: TreeFile, name: Buffer): Promise<void>;
  rename(from: Buffer, into: TreeDirectory, to: Buffer): Promise<void>;
  /** Does nothing if the name does not exist. */
  unlink(name: Buffer): Promise<void>;
  /** @throws ENOTEMPTY */
  removeDirectory(name: Buffer): Promise<void>;
  /** Makes all changes to its file system durable. */
  syncAll(): Promise<void>;
}

/** Resolves the paths that the user gave; only here are symlinks followed. */
export interface TreeFileSystem {
  open(path: string): Promise<TreeDirectory>;
  isDirectory(path: string): Promise<boolean>;
  /** @throws EEXIST */
  mkdir(path: string): Promise<void>;
}

export const hasUnfinishedMode = (mode: number): boolean => (mode & 0o1777) === UNFINISHED_MODE;

/** Whether it looks like a directory of a running or interrupted `restore`. */
export const looksUnfinished = (inode: { mode: number }): boolean =>
  typeOf(inode) === 'directory' && hasUnfinishedMode(inode.mode);

export const TEMPORARY_PREFIX = '.scoutfs-restore-';

/** It depends only on the final name, so that a second run finds what the first has left. */
export function temporaryName(name: Buffer): Buffer {
  const hash = createHash('sha256').update(name).digest('hex');
  return Buffer.from(TEMPORARY_PREFIX + hash.slice(0, 32));
}

export const splitPath = (path: Buffer): Buffer[] => path.toString('latin1').split('/')
  .filter((name) => name !== '').map((name) => Buffer.from(name, 'latin1'));

export const joinPath = (names: readonly Buffer[]): Buffer =>
  Buffer.from(names.map((name) => name.toString('latin1')).join('/'), 'latin1');

/** Calls `use` with the directory and the last name of a path. It follows no symlink. */
export async function inParent<T>(directory: TreeDirectory, [name, ...rest]: readonly Buffer[],
  use: (parent: TreeDirectory, name: Buffer) => Promise<T>): Promise<T> {
  if (rest.length === 0) return use(directory, name as Buffer);
  await using next = await directory.openDirectory(name as Buffer);
  return await inParent(next, rest, use);
}

/** Opens the entry at a path with the mode `path`. It follows no symlink. */
export function openAt(directory: TreeDirectory, path: readonly Buffer[]): Promise<TreeFile> {
  return inParent(directory, path, (parent, name) => parent.openEntry(name));
}
