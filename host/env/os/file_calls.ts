/**
 * File operations that `node:fs` lacks or only offers for UTF-8 paths: xattrs, directory entries
 * with inode numbers, readlink on a descriptor, writes at 64-bit offsets.
 *
 * Names and values are bytes. Every function takes a descriptor, which may be an O_PATH one. The
 * f*xattr calls refuse those, so xattrs then go through /proc/self/fd, whose links resolve to the
 * inode itself even if it is a symlink.
 */
import * as fs from 'node:fs';
import { promisify } from 'node:util';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { OPEN_OFFLINE } from '../arch.js';
import { syscall } from './syscalls.js';

export const XATTR_CREATE = 1;
export const XATTR_REPLACE = 2;
/** Enough for most values and lists; the kernel allocates whatever size is passed. */
const XATTR_FIRST_BYTES = 1024;
/** Linux's limit for a value and for a list of names. */
const XATTR_MAX_BYTES = 65536;
const LINK_MAX_BYTES = 4096;
const SEEK_SET = 0;
const DIRENTS_BYTES = 32768;
/** Field offsets of struct linux_dirent64. */
export const DIRENT64 = { ino: 0, next: 8, length: 16, type: 18, name: 19 } as const;

export interface XattrTarget {
  fd: number;
  /** The descriptor was opened with O_PATH. */
  isPath: boolean;
}

type Bytes = string | Uint8Array;

/** Declares the descriptor form and the path form of an xattr call. */
function xattrCall(type: string, name: string, parameters: string):
(target: XattrTarget, ...args: unknown[]) => Promise<number> {
  const byFd = syscall(`${type} f${name}(int fd, ${parameters})`);
  const byPath = syscall(`${type} ${name}(const char *path, ${parameters})`);
  return ({ fd, isPath }, ...args) =>
    (isPath ? byPath([`/proc/self/fd/${fd}`, ...args]) : byFd([fd, ...args]));
}

const get = xattrCall('long', 'getxattr', 'void *name, void *value, size_t size');
const set = xattrCall('int', 'setxattr', 'void *name, void *value, size_t size, int flags');
const list = xattrCall('long', 'listxattr', 'void *list, size_t size');
const remove = xattrCall('int', 'removexattr', 'void *name');
const readlinkat = syscall('long readlinkat(int fd, const char *path, void *out, size_t size)');
const pwrite = syscall('long pwrite(int fd, void *bytes, size_t size, int64_t offset)');
const lseek = syscall('long lseek(int fd, int64_t offset, int whence)');
const getdents = syscall('long getdents64(int fd, void *out, size_t size)');

/** @throws EINVAL for a name with a NUL, which would silently name another xattr */
function cString(name: Bytes): Buffer {
  const bytes = Buffer.from(name);
  if (bytes.includes(0)) throw errnoError('EINVAL');
  return Buffer.concat([bytes], bytes.length + 1);
}

/** Runs a call with a small buffer, and after ERANGE with the largest one. */
async function fetchBytes(call: (out: Buffer) => Promise<number>): Promise<Buffer> {
  const attempt = async (sizeBytes: number): Promise<Buffer> => {
    const out = Buffer.allocUnsafe(sizeBytes);
    return Buffer.from(out.subarray(0, await call(out)));
  };
  return attempt(XATTR_FIRST_BYTES).catch((e: unknown) => {
    if (asScoutfsError(e).errno !== 'ERANGE') throw e;
    return attempt(XATTR_MAX_BYTES);
  });
}

function nullIfMissing(e: unknown): null {
  if (asScoutfsError(e).errno !== 'ENODATA') throw e;
  return null;
}

/** @returns null if the xattr does not exist */
export async function getXattr(target: XattrTarget, name: Bytes): Promise<Buffer | null> {
  return fetchBytes((out) => get(target, cString(name), out, out.length)).catch(nullIfMissing);
}

export async function setXattr(target: XattrTarget, name: Bytes, value: Bytes, flags: number):
Promise<void> {
  const bytes = Buffer.from(value);
  await set(target, cString(name), bytes, bytes.length, flags);
}

/** @returns whether the xattr existed */
export async function removeXattr(target: XattrTarget, name: Bytes): Promise<boolean> {
  return await remove(target, cString(name)).catch(nullIfMissing) !== null;
}

export async function listXattrs(target: XattrTarget): Promise<Buffer[]> {
  const bytes = await fetchBytes((out) => list(target, out, out.length));
  const names: Buffer[] = [];
  for (let at = 0, end; (end = bytes.indexOf(0, at)) >= 0; at = end + 1) {
    names.push(bytes.subarray(at, end));
  }
  return names;
}

/** The target of the symlink that an O_PATH descriptor is open on. */
export async function readLink(fd: number): Promise<Buffer> {
  const out = Buffer.allocUnsafe(LINK_MAX_BYTES);
  return Buffer.from(out.subarray(0, await readlinkat([fd, '', out, out.length])));
}

/** Writes all of `bytes`. Node's `fs.write` ignores a BigInt position. */
export async function writeAt(fd: number, bytes: Uint8Array, offset: bigint): Promise<void> {
  for (let done = 0; done < bytes.length;) {
    done += await pwrite([fd, bytes.subarray(done), bytes.length - done, offset + BigInt(done)]);
  }
}

export interface RawDirent {
  name: Buffer;
  ino: bigint;
  /** A DT_ value. */
  type: number;
  next: bigint;
}

/** The records of getdents64(2), without `.` and `..`. */
export function* parseDirents(out: Buffer): Generator<RawDirent, void, undefined> {
  for (let at = 0; at < out.length; at += out.readUInt16LE(at + DIRENT64.length)) {
    const name = Buffer.from(out.subarray(at + DIRENT64.name, out.indexOf(0, at + DIRENT64.name)));
    if (name.length <= 2 && name.every((byte) => byte === '.'.charCodeAt(0))) continue;
    yield {
      name, ino: out.readBigUInt64LE(at + DIRENT64.ino), type: out.readUInt8(at + DIRENT64.type),
      next: out.readBigInt64LE(at + DIRENT64.next),
    };
  }
}

/** The entries from position `from` on, without `.` and `..`. */
export async function* directoryEntries(dirFd: number, from: bigint):
AsyncGenerator<RawDirent, void, undefined> {
  // The position belongs to the open file, so each listing opens the directory again.
  // Without the library's flags, the archive manager's state directory lists as empty.
  const fd = await promisify(fs.open)(`/proc/self/fd/${dirFd}`,
    fs.constants.O_RDONLY | fs.constants.O_DIRECTORY | OPEN_OFFLINE);
  try {
    if (from !== 0n) await lseek([fd, from, SEEK_SET]);
    const out = Buffer.allocUnsafe(DIRENTS_BYTES);
    for (let filled; (filled = await getdents([fd, out, out.length])) > 0;) {
      yield* parseDirents(out.subarray(0, filled));
    }
  } finally {
    await promisify(fs.close)(fd);
  }
}
