/**
 * System calls for creating a file tree, with those that `node:fs` lacks: special files, timestamps
 * in nanoseconds, a hard link to an open file, renameat2(2) and syncfs(2).
 *
 * Paths are bytes. An inode is addressed through /proc/self/fd, whose links resolve to the inode
 * itself, also for an O_PATH descriptor of a symlink and for a file without a name.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import { ScoutfsError, errnoError } from '../../observe/errors.js';
import { loadFfi } from '../ffi.js';
import { syscall } from './syscalls.js';

export const { constants } = fs;
export const { chmod, chown, mkdir, rename, rmdir, stat, symlink, unlink } = fs.promises;
export const open = promisify(fs.open);
export const fchown = promisify(fs.fchown);
const ftruncateByNode = promisify(fs.ftruncate);

/** Node has no name for it. It includes O_DIRECTORY, which depends on the architecture. */
export const O_TMPFILE = 0o20000000 | fs.constants.O_DIRECTORY;
const AT_FDCWD = -100;
const AT_SYMLINK_FOLLOW = 0x400;
const RENAME_NOREPLACE = 1;
const NS_PER_SEC = 1_000_000_000n;

const mknodat = syscall('int mknodat(int dir_fd, void *path, uint mode, uint64_t rdev)');
const utimensat = syscall('int utimensat(int dir_fd, const char *path, void *times, int flags)');
const linkat = syscall('int linkat(int from_fd, const char *from, int to_fd, void *to, int flags)');
const renameat2 =
  syscall('int renameat2(int from_fd, void *from, int to_fd, void *to, uint flags)');
const ftruncateByLibc = syscall('int ftruncate(int fd, int64_t size)');
const syncfs = syscall('int syncfs(int fd)');

const terminated = (path: Buffer): Buffer => Buffer.concat([path], path.length + 1);

export const pathOfFd = (fd: number): string => `/proc/self/fd/${fd}`;

export async function makeNode(path: Buffer, mode: number, rdev: bigint): Promise<void> {
  await mknodat([AT_FDCWD, terminated(path), mode, rdev]);
}

/** Node refuses a size above 8 PiB. */
export async function ftruncate(fd: number, size: number | bigint): Promise<void> {
  if (size > Number.MAX_SAFE_INTEGER) await ftruncateByLibc([fd, size]);
  else await ftruncateByNode(fd, Number(size));
}

/** Times are nanoseconds since 1970 and may be negative. */
export async function setTimes(fd: number, atimeNs: bigint, mtimeNs: bigint): Promise<void> {
  const times = BigInt64Array.from([atimeNs, mtimeNs].flatMap((ns) => {
    const nsec = (ns % NS_PER_SEC + NS_PER_SEC) % NS_PER_SEC;
    return [(ns - nsec) / NS_PER_SEC, nsec];
  }));
  await utimensat([AT_FDCWD, pathOfFd(fd), Buffer.from(times.buffer), 0]);
}

/** A rescue system may lack /proc or the FFI module, which `linkOpenFile` needs. */
export function canLinkOpenFiles(): boolean {
  return loadFfi() !== null && fs.existsSync('/proc/self/fd');
}

/** @throws EEXIST; it never replaces a name */
export async function linkOpenFile(fd: number, path: Buffer): Promise<void> {
  await linkat([AT_FDCWD, pathOfFd(fd), AT_FDCWD, terminated(path), AT_SYMLINK_FOLLOW]);
}

/** @throws EEXIST; EINVAL or ENOSYS if the file system or the C library lacks this call */
export async function renameNoReplace(from: Buffer, to: Buffer): Promise<void> {
  try {
    await renameat2([AT_FDCWD, terminated(from), AT_FDCWD, terminated(to), RENAME_NOREPLACE]);
  } catch (e) {
    // Not every C library has the function.
    throw e instanceof ScoutfsError ? e : errnoError('ENOSYS');
  }
}

/** On a FUSE mount this does not reach the daemon; an fsync must follow. */
export async function syncFilesystem(fd: number): Promise<void> {
  await syncfs([fd]);
}
