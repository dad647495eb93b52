/**
 * The child process of `kernel_refs.ts`. Its arguments are the pieces of a `KernelRefsJob` in JSON.
 * A failure is one line on standard error.
 *
 * Invariant: it uses only attached mounts, so umount(2) fails with EBUSY meanwhile. A detached
 * clone would hold the super block, and umount(2) would succeed without a commit.
 */
import * as fs from 'node:fs';
import { posix } from 'node:path';
import { promisify } from 'node:util';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { O_NOFOLLOW, O_NONBLOCK, O_PATH } from '../arch.js';
import { realClock } from '../clock.js';
import type { MountEntry } from '../os/mount_table.js';
import { deviceOf, isBelow } from '../os/mount_table.js';
import { cachedStat, realSyscalls } from '../os/syscalls.js';
import type { KernelRefsJob, Lease } from './kernel_refs.js';
import { namespaceTables, tableOf } from './kernel_refs.js';

const { O_DIRECTORY, O_RDONLY } = fs.constants;
/** Breaks leases as O_WRONLY does, but causes neither ETXTBSY nor a close-write event. */
const O_IOCTL_ONLY = 3;
const LOOKUP_MAX_MS = 10_000;
const RETRY_DELAY_MS = 5;

const pathOf = (fd: number): string => `/proc/self/fd/${fd}`;
const openDir = (path: string): Promise<number> =>
  promisify(fs.open)(Buffer.from(path, 'latin1'), O_PATH | O_DIRECTORY | O_NOFOLLOW);

interface OpenMount {
  fd: number;
  entry: MountEntry;
  /** The procfs directory of a process that sees the mount. */
  viewer: string;
}

const statOf = (path: string) => cachedStat(Buffer.from(`${path}\0`, 'latin1'));

/** Opens each suitable mount of the connection in turn, in all namespaces. */
async function* openMounts(connection: number, suits: (mount: MountEntry) => boolean):
AsyncGenerator<OpenMount, undefined> {
  for (const { dir, table } of await namespaceTables()) {
    // The path of the shortest mount point does not lead through the volume.
    const mounts = table.filter((e) => e.minor === connection && suits(e))
      .sort((a, b) => a.dir.length - b.dir.length);

    for (const entry of mounts) {
      const path = `${dir}/root${entry.dir}/.`;
      const stat = await statOf(path).catch(() => null);
      if (stat?.mountId !== entry.id || stat.device !== deviceOf(connection).join(':')) continue;

      yield { fd: await openDir(path), entry, viewer: dir };
    }
  }
}

/** After ESTALE the old parent of the dentry was locked. Node itself retries after EINTR. */
async function openChild(parent: number, name: string): Promise<number> {
  for (;;) {
    try {
      return await openDir(`${pathOf(parent)}/${name}`);
    } catch (e) {
      if (asScoutfsError(e).errno !== 'ESTALE') throw e;
    }
    await realClock.sleep(RETRY_DELAY_MS);
  }
}

/** Closes `mount.fd`. @returns false if another mount covers a directory above `path` */
async function walk({ fd, entry, viewer }: OpenMount, path: string): Promise<boolean> {
  let { id, root: walked } = entry;
  try {
    for (const name of posix.relative(entry.root, path).split('/')) {
      const { mountId } = await statOf(pathOf(fd));
      if (mountId !== id) {
        // A bind mount of a directory on itself has the same dentries.
        const top = (await tableOf(viewer)).find((e) => e.id === mountId);
        if (top?.minor !== entry.minor || top.root !== walked) return false;
        id = mountId;
      }

      const parent = fd;
      fd = await openChild(parent, name);
      fs.closeSync(parent);
      walked = posix.join(walked, name);
    }
    return true;
  } finally {
    fs.closeSync(fd);
  }
}

async function lookUp(connection: number, path: string): Promise<void> {
  // An exit would wait for the thread that is still in open(2).
  realClock.after(LOOKUP_MAX_MS, () => {
    fs.writeSync(process.stderr.fd, 'the lookup of the new name has timed out\n');
    process.kill(process.pid, 'SIGKILL');
  });

  for await (const mount of openMounts(connection, ({ root }) => isBelow(path, root))) {
    if (await walk(mount, path)) return;
  }
  throw errnoError('ENOENT', 'the new path is covered by another mount, or is not mounted');
}

async function breakLeases(connection: number, opens: readonly Lease[]): Promise<void> {
  const mount = (await openMounts(connection, ({ flags }) => flags.includes('rw')).next()).value
    ?? (await openMounts(connection, () => true).next()).value;
  if (mount === undefined) throw errnoError('ENOENT', 'the volume has no suitable mount point');

  const root = fs.openSync(pathOf(mount.fd), O_DIRECTORY);
  fs.closeSync(mount.fd);

  await Promise.all(opens.map(async ({ ino, isWrite }) => {
    const flags = (isWrite ? O_IOCTL_ONLY : O_RDONLY) | O_NONBLOCK;
    try {
      fs.closeSync(await realSyscalls.openInode(root, BigInt(ino), flags));
    } catch (e) {
      // EAGAIN: the break has begun. ESTALE: the file is gone.
      if (!['EAGAIN', 'ESTALE'].includes(asScoutfsError(e).errno)) throw e;
    }
  }));

  // The exit takes long enough to fail a umount(2) that follows the break.
  fs.closeSync(root);
}

const job = JSON.parse(process.argv.slice(2).join('')) as KernelRefsJob;
('path' in job ? lookUp(job.connection, job.path) : breakLeases(job.connection, job.opens))
  .catch((e: unknown) => {
    process.stderr.write(`${asScoutfsError(e).message}\n`);
    process.exitCode = 1;
  });
