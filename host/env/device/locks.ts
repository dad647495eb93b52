/**
 * Locks that publish, host-wide, which devices and image files are used by volumes.
 *
 * They are open file description locks (fcntl(2), F_OFD_SETLK) on bytes from 2^62 on, beyond the
 * end of any device or image. A mount takes a shared lock; a command that changes a device locks
 * the whole range exclusively. The kernel drops a lock with the last descriptor, however the
 * process exits. It lists all locks in /proc/locks, including those of other PID, mount and network
 * namespaces and of daemons with another run directory. So the range of a shared lock encodes its
 * purpose:
 *
 *   first byte    2^62 │ volume 40 bits │ addresses 20 bits
 *   length - 1    device number 32 bits │ 1: data device │ 1: holds the claim (claim.ts)
 *
 * The device number is 0 for image files, which are identified by the kernel's `major:minor:inode`.
 * Where locks are unavailable (no FFI, some network file systems), every function here reports no
 * other user.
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
  /** Identifies the volume: the low 40 bits of the fsid are used. */
  volume: bigint;
  /**
   * Identifies the cluster: the low 20 bits of a hash of the quorum addresses and the network
   * namespace are used.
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

/** @returns false if a conflicting lock exists */
function setLock(fd: number, lock: DataView): boolean {
  const c = libc();
  if (c === null) return true;
  const bytes = new Uint8Array(lock.buffer);
  if (c.fcntl(fd, F_OFD_SETLK, 'void *', bytes) === 0) return true;
  return c.errno() !== EAGAIN && c.errno() !== EACCES;
}

/** Takes a shared lock on the device. @returns false while a command is changing it */
export function shareDevice(fd: number, rdev: number, use: DeviceUse, claim: boolean): boolean {
  const start = BASE + (BigInt.asUintN(Number(VOLUME_BITS), use.volume) << ADDRESSES_BITS) +
    BigInt.asUintN(Number(ADDRESSES_BITS), BigInt(use.addresses));
  const flags = (use.data ? DATA : 0n) + (claim ? CLAIM : 0n);
  return setLock(fd, flock(F_RDLCK, start, (BigInt(rdev) << FLAG_BITS) + flags + 1n));
}

/**
 * Takes an exclusive lock on the device. With a read-only descriptor, only tests for conflicts.
 * @returns false if mounts or another command use it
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

/** Whether two uses belong to the same volume. */
export function isSameVolume(a: DeviceUse, b: DeviceUse): boolean {
  return BigInt.asUintN(Number(VOLUME_BITS), a.volume) ===
    BigInt.asUintN(Number(VOLUME_BITS), b.volume) && a.data === b.data;
}
