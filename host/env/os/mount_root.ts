/**
 * The root directory of a scoutfs mount, held open, and the file operations below it that the
 * archive library lacks.
 *
 * Invariant: the paths of those operations lead through a descriptor, as from `resolve`, so nothing
 * is ever created in the empty mount point after an unmount.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { strerrorNr } from '../../observe/strerror.js';
import { cloneDetached } from './detached_mount.js';
import type { MountEntry } from './mount_table.js';
import { isScoutfs, mountOf, mountOn, mountTable } from './mount_table.js';
import { encodePath, realPath } from './path_bytes.js';
import { readSafe } from './proc.js';
import { KERNEL_ROOT, controlDirOf } from './rundir.js';

const ROOT_INO = 1n;
const THREADS_DEFAULT = 4;

/** RLIMIT_NOFILE, which Node has raised to its hard limit. */
export function descriptorLimit(): number {
  return Number(/^Max open files +(\d+)/m.exec(readSafe('/proc/self/limits'))?.[1] ?? 1024);
}

export class MountRoot {
  /** A path of the root that stays valid after a lazy unmount or a rename above it. */
  readonly self: string;
  /** The size of Node's thread pool. */
  readonly threads = Number(process.env['UV_THREADPOOL_SIZE']) || THREADS_DEFAULT;

  /** @param path the mount point, as `decodePath` returns it */
  constructor(readonly path: string, readonly dev: bigint,
    private readonly handle: fs.promises.FileHandle) {
    this.self = `/proc/self/fd/${handle.fd}/.`;
  }

  resolve(path: string | Buffer): Buffer {
    return Buffer.concat([Buffer.from(`${this.self}/`), Buffer.from(path)]);
  }

  async isMounted(): Promise<boolean> {
    try {
      return (await fs.promises.stat(encodePath(this.path), { bigint: true })).dev === this.dev;
    } catch (e) {
      if (asScoutfsError(e).errno === 'ENOENT') return false;
      throw e;
    }
  }

  /** Creates something that only its owner can access. @throws EEXIST */
  async create(path: Buffer, type: 'file' | 'directory'): Promise<void> {
    if (type === 'directory') await fs.promises.mkdir(path, 0o700);
    else await (await fs.promises.open(path, 'wx', 0o600)).close();
  }

  /** Makes a directory private, with root's group and without the set-group-ID bit. */
  async makePrivate(fd: number): Promise<void> {
    await promisify(fs.fchown)(fd, -1, 0);
    await promisify(fs.fchmod)(fd, 0o700);
  }

  unlink(path: Buffer): Promise<void> {
    return fs.promises.unlink(path);
  }

  truncate(fd: number, size: number): Promise<void> {
    return promisify(fs.ftruncate)(fd, size);
  }

  /** @returns '' where the mount has no such file, as on the kernel module */
  async readControlFile(ident: string, name: string): Promise<string> {
    try {
      return await fs.promises.readFile(join(controlDirOf(ident), name), 'latin1');
    } catch (e) {
      if (asScoutfsError(e).errno === 'ENOENT') return '';
      throw e;
    }
  }

  /** The sysfs file of a mount of upstream's module; empty if it cannot be read. */
  readModuleFile(ident: string, name: string): Promise<string> {
    return fs.promises.readFile(join(KERNEL_ROOT, ident, name), 'latin1').catch(() => '');
  }

  /** @throws ENOENT where the mount has no such file */
  writeControlFile(ident: string, name: string, text: string): Promise<void> {
    return fs.promises.writeFile(join(controlDirOf(ident), name), text,
      { flag: fs.constants.O_WRONLY });
  }

  close(): Promise<void> {
    return this.handle.close();
  }
}

const stat = (path: string): Promise<fs.BigIntStats> =>
  fs.promises.stat(encodePath(path), { bigint: true });

function realPathInMount(path: string): string {
  let real: string;
  try {
    real = realPath(path);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    throw errnoError(errno, `cannot access ${JSON.stringify(path)}: ${strerrorNr(errno)}`);
  }
  if (!isScoutfs(mountOf(real, mountTable()))) {
    throw errnoError('EINVAL',
      `${JSON.stringify(real)} is not in a scoutfs mount: name one with -p PATH`);
  }
  return real;
}

/**
 * The mount that a path is in. Its `root` is not a path in the volume: with ACLs, even the volume's
 * root is a subdirectory of the FUSE connection (docs/spec/fuse.md).
 */
export function mountEntryOf(path: string): MountEntry {
  return mountOf(realPathInMount(path), mountTable()) as MountEntry;
}

/**
 * For a user, who may see only a bind mount of a subdirectory, or be unable to list the root. The
 * descriptor is of any readable directory, so `resolve` must not be used. The path is empty where
 * the volume's root is not mounted.
 */
export async function findMountAsUser(path: string): Promise<MountRoot> {
  const [real, table] = [realPathInMount(path), mountTable()];
  const [own, { dev }] = [mountOf(real, table), await stat(real)];
  let whole = '';
  // The inode decides, because the table can show the whole volume as the subtree `/volume`.
  for (const each of [own, ...table]) {
    if (each === null || each.minor !== own?.minor || each.source !== own.source) continue;
    const at = await stat(each.dir).catch(() => null);
    if (at?.dev === dev && at.ino === ROOT_INO) whole ||= each.dir;
  }
  for (let dir = real; (await stat(dir)).dev === dev; dir = dirname(dir)) {
    try {
      return new MountRoot(whole, dev,
        await fs.promises.open(encodePath(dir), fs.constants.O_DIRECTORY));
    } catch (e) {
      if (!['EACCES', 'ENOTDIR'].includes(asScoutfsError(e).errno)) throw e;
    }
    if (dir === dirname(dir)) break;
  }
  throw errnoError('EACCES', `you cannot list any directory of the mount on the path to ${
    JSON.stringify(real)}: name one of yours with -p PATH`);
}

/** @throws with the way out, when `path` is not in a scoutfs that is mounted with its root */
export async function findMountRoot(path: string): Promise<MountRoot> {
  const real = realPathInMount(path);
  const { dev } = await stat(real);
  for (let dir = real; ; dir = dirname(dir)) {
    const at = await stat(dir);
    if (at.dev === dev && at.ino === ROOT_INO) {
      return new MountRoot(dir, dev, await fs.promises.open(encodePath(dir), 'r'));
    }
    if (at.dev !== dev || dir === dirname(dir)) {
      throw errnoError('EINVAL', `${JSON.stringify(real)} is in a bind mount of a subdirectory: `
        + 'name the mount of the whole volume with -p PATH');
    }
  }
}

/** For a bind mount of a subdirectory. `resolve` then gives paths below that subdirectory. */
export async function openSubtreeRoot(dir: string): Promise<MountRoot> {
  const { dev } = await stat(dir);
  return new MountRoot(dir, dev, await fs.promises.open(encodePath(dir), fs.constants.O_DIRECTORY));
}

async function openClone(dir: string): Promise<fs.promises.FileHandle> {
  let clone: number;
  try {
    clone = cloneDetached(dir);
  } catch {
    // The mount is unbindable, or the caller may not mount.
    return await fs.promises.open(encodePath(dir), fs.constants.O_DIRECTORY);
  }

  try {
    return await fs.promises.open(`/proc/self/fd/${clone}/.`, fs.constants.O_DIRECTORY);
  } finally {
    await promisify(fs.close)(clone);
  }
}

/**
 * Opens a volume through a detached bind mount, so that its descriptors do not make umount(2) fail
 * with EBUSY. An unresponsive volume blocks a thread of the pool, but not the event loop.
 * @param dir the `path` of an earlier `MountRoot`
 */
export async function borrowMountRoot(dir: string): Promise<MountRoot> {
  const notMounted = (): Error =>
    errnoError('ENODEV', `no volume is mounted on ${JSON.stringify(dir)}`);
  if (!isScoutfs(mountOn(encodePath(dir).toString()))) throw notMounted();

  const handle = await openClone(dir);
  try {
    const { dev, ino } = await handle.stat({ bigint: true });
    if (ino !== ROOT_INO) throw notMounted();
    return new MountRoot(dir, dev, handle);
  } catch (e) {
    await handle.close();
    throw e;
  }
}
