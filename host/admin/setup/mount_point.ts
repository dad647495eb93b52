/**
 * The directory beneath the mount of `scoutfs setup`. A file that is written there while the volume
 * is unmounted would be hidden by the next mount, and never archived. Permissions do not stop root,
 * so the directory is made immutable.
 *
 * Invariant: files that are already there are reported, and never moved or removed.
 */
import * as fs from 'node:fs';
import { basename, dirname } from 'node:path';
import { cloneDetached } from '../../env/os/detached_mount.js';
import { FS_IMMUTABLE_FL, addInodeFlag, clearInodeFlag, hasInodeFlag }
  from '../../env/os/inode_flags.js';
import { mountOn, mountTable } from '../../env/os/mount_table.js';
import { decodePath, encodePath } from '../../env/os/path_bytes.js';
import { namesSafe } from '../../env/os/proc.js';
import { syncPath } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { shellWord } from '../../util/text.js';
import type { Setup, Step } from './plan.js';

/** `doctor` plans this step too. */
type Site = Pick<Setup, 'dir' | 'warn'>;

/** Runs `fn` with a path to the directory itself, without any mount on it or below it. */
async function withBare<T>(dir: string, fn: (path: string) => Promise<T>): Promise<T> {
  if (!mountTable().some((e) => `${e.dir}/`.startsWith(`${dir}/`))) return fn(dir);

  const parent = cloneDetached(dirname(dir));
  try {
    return await fn(`/proc/self/fd/${parent}/${basename(dir)}`);
  } finally {
    fs.closeSync(parent);
  }
}

/**
 * The flag is not inherited, and a job could go on writing to a subdirectory that it has left.
 * A directory is listed only once it is immutable, so no entry can turn into a symlink.
 */
async function protectTree(path: string): Promise<void> {
  await addInodeFlag(path, FS_IMMUTABLE_FL);

  for (const name of fs.readdirSync(encodePath(path), 'buffer')) {
    const child = `${path}/${decodePath(name)}`;
    if (fs.lstatSync(encodePath(child)).isDirectory()) await protectTree(child);
  }
}

function reportHidden(s: Site, bare: string): void {
  const [first] = namesSafe(bare).sort();
  if (first === undefined) return;

  // If the volume were still mounted, `chattr -R` would end the retention of all its files.
  const unprotect = `find ${shellWord(s.dir)} -type d -exec chattr -i {} +`;
  s.warn(`the mount hides files in the directory ${s.dir}, such as ${first}, and they are not `
    + `archived: unmount the volume, run "${unprotect}", move them away, and run setup again`);
}

async function protect(s: Site): Promise<void> {
  if (mountOn(s.dir) === null) fs.mkdirSync(s.dir, { recursive: true });

  await withBare(s.dir, async (bare) => {
    try {
      await protectTree(bare);
      syncPath(bare);
    } finally {
      reportHidden(s, bare);
    }
  }).catch((e: unknown) => {
    s.warn(`cannot make ${s.dir} immutable (${strerror(asScoutfsError(e).errno)}), so programs can `
      + 'write there while the volume is unmounted: use a mount point on ext4, XFS or Btrfs');
  });
}

/** Children go first, so that no entry can turn into a symlink. */
async function unprotectTree(path: string): Promise<void> {
  if (mountOn(path) !== null || !await hasInodeFlag(path, FS_IMMUTABLE_FL)) return;

  for (const name of fs.readdirSync(encodePath(path), 'buffer')) {
    const child = `${path}/${decodePath(name)}`;
    if (fs.lstatSync(encodePath(child)).isDirectory()) await unprotectTree(child);
  }
  await clearInodeFlag(path, FS_IMMUTABLE_FL);
}

/** For an unmounted volume. Without the directory, writes to its path continue to fail. */
export async function releaseMountPoint(s: Site): Promise<void> {
  await unprotectTree(s.dir);

  try {
    fs.rmdirSync(s.dir);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    if (errno !== 'ENOENT') s.warn(`the directory ${s.dir} was kept: ${strerror(errno)}`);
  }
}

export async function planMountPoint(s: Site): Promise<Step> {
  // If the directory cannot be examined, the step reports why.
  const isDone = await withBare(s.dir, (bare) => {
    reportHidden(s, bare);
    return hasInodeFlag(bare, FS_IMMUTABLE_FL);
  }).catch(() => false);

  return { name: 'mount_point', isDone, run: () => protect(s),
    text: `Make the directory ${s.dir} immutable, so that writes fail while it is not mounted` };
}
