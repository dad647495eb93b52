/**
 * Kernel ABI constants that depend on the CPU architecture, and the host's page size.
 *
 * FUSE requests carry the host's own open flags, and raw system calls need the host's numbers.
 * All supported architectures are 64-bit and little-endian, which the struct layouts and ioctl
 * numbers elsewhere rely on. On any other one, `requireSupportedArch` refuses to mount; commands
 * that work on unmounted devices do not use these constants.
 *
 * Source: Linux, include/uapi/asm-generic/{fcntl,unistd}.h, arch/arm64/include/uapi/asm/fcntl.h,
 * arch/x86/entry/syscalls/syscall_64.tbl.
 */
import * as fs from 'node:fs';
import { errnoError } from '../observe/errors.js';
import { lazyBindings } from './ffi.js';

export interface Arch {
  readonly open: Readonly<Record<
    'O_APPEND' | 'O_DSYNC' | 'O_DIRECT' | 'O_NOFOLLOW' | 'O_CLOEXEC' | 'O_PATH', number>>;
  /** System calls that some C libraries have no function for. */
  readonly syscall: Readonly<Record<'ioSetup' | 'ioSubmit' | 'ioGetevents' | 'fsopen' |
    'fsconfig' | 'fsmount' | 'fspick' | 'pidfdOpen' | 'pidfdGetfd' | 'openTree' | 'moveMount',
  number>>;
  /** read, readv, pread64, preadv, preadv2, sendfile, splice and copy_file_range. */
  readonly readSyscalls: readonly number[];
  /** The last three of those. */
  readonly copySyscalls: readonly number[];
  /** By number: the argument that has the flags of open and openat, or the kind of call. */
  readonly callerSyscalls:
  Readonly<Record<number, number | 'openTruncate' | 'openByHandle' | 'chown'>>;
  /** End of the user addresses that are accepted in ioctls. At most 2^53: they become numbers. */
  readonly addressLimit: bigint;
}

const COMMON_OPEN = { O_APPEND: 0o2000, O_DSYNC: 0o10000, O_CLOEXEC: 0o2000000,
  O_PATH: 0o10000000 };
/** System calls added since Linux 5.1 have the same number everywhere. */
const COMMON_SYSCALL = { fsopen: 430, fsconfig: 431, fsmount: 432, fspick: 433, pidfdOpen: 434,
  pidfdGetfd: 438, openTree: 428, moveMount: 429 };

/** By Node's name of the architecture (`process.arch`). */
export const ARCHITECTURES = {
  x64: {
    open: { ...COMMON_OPEN, O_DIRECT: 0o40000, O_NOFOLLOW: 0o400000 },
    syscall: { ...COMMON_SYSCALL, ioSetup: 206, ioGetevents: 208, ioSubmit: 209 },
    readSyscalls: [0, 19, 17, 295, 327, 40, 275, 326],
    copySyscalls: [40, 275, 326],
    callerSyscalls: { 2: 1, 257: 2, 85: 'openTruncate', 304: 'openByHandle',
      92: 'chown', 93: 'chown', 94: 'chown', 260: 'chown' },
    // With 5-level paging, mmap returns higher addresses only on explicit request.
    addressLimit: 2n ** 47n,
  },
  arm64: {
    // 0o40000 is O_DIRECTORY here.
    open: { ...COMMON_OPEN, O_DIRECT: 0o200000, O_NOFOLLOW: 0o100000 },
    syscall: { ...COMMON_SYSCALL, ioSetup: 0, ioSubmit: 2, ioGetevents: 4 },
    readSyscalls: [63, 65, 67, 69, 286, 71, 76, 285],
    copySyscalls: [71, 76, 285],
    callerSyscalls: { 56: 2, 265: 'openByHandle', 54: 'chown', 55: 'chown' },
    // Stack and heap usually lie just below 2^48; kernels with 52-bit addresses go further.
    addressLimit: 2n ** 52n,
  },
} as const satisfies Record<string, Arch>;

/** This host's constants; null on an unsupported architecture. */
export const HOST_ARCH: Arch | null =
  (ARCHITECTURES as Partial<Record<string, Arch>>)[process.arch] ?? null;

/** This host's open flags. On an unsupported architecture, those that vary match no flag. */
export const { O_APPEND, O_DSYNC, O_DIRECT, O_NOFOLLOW, O_CLOEXEC, O_PATH } =
  HOST_ARCH?.open ?? { ...COMMON_OPEN, O_DIRECT: 0, O_NOFOLLOW: 0 };

/** The same on all supported architectures. */
export const O_NOATIME = 0o1000000;
export const O_NONBLOCK = 0o4000;
const O_ASYNC = 0o20000;
/**
 * Opens an offline file even where staging is off, and with O_NOATIME marks an agent's handle.
 * O_ASYNC has no effect in open(2), so ordinary programs do not set it. Backup programs do set
 * O_NOATIME and O_NONBLOCK.
 */
export const OPEN_OFFLINE = O_NONBLOCK | O_ASYNC;

/** @throws EOPNOTSUPP */
export function requireSupportedArch(): void {
  if (HOST_ARCH !== null) return;
  throw errnoError('EOPNOTSUPP', `mounting is not supported on the ${process.arch} architecture: ` +
    `use a host with ${Object.keys(ARCHITECTURES).join(' or ')}`);
}

const AT_PAGESZ = 6n;
const AUXV_ENTRY_BYTES = 16;
const PAGE_MIN_BYTES = 4096;

/** From the auxiliary vector (getauxval(3)), which is faster than loading the FFI module. */
function pageBytesOfAuxv(): number | null {
  try {
    const auxv = fs.readFileSync('/proc/self/auxv');
    for (let at = 0; at + AUXV_ENTRY_BYTES <= auxv.length; at += AUXV_ENTRY_BYTES) {
      if (auxv.readBigUInt64LE(at) === AT_PAGESZ) return Number(auxv.readBigUInt64LE(at + 8));
    }
  } catch {
    // No procfs, or the process is not dumpable.
  }
  return null;
}

const getpagesize = lazyBindings((ffi) => ffi.func('int getpagesize()'));

/**
 * The kernel's page size: 4, 16 or 64 KiB. A file block is always 4 KiB. The last fallback is
 * reached only without procfs, where nothing can be mounted.
 */
export const PAGE_BYTES = pageBytesOfAuxv() ?? getpagesize()?.() ?? PAGE_MIN_BYTES;
