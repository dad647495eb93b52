/**
 * Which processes of this host have a device open for writing.
 *
 * Read from /proc, so it needs no cooperation of those processes; processes in PID namespaces that
 * we cannot see are not found. A process is listed as long as any of its threads may still have a
 * write in flight: the kernel closes its files only when the last of them has exited.
 *
 * An open file is stat'ed only if that cannot hang. A file in a FUSE mount would need that mount's
 * daemon, which may be the unresponsive one. So files in FUSE mounts are skipped, except in the
 * mount that contains the device itself.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { lazyBindings } from '../ffi.js';
import { splitDev } from '../os/mount_table.js';
import { pidPath, processes } from '../os/proc.js';

const ACCESS_MODE = 3;
const AT_FDCWD = -100;
const AT_STATX_DONT_SYNC = 0x4000;
const STATX_TYPE = 1;
/** struct statx has the same layout on all architectures. */
const STATX = { bytes: 256, mode: 28, devMajor: 136, devMinor: 140 };

const statx = lazyBindings((ffi) =>
  ffi.func('int statx(int dirfd, const char *path, int flags, unsigned int mask, void *buf)'));

interface Identity {
  /** equal for the same device or image file, however its path is spelled */
  id: string;
  /** of the file system that contains it, as `<major>:<minor>` */
  holder: string;
}

function identity(path: string): Identity | null {
  const st = fs.statSync(path, { throwIfNoEntry: false, bigint: true });
  if (st === undefined) return null;
  const [major, minor] = splitDev(st.dev);
  return {
    id: st.isBlockDevice() ? `rdev ${st.rdev}` : `${st.dev} ${st.ino}`,
    holder: `${major}:${minor}`,
  };
}

/** Equal for all paths that lead to one device or image file; null when there is none. */
export function deviceId(path: string): string | null {
  return identity(path)?.id ?? null;
}

/** Whether two paths are equal, or refer to the same existing device or image file. */
export function isSameDevice(a: string, b: string): boolean {
  const id = deviceId(a);
  return a === b || (id !== null && id === deviceId(b));
}

/** For guards: also true if a path does not exist here, as that of a mount in a container. */
export function mayBeSameDevice(a: string, b: string): boolean {
  const [ia, ib] = [deviceId(a), deviceId(b)];
  return a === b || ia === null || ib === null || ia === ib;
}

/** Mounts of FUSE file systems that a process sees: devices by mount numbers. */
function fuseMounts(pidDir: string): Map<string, string> {
  const found = new Map<string, string>();
  for (const line of fs.readFileSync(join(pidDir, 'mountinfo'), 'utf8').split('\n')) {
    const [id, , dev] = line.split(' ');
    if (id !== undefined && dev !== undefined && / - fuse/.test(line)) found.set(id, dev);
  }
  return found;
}

/**
 * Whether cached attributes prove that a file is not the device. This also protects against FUSE
 * mounts that were detached (umount -l), which no mount table lists.
 */
function isOtherFile(path: string, device: Identity): boolean {
  const st = Buffer.alloc(STATX.bytes);
  if (statx()?.(AT_FDCWD, path, AT_STATX_DONT_SYNC, STATX_TYPE, st) !== 0) return false;
  const isBlock = (st.readUInt16LE(STATX.mode) & fs.constants.S_IFMT) === fs.constants.S_IFBLK;
  const holder = `${st.readUInt32LE(STATX.devMajor)}:${st.readUInt32LE(STATX.devMinor)}`;
  return !isBlock && holder !== device.holder;
}

function opens(pidDir: string, device: Identity, forWriting: boolean): boolean {
  const fds = join(pidDir, 'fd');
  let fuse: Map<string, string> | null = null;
  for (const fd of fs.readdirSync(fds)) {
    try {
      // readlink needs no file system. A name without a slash is a pipe, a socket or similar.
      if (!fs.readlinkSync(join(fds, fd)).startsWith('/')) continue;
      const info = fs.readFileSync(join(pidDir, 'fdinfo', fd), 'utf8');
      const flags = /^flags:\s*([0-7]+)/m.exec(info)?.[1] ?? '2';
      if (((parseInt(flags, 8) & ACCESS_MODE) !== 0) !== forWriting) continue;
      fuse ??= fuseMounts(pidDir);
      const at = fuse.get(/^mnt_id:\s*(\d+)/m.exec(info)?.[1] ?? '');
      if (at !== undefined && at !== device.holder) continue;
      if (isOtherFile(join(fds, fd), device)) continue;
      if (identity(join(fds, fd))?.id === device.id) return true;
    } catch {
      // closed meanwhile
    }
  }
  return false;
}

/** Whether a process has a device open, but can only read it. */
export function onlyReads(pid: number, path: string): boolean {
  const device = identity(path);
  const dir = pidPath(pid);
  try {
    return device !== null && opens(dir, device, false) && !opens(dir, device, true);
  } catch {
    return false; // exited, or not accessible
  }
}

/** Whether `path` leads to another device or image file than the one that a process has opened. */
export function isReplacedFor(pid: number, path: string): boolean {
  const device = identity(path);
  const dir = pidPath(pid);
  try {
    return device !== null && !opens(dir, device, true) && !opens(dir, device, false);
  } catch {
    return false; // exited, or not accessible
  }
}

/** Processes other than this one that have the device at `path` open for writing. */
export function deviceWriters(path: string): number[] {
  const device = identity(path);
  if (device === null) return [];
  return processes().filter((pid) => {
    if (pid === process.pid) return false;
    try {
      return opens(pidPath(pid), device, true);
    } catch {
      // exited meanwhile, or a kernel thread
      return false;
    }
  });
}
