/**
 * Opens an inode by number without open_by_handle_at(2), which opens files only for a process with
 * CAP_DAC_READ_SEARCH in the initial user namespace. Root of the daemon's own namespace may still
 * request the inode's paths, and opens one of those.
 *
 * Invariants
 *   - a path can lead elsewhere by the time it is used, so it is opened with O_PATH, which has no
 *     side effects, and reopened only if the device and inode numbers match
 *   - callers take ESTALE as a deletion, so an inode that has a link never fails with it
 */
import * as fs from 'node:fs';
import { O_PATH } from '../env/arch.js';
import { findMountRoot } from '../env/os/mount_root.js';
import { linkSafe, namesSafe, pidPath, processes } from '../env/os/proc.js';
import { cachedStat } from '../env/os/syscalls.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import { openPath } from './descriptor.js';

const ROOT_INO = 1n;
/** Attempts to get past concurrent renames. */
const ATTEMPTS_MAX = 10;
const WRONG_PATH_ERRNOS = ['ENOENT', 'ENOTDIR', 'ELOOP', 'ESTALE'];

/** The part of `Filesystem` that locates an inode. */
export interface InodeSource {
  readonly fd: number;
  links(ino: bigint): AsyncIterable<{ path: Buffer }>;
  allocatedInos(start: bigint): Promise<bigint[]>;
}

interface Identity {
  device: string;
  ino: bigint;
}

const pathOf = (fd: number): string => `/proc/self/fd/${fd}`;

/** @returns an O_PATH descriptor; null unless the path leads to the wanted inode */
async function openIfSame(path: string | Buffer, flags: number, wanted: Identity):
Promise<number | null> {
  let fd: number | null = null;
  let isSame = false;
  try {
    fd = await openPath(path, O_PATH | flags);
    const { device, ino } = await cachedStat(pathOf(fd));
    isSame = device === wanted.device && ino === wanted.ino;
    return isSame ? fd : null;
  } catch (e) {
    if (WRONG_PATH_ERRNOS.includes(asScoutfsError(e).errno)) return null;
    throw e;
  } finally {
    if (fd !== null && !isSame) fs.closeSync(fd);
  }
}

/** A process can still wait for the data of a deleted file that it has open. @throws ESTALE */
async function findUnlinked(mount: InodeSource, wanted: Identity): Promise<number> {
  const isAllocated = (await mount.allocatedInos(wanted.ino)).includes(wanted.ino);
  if (!isAllocated) throw errnoError('ESTALE');

  const paths = processes()
    .flatMap((pid) => namesSafe(pidPath(pid, 'fd')).map((fd) => pidPath(pid, `fd/${fd}`)));
  for (const path of paths.filter((each) => linkSafe(each).endsWith(' (deleted)'))) {
    const fd = await openIfSame(path, 0, wanted).catch(() => null);
    if (fd !== null) return fd;
  }
  throw errnoError('ESTALE');
}

async function findBelow(root: string, mount: InodeSource, wanted: Identity): Promise<number> {
  const prefix = Buffer.from(`${root}/`);

  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    let hasLink = false;
    for await (const { path } of mount.links(wanted.ino)) {
      hasLink = true;
      const fd = await openIfSame(Buffer.concat([prefix, path]), fs.constants.O_NOFOLLOW, wanted);
      if (fd !== null) return fd;
    }

    if (wanted.ino === ROOT_INO) return openPath(root, O_PATH);
    if (!hasLink) return findUnlinked(mount, wanted);
  }
  throw errnoError('EXDEV', 'none of its paths leads to it: another mount covers it, or it is '
    + 'being renamed');
}

/** @returns an O_PATH descriptor */
async function find(mount: InodeSource, ino: bigint): Promise<number> {
  const opened = pathOf(mount.fd);
  const { device, ino: openedIno } = await cachedStat(opened);
  if (openedIno === ROOT_INO) return findBelow(opened, mount, { device, ino });

  const root = await findMountRoot(opened).catch(() => {
    throw errnoError('EPERM');
  });
  return findBelow(root.self, mount, { device, ino }).finally(() => root.close());
}

/** @returns a descriptor @throws EPERM without CAP_DAC_READ_SEARCH in the daemon's namespace */
export async function openByName(mount: InodeSource, ino: bigint, flags: number): Promise<number> {
  const fd = await find(mount, ino);
  if ((flags & O_PATH) !== 0) return fd;

  return openPath(pathOf(fd), flags).finally(() => { fs.closeSync(fd); });
}
