/**
 * System calls that Node has no function for, for programs that use a mount: ioctl(2),
 * open_by_handle_at(2) and statx(2). `file_calls.ts` adds xattrs and directory entries.
 *
 * They run in Node's thread pool, so the event loop continues while the file system works. The
 * caller passes all memory that a call uses, including what its argument only points to; it stays
 * referenced until the call returns.
 */
import { ScoutfsError, errnoError, errnoName } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { Gate } from '../../util/async.js';
import { O_CLOEXEC } from '../arch.js';
import type { Ffi, ForeignFunction } from '../ffi.js';
import { loadFfi } from '../ffi.js';

/** koffi throws above 256 calls in flight; further calls queue here. */
const IN_FLIGHT_MAX = 128;

/** Runs a libc function. @returns its result, never negative @throws its errno */
export type Syscall = (args: readonly unknown[], memory?: readonly Uint8Array[]) => Promise<number>;

/** @throws ENOSYS on a platform without the prebuilt module */
function ffi(): Ffi {
  const loaded = loadFfi();
  if (loaded !== null) return loaded;
  throw errnoError('ENOSYS', 'ioctl(2) cannot be called on this platform (no koffi)');
}

/** Arguments of calls in flight, which the garbage collector must not free. */
const inUse = new Set<readonly unknown[]>();
const gate = new Gate(IN_FLIGHT_MAX);

function invoke(func: ForeignFunction, args: readonly unknown[]): Promise<number> {
  return new Promise((resolve, reject) => {
    func.async(...args, (error, result) => {
      // The errno belongs to this call only until the callback returns.
      const name = errnoName(ffi().errno());
      if (error !== null) reject(error);
      else if (result >= 0) resolve(result);
      // As libuv does: a signal to a pool thread is not meant to cancel this call.
      else if (name === 'EINTR') resolve(invoke(func, args));
      else reject(new ScoutfsError(name, name, { message: strerrorNr(name) }));
    });
  });
}

/** Declares a libc function. It is bound on first use, because not every libc has all of them. */
export function syscall(prototype: string): Syscall {
  let func: ForeignFunction | undefined;
  return async (args, memory = []) => {
    const bound = func ??= ffi().func(prototype);
    const used = [args, memory];
    inUse.add(used);
    try {
      return await gate.run(() => invoke(bound, args));
    } finally {
      inUse.delete(used);
    }
  };
}

const ioctl = syscall('int ioctl(int fd, ulong request, void *arg)');
const openByHandle = syscall('int open_by_handle_at(int mount_fd, void *handle, int flags)');
const statx = syscall('int statx(int dir_fd, const char *path, int flags, uint mask, void *out)');

export const AT_FDCWD = -100;
const AT_STATX_DONT_SYNC = 0x4000;
const AT_EMPTY_PATH = 0x1000;
const STATX_TIMES = 0xe0;
const STATX_INO_SIZE_AND_MNT_ID = 0x1300;
const NS_PER_SEC = 1_000_000_000n;
/** Size and field offsets of struct statx. */
const STATX = {
  bytes: 256, ino: 32, size: 40, atime: 64, ctime: 96, mtime: 112, major: 136, minor: 140,
  mntId: 144,
} as const;

/**
 * The kernel's cached attributes of a file; no request reaches its daemon.
 * @param path as bytes, it must end with NUL @throws its errno
 */
export async function cachedStat(path: string | Buffer):
Promise<{ device: string; ino: bigint; size: bigint; mountId: number }> {
  const out = Buffer.alloc(STATX.bytes);
  await statx([AT_FDCWD, path, AT_STATX_DONT_SYNC, STATX_INO_SIZE_AND_MNT_ID, out]);
  return { device: `${out.readUInt32LE(STATX.major)}:${out.readUInt32LE(STATX.minor)}`,
    ino: out.readBigUInt64LE(STATX.ino), size: out.readBigUInt64LE(STATX.size),
    mountId: Number(out.readBigUInt64LE(STATX.mntId)) };
}

/** The times of an open file. Node's own calls round those beyond 2^53 seconds. */
export async function exactTimes(fd: number):
Promise<{ atimeNs: bigint; mtimeNs: bigint; ctimeNs: bigint }> {
  const out = Buffer.alloc(STATX.bytes);
  await statx([fd, '', AT_EMPTY_PATH, STATX_TIMES, out]);

  const timeAt = (at: number): bigint =>
    out.readBigInt64LE(at) * NS_PER_SEC + BigInt(out.readUInt32LE(at + 8));
  return {
    atimeNs: timeAt(STATX.atime), mtimeNs: timeAt(STATX.mtime), ctimeNs: timeAt(STATX.ctime),
  };
}

/** The kernel interface of the archive ioctls; tests substitute their own. */
export interface Syscalls {
  /**
   * @param memory the buffers that pointers in `arg` refer to
   * @returns the call's result, never negative
   * @throws the call's errno; its message is `<text> (<number>)`
   */
  ioctl(fd: number, cmd: number, arg: Uint8Array, memory?: readonly Uint8Array[]): Promise<number>;
  /** A descriptor for an inode of the file system that `mountFd` is open on. @throws its errno */
  openInode(mountFd: number, ino: bigint, flags: number): Promise<number>;
  /** The address of a buffer in this process. */
  addressOf(bytes: Uint8Array): bigint;
}

//  struct file_handle as clients of upstream make it: the inode number and no parent
//  ┌─────────────────┬────────────────┬───────┬────────────┐
//  │ handle_bytes u32│ handle_type s32│ ino 8 │ zeros    8 │
//  └─────────────────┴────────────────┴───────┴────────────┘
const HANDLE_HEADER_BYTES = 8;
const HANDLE_BYTES = 16;
const HANDLE_TYPE = 0x81;

function handleOf(ino: bigint): Uint8Array {
  const bytes = new Uint8Array(HANDLE_HEADER_BYTES + HANDLE_BYTES);
  const v = new DataView(bytes.buffer);
  v.setUint32(0, HANDLE_BYTES, true);
  v.setInt32(4, HANDLE_TYPE, true);
  v.setBigUint64(HANDLE_HEADER_BYTES, ino, true);
  return bytes;
}

export const realSyscalls: Syscalls = {
  ioctl: (fd, cmd, arg, memory) => ioctl([fd, cmd, arg], memory),
  openInode: (mountFd, ino, flags) => openByHandle([mountFd, handleOf(ino), flags | O_CLOEXEC]),
  addressOf: (bytes) => ffi().address(bytes),
};
