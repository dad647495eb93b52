/**
 * Locks that tell the whole host which devices and image files its volumes use.
 *
 * They are open file description locks (fcntl(2), F_OFD_SETLK) on bytes from 2^62 on, where
 * no device and no image has any. A mount shares the range, a command that changes a device
 * wants all of it for itself. The kernel drops a lock with the last descriptor, however a
 * process ends, and lists all of them in /proc/locks, also those of other PID, mount and
 * network namespaces and of daemons with another run directory. So the place of a shared
 * lock says what it is for:
 *
 *   first byte    2^62 │ volume 40 bits │ addresses 20 bits
 *   length - 1    device number 32 bits │ 1: data device │ 1: holds the claim (claim.ts)
 *
 * The device number is 0 for image files; those are told apart by the kernel's own name of
 * the file, `major:minor:inode`. Where locks cannot be had (no FFI, some network file
 * systems) everything here says that nobody else is there.
 */
import * as fs from 'node:fs';
import { lazyBindings, restarting } from '../ffi.js';

const F_OFD_GETLK = 36;
const F_OFD_SETLK = 37;
const F_RDLCK = 0;
const F_WRLCK = 1;
const F_UNLCK = 2;
const EAGAIN = 11;
const EACCES = 13;
/** struct flock: type 2, whence 2, pad 4, start 8, length 8, pid 4, pad 4 */
const FLOCK_BYTES = 32;

const BASE = 1n << 62n;
const ADDRESSES_BITS = 20n;
const VOLUME_BITS = 40n;
const FLAG_BITS = 2n;
const CLAIM = 1n;
const DATA = 2n;

/** What a mount uses a device for. */
export interface DeviceUse {
  /** Tells volumes apart: of the fsid, the low 40 bits count. */
  volume: bigint;
  /**
   * Tells clusters apart: of a hash of the quorum's addresses and of the network namespace that
   * they are looked for in, the low 20 bits count.
   */
  addresses: number;
  data: boolean;
}

/** A lock as the kernel lists it. */
export interface ListedUse extends DeviceUse {
  /** `major:minor:inode` of the file that is locked */
  file: string;
  /** 0 for an image file */
  rdev: number;
  claim: boolean;
}

const libc = lazyBindings((ffi) => ({
  fcntl: restarting(ffi, ffi.func('int fcntl(int fd, int cmd, ...)')),
  errno: () => ffi.errno(),
}));

function flock(type: number, start: bigint, lenBytes: bigint): DataView {
  const v = new DataView(new ArrayBuffer(FLOCK_BYTES));
  v.setInt16(0, type, true);
  v.setBigInt64(8, start, true);
  v.setBigInt64(16, lenBytes, true);
  return v;
}

/** @returns false when somebody else has a lock that forbids this one */
function setLock(fd: number, lock: DataView): boolean {
  const c = libc();
  if (c === null) return true;
  const bytes = new Uint8Array(lock.buffer);
  if (c.fcntl(fd, F_OFD_SETLK, 'void *', bytes) === 0) return true;
  return c.errno() !== EAGAIN && c.errno() !== EACCES;
}

/** Shares the device behind `fd` for a use. @returns false while a command changes it */
export function shareDevice(fd: number, rdev: number, use: DeviceUse, claim: boolean): boolean {
  const start = BASE + (BigInt.asUintN(Number(VOLUME_BITS), use.volume) << ADDRESSES_BITS) +
    BigInt.asUintN(Number(ADDRESSES_BITS), BigInt(use.addresses));
  const flags = (use.data ? DATA : 0n) + (claim ? CLAIM : 0n);
  return setLock(fd, flock(F_RDLCK, start, (BigInt(rdev) << FLAG_BITS) + flags + 1n));
}

/**
 * Takes the device behind `fd` alone. Descriptors that cannot write only look.
 * @returns false when mounts use it, or another command
 */
export function takeDevice(fd: number, writable: boolean): boolean {
  const lock = flock(F_WRLCK, BASE, 0n);
  if (writable) return setLock(fd, lock);
  const bytes = new Uint8Array(lock.buffer);
  return libc()?.fcntl(fd, F_OFD_GETLK, 'void *', bytes) !== 0 ||
    lock.getInt16(0, true) === F_UNLCK;
}

/** The uses in a text of procfs: /proc/locks, or a descriptor's fdinfo. */
export function usesIn(text: string): ListedUse[] {
  const uses: ListedUse[] = [];
  for (const [, file, first, last] of
    text.matchAll(/: OFDLCK +ADVISORY +READ +-?\d+ (\S+) (\d+) (\d+)$/gm)) {
    const start = BigInt(first ?? 0) - BASE;
    const code = BigInt(last ?? 0) - BigInt(first ?? 0);
    if (start < 0n || start >> (ADDRESSES_BITS + VOLUME_BITS) !== 0n) continue;
    uses.push({
      file: file ?? '', volume: start >> ADDRESSES_BITS,
      addresses: Number(BigInt.asUintN(Number(ADDRESSES_BITS), start)),
      rdev: Number(code >> FLAG_BITS), data: (code & DATA) !== 0n, claim: (code & CLAIM) !== 0n,
    });
  }
  return uses;
}

/** Whether a text of procfs lists a lock of ours, shared or not. */
export function hasLock(text: string): boolean {
  return usesIn(text).length > 0 ||
    new RegExp(`: OFDLCK +ADVISORY +WRITE +-?\\d+ \\S+ ${BASE} EOF$`, 'm').test(text);
}

/** The uses of all devices on this host. */
export function listUses(): ListedUse[] {
  try {
    return usesIn(fs.readFileSync('/proc/locks', 'utf8'));
  } catch {
    return [];
  }
}

/** Whether two uses are of one volume. */
export function isSameVolume(a: DeviceUse, b: DeviceUse): boolean {
  return BigInt.asUintN(Number(VOLUME_BITS), a.volume) ===
    BigInt.asUintN(Number(VOLUME_BITS), b.volume) && a.data === b.data;
}
