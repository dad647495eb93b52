/**
 * Opens an `ArchiveFile`: by path, by inode number, or as a new unnamed file.
 *
 * The mode `manage` opens read-only and probes the MANAGE ioctl. If the mount lacks it or refuses
 * it, the file is opened read-write instead, so the kernel decides and reports the usual errors.
 * Spec: ioctl.md 7 and 8.
 */
import * as fs from 'node:fs';
import { OPEN_OFFLINE, O_PATH } from '../env/arch.js';
import { isInitialUserNamespace } from '../env/os/caps.js';
import type { Syscalls } from '../env/os/syscalls.js';
import { realSyscalls } from '../env/os/syscalls.js';
import { IOCTLS } from '../fs/ioctl/table.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { O_TMPFILE } from '../env/os/tree_calls.js';
import { manage, openPath } from './descriptor.js';
import { ArchiveFile } from './file.js';
import type { OpenMode } from './file.js';
import { openByName } from './open_by_name.js';
import type { InodeSource } from './open_by_name.js';

const { O_NOATIME, O_NOFOLLOW, O_RDONLY, O_RDWR } = fs.constants;
const TEMPORARY_FILE_MODE = 0o600;
const ROOT_INO = 1n;
/** The number that makes the file handle of the root if it is not nested (ioctl.md 8). */
const ROOT_HANDLE = 1n << 32n;

const FLAGS: Readonly<Record<OpenMode, number>> = {
  r: O_RDONLY | OPEN_OFFLINE,
  scan: O_RDONLY | OPEN_OFFLINE | O_NOATIME,
  'r+': O_RDWR | OPEN_OFFLINE,
  manage: O_RDONLY | OPEN_OFFLINE | O_NOATIME,
  path: O_PATH | O_NOFOLLOW,
};

const errnoOf = (e: unknown): string => asScoutfsError(e).errno;

async function openAs(sys: Syscalls, name: string, mode: OpenMode,
  open: (flags: number) => Promise<number>): Promise<ArchiveFile> {
  const as = async (m: OpenMode): Promise<ArchiveFile> =>
    new ArchiveFile(sys, await open(FLAGS[m]), name, m);
  if ((FLAGS[mode] & O_NOATIME) === 0) return as(mode);
  // O_NOATIME fails with EPERM unless the caller owns the file or has CAP_FOWNER.
  const file = await as(mode).catch((e: unknown) => {
    if (errnoOf(e) !== 'EPERM') throw e;
    return null;
  });
  if (mode === 'scan') return file ?? as('r');
  if (file !== null) {
    // An empty RELEASE does nothing once MANAGE has authorized it.
    const probe = manage(sys, file.fd, 'RELEASE', IOCTLS.RELEASE.arg.encode({}), []);
    if (await probe.then(() => true, () => false)) return file;
    await file.close();
  }
  // A directory cannot be opened for writing, and `setAttributes` does not need that.
  return as('r+').catch((e: unknown) => {
    if (errnoOf(e) !== 'EISDIR') throw e;
    return openAs(sys, name, 'scan', open);
  });
}

/**
 * Opens a file or directory.
 *
 * ```ts
 * const file = await openFile('/mnt/projects/film.mov', 'manage');
 * const { dataVersion } = await file.stat();
 * await file.release({ dataVersion });
 * ```
 */
export async function openFile(path: string | Buffer, mode: OpenMode = 'r',
  sys = realSyscalls): Promise<ArchiveFile> {
  return openAs(sys, path.toString(), mode, (flags) => openPath(path, flags));
}

async function openByNumber(sys: Syscalls, mount: InodeSource, ino: bigint, flags: number):
Promise<number> {
  try {
    return await sys.openInode(mount.fd, ino, flags);
  } catch (e) {
    const errno = errnoOf(e);
    if (ino === ROOT_INO && errno === 'ESTALE') return sys.openInode(mount.fd, ROOT_HANDLE, flags);
    if (errno !== 'EPERM' || isInitialUserNamespace()) throw e;

    return openByName(mount, ino, flags);
  }
}

/** Opens an inode by number. Use `path` if it may be a device, whose open has side effects. */
export async function openInode(sys: Syscalls, mount: InodeSource, ino: bigint, mode: OpenMode):
Promise<ArchiveFile> {
  const name = `inode ${ino}`;
  try {
    return await openAs(sys, name, mode, (flags) => openByNumber(sys, mount, ino, flags));
  } catch (e) {
    const { code, errno, message } = asScoutfsError(e);
    throw new ScoutfsError(code, errno, { message: `${name}: ${message}`, cause: e });
  }
}

/** stat(2) of an inode of any type. */
export async function statInode(sys: Syscalls, mount: InodeSource, ino: bigint):
Promise<fs.BigIntStats> {
  await using node = await openInode(sys, mount, ino, 'path');
  return await node.inode();
}

/**
 * Creates an unnamed file in the file system of the directory `dir`.
 * @param isForStaging sets an agent's flags, with which root may write into the reserve for staging
 */
export async function createTemporaryFile(dir: string | Buffer, sys: Syscalls,
  isForStaging = false): Promise<ArchiveFile> {
  const flags = O_TMPFILE | O_RDWR | (isForStaging ? O_NOATIME | OPEN_OFFLINE : 0);
  const fd = await openPath(dir, flags, TEMPORARY_FILE_MODE);
  return new ArchiveFile(sys, fd, `temporary file in ${dir.toString()}`, 'r+');
}
