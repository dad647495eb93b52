/**
 * The child process of `kernel_refs.ts`. Its arguments are the pieces of a `KernelRefsJob` in JSON.
 * A failure is one line on standard error.
 */
import * as fs from 'node:fs';
import { posix } from 'node:path';
import { promisify } from 'node:util';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { O_NOFOLLOW, O_NONBLOCK, O_PATH } from '../arch.js';
import { realClock } from '../clock.js';
import { cloneDetached } from '../os/detached_mount.js';
import type { MountEntry } from '../os/mount_table.js';
import { deviceOf, isBelow } from '../os/mount_table.js';
import { cachedStat, realSyscalls } from '../os/syscalls.js';
import type { KernelRefsJob, Lease } from './kernel_refs.js';
import { namespaceTables } from './kernel_refs.js';

const { O_DIRECTORY, O_RDONLY } = fs.constants;
/** Breaks leases as O_WRONLY does, but causes neither ETXTBSY nor a close-write event. */
const O_IOCTL_ONLY = 3;
const LOOKUP_MAX_MS = 10_000;
const RETRY_DELAY_MS = 5;

const pathOf = (fd: number): string => `/proc/self/fd/${fd}`;
const openDir = (path: string): Promise<number> =>
  promisify(fs.open)(Buffer.from(path, 'latin1'), O_PATH | O_DIRECTORY | O_NOFOLLOW);

/** A clone has no nested mounts that hide directories, and does not make umount(2) fail. */
function cloneIfPossible(fd: number): number {
  try {
    const clone = cloneDetached(pathOf(fd));
    fs.closeSync(fd);
    return clone;
  } catch {
    // The mount is unbindable, or belongs to another mount namespace.
    return fd;
  }
}

/** Opens a suitable mount of the connection, in any namespace. @throws ENOENT */
async function openMount(connection: number, suits: (mount: MountEntry) => boolean):
Promise<{ fd: number; root: string }> {
  for (const { dir, table } of await namespaceTables()) {
    // The path of the shortest mount point does not lead through the volume.
    const mounts = table.filter((e) => e.minor === connection && suits(e))
      .sort((a, b) => a.dir.length - b.dir.length);

    for (const mount of mounts) {
      const path = `${dir}/root${mount.dir}/.`;
      const stat = await cachedStat(Buffer.from(`${path}\0`, 'latin1')).catch(() => null);
      if (stat?.mountId !== mount.id || stat.device !== deviceOf(connection).join(':')) continue;

      return { fd: cloneIfPossible(await openDir(path)), root: mount.root };
    }
  }
  throw errnoError('ENOENT', 'the volume has no suitable mount point');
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

async function lookUp(connection: number, path: string): Promise<void> {
  // An exit would wait for the thread that is still in open(2).
  realClock.after(LOOKUP_MAX_MS, () => {
    fs.writeSync(process.stderr.fd, 'the lookup of the new name has timed out\n');
    process.kill(process.pid, 'SIGKILL');
  });

  const mount = await openMount(connection, ({ root }) => isBelow(path, root));
  let { fd } = mount;
  for (const name of posix.relative(mount.root, path).split('/')) fd = await openChild(fd, name);
}

async function breakLeases(connection: number, opens: readonly Lease[]): Promise<void> {
  const mount = await openMount(connection, ({ flags }) => flags.includes('rw'))
    .catch(() => openMount(connection, () => true));
  const root = fs.openSync(pathOf(mount.fd), O_DIRECTORY);

  await Promise.all(opens.map(async ({ ino, isWrite }) => {
    const flags = (isWrite ? O_IOCTL_ONLY : O_RDONLY) | O_NONBLOCK;
    try {
      fs.closeSync(await realSyscalls.openInode(root, BigInt(ino), flags));
    } catch (e) {
      // EAGAIN: the break has begun. ESTALE: the file is gone.
      if (!['EAGAIN', 'ESTALE'].includes(asScoutfsError(e).errno)) throw e;
    }
  }));
}

const job = JSON.parse(process.argv.slice(2).join('')) as KernelRefsJob;
('path' in job ? lookUp(job.connection, job.path) : breakLeases(job.connection, job.opens))
  .catch((e: unknown) => {
    process.stderr.write(`${asScoutfsError(e).message}\n`);
    process.exitCode = 1;
  });
