/**
 * Loop devices for `fuseblk` mounts, which need a block device but never access it.
 *
 * A device has the autoclear flag from the start: the kernel detaches it when its last user is
 * gone, even after SIGKILL. Source: loop(4).
 */
import * as fs from 'node:fs';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { lazyBindings } from '../ffi.js';
import { isInitialUserNamespace } from '../os/caps.js';
import { syscall } from '../os/syscalls.js';

const CONTROL = '/dev/loop-control';
const LOOP_CONFIGURE = 0x4c0a;
const LOOP_CTL_GET_FREE = 0x4c82;
const LO_FLAGS_AUTOCLEAR = 4;
/** Size and field offsets of struct loop_config. */
const CONFIG = { bytes: 304, fd: 0, flags: 60 } as const;
const MFD_CLOEXEC = 1;
/** Other processes can take a free device first. */
const ATTEMPTS_MAX = 64;

const ioctl = syscall('int ioctl(int fd, ulong request, void *arg)');
const memfdCreate = lazyBindings((ffi) => ffi.func('int memfd_create(const char *name, int f)'));

export interface LoopDevice {
  readonly path: string;
  readonly fd: number;
  /** Drops this process's reference; a mount has its own. */
  close(): Promise<void>;
}

/** @returns null if another process has taken the device */
async function configure(path: string, config: Buffer): Promise<LoopDevice | null> {
  let device: fs.promises.FileHandle | undefined;
  try {
    const opened = device = await fs.promises.open(path, 'r+');
    await ioctl([opened.fd, LOOP_CONFIGURE, config]);
    return { path, fd: opened.fd, close: () => opened.close() };
  } catch (e) {
    await device?.close();
    // ENXIO: it is being detached.
    if (['EBUSY', 'ENXIO'].includes(asScoutfsError(e).errno)) return null;
    throw e;
  }
}

/**
 * Attaches a free loop device to `backingFd`.
 * @throws an error that names the missing device
 */
export async function attachLoop(backingFd: number): Promise<LoopDevice> {
  const config = Buffer.alloc(CONFIG.bytes);
  config.writeUInt32LE(backingFd, CONFIG.fd);
  config.writeUInt32LE(LO_FLAGS_AUTOCLEAR, CONFIG.flags);
  let path = CONTROL;
  try {
    await using control = await fs.promises.open(CONTROL, 'r+');
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      path = `/dev/loop${await ioctl([control.fd, LOOP_CTL_GET_FREE, null])}`;
      const device = await configure(path, config);
      if (device !== null) return device;
    }
    throw errnoError('EBUSY');
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `no loop device (${path}: ${strerror(errno)})`);
  }
}

/**
 * A device of size 0. Its backing file is in memory, so a dead mount keeps no real device busy.
 * @throws as `attachLoop`
 */
export async function attachEmptyLoop(): Promise<LoopDevice> {
  const backing = memfdCreate()?.('scoutfs', MFD_CLOEXEC) ?? -1;
  if (backing < 0) throw errnoError('ENOSYS', 'memfd_create(2) cannot be called');
  try {
    return await attachLoop(backing);
  } finally {
    fs.closeSync(backing);
  }
}

/** @throws EPERM if this process may not mount a block device */
export function checkMayMountLoop(): void {
  if (!isInitialUserNamespace()) throw errnoError('EPERM', 'a user namespace has no loop devices');
}

/** False without root, and in most containers. */
export async function canMountLoop(): Promise<boolean> {
  try {
    checkMayMountLoop();
    await (await attachEmptyLoop()).close();
    return true;
  } catch {
    return false;
  }
}
