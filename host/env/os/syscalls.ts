/**
 * System calls that Node has no function for, for programs that use a mount: ioctl(2),
 * open_by_handle_at(2) and statx(2).
 *
 * They run in Node's thread pool, so that the program goes on while the file system works on the
 * answer. All memory that a call uses, also what its argument only points to, has to be passed:
 * it is kept until the call is over. Only `cachedStat` is for the process that serves the mount.
 */
import { createRequire } from 'node:module';
import { ScoutfsError, errnoError, errnoName } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';

type Done = (error: Error | null, result: number) => void;
interface Func {
  async(...args: [...unknown[], Done]): void;
}
interface Koffi {
  load(path: null): { func(definition: string): Func };
  errno(): number;
  address(value: Uint8Array): bigint;
}

interface Calls {
  koffi: Koffi;
  ioctl: Func;
  openByHandle: Func;
  statx(): Func;
}

let loaded: Calls | null = null;

/** @throws ENOSYS on a platform without the prebuilt module */
function calls(): Calls {
  if (loaded !== null) return loaded;
  let koffi: Koffi;
  try {
    koffi = createRequire(import.meta.url)('koffi') as Koffi;
  } catch {
    throw errnoError('ENOSYS', 'ioctl(2) cannot be called on this platform (no koffi)');
  }
  const libc = koffi.load(null);
  let statx: Func | undefined;
  loaded = {
    koffi,
    ioctl: libc.func('int ioctl(int fd, ulong request, void *arg)'),
    openByHandle: libc.func('int open_by_handle_at(int mount_fd, void *handle, int flags)'),
    // not every C library has it
    statx: () => statx ??=
      libc.func('int statx(int dir_fd, const char *path, int flags, uint mask, void *out)'),
  };
  return loaded;
}

/** Memory that threads are using: the collector must not take it. */
const inUse = new Set<readonly Uint8Array[]>();

function run(func: Func, args: readonly unknown[], memory: readonly Uint8Array[]): Promise<number> {
  const { koffi } = calls();
  return new Promise((resolve, reject) => {
    inUse.add(memory);
    func.async(...args, (error, result) => {
      inUse.delete(memory);
      // The number belongs to this call only until the callback returns.
      const name = errnoName(koffi.errno());
      if (error !== null) reject(error);
      else if (result >= 0) resolve(result);
      else reject(new ScoutfsError(name, name, { message: strerrorNr(name) }));
    });
  });
}

const AT_FDCWD = -100;
const AT_STATX_DONT_SYNC = 0x4000;
const STATX_INO_AND_SIZE = 0x300;
/** Length of struct statx, and where its fields are. */
const STATX = { bytes: 256, ino: 32, size: 40, major: 136, minor: 140 } as const;

/** What the kernel has of a file, however old: no server is asked. @throws its errno */
export async function cachedStat(path: string):
Promise<{ device: string; ino: bigint; size: bigint }> {
  const out = Buffer.alloc(STATX.bytes);
  await run(calls().statx(), [AT_FDCWD, path, AT_STATX_DONT_SYNC, STATX_INO_AND_SIZE, out], [out]);
  return { device: `${out.readUInt32LE(STATX.major)}:${out.readUInt32LE(STATX.minor)}`,
    ino: out.readBigUInt64LE(STATX.ino), size: out.readBigUInt64LE(STATX.size) };
}

/** What a client needs of the kernel; tests put their own in its place. */
export interface Syscalls {
  /**
   * @param memory what pointers in `arg` lead to
   * @returns the call's result, never negative
   * @throws the call's errno; its message is `<text> (<number>)`
   */
  ioctl(fd: number, cmd: number, arg: Uint8Array, memory?: readonly Uint8Array[]): Promise<number>;
  /** A descriptor for an inode of the file system that `mountFd` is open on. @throws its errno */
  openInode(mountFd: number, ino: bigint, flags: number): Promise<number>;
  /** Where bytes lie in this process. */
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
  ioctl: async (fd, cmd, arg, memory = []) => run(calls().ioctl, [fd, cmd, arg], [arg, ...memory]),
  openInode: async (mountFd, ino, flags) => {
    const handle = handleOf(ino);
    return run(calls().openByHandle, [mountFd, handle, flags], [handle]);
  },
  addressOf: (bytes) => calls().koffi.address(bytes),
};
