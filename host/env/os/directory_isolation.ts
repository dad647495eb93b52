/**
 * Keeps this process out of a directory target that is on a FUSE mount, such as rclone or sshfs.
 *
 * Once a FUSE daemon has read a request, the kernel waits for the reply even after SIGKILL. A
 * process with such a thread cannot exit, and keeps its descriptors. So a child process makes those
 * calls. Other file systems are spared that copy of the data; a wait for NFS ends with the process.
 *
 * Invariant: finding out where a directory is sends no request to a FUSE mount.
 */
import * as fs from 'node:fs';
import { isAbsolute, join } from 'node:path';
import { DirectoryChild } from './directory_child.js';
import type { DirectoryIo } from './directory_io.js';
import { mountOf, mountTable } from './mount_table.js';

/** A target's storage can be mounted after the agent has started. */
const RECHECK_MS = 2000;
/** The kernel's limit for one path. */
const SYMLINKS_MAX = 40;
const FUSE_TYPE = /^(fuse|fuseblk|virtiofs)(\.|$)/;

/** By directory. A child serves every context that this process opens. */
const children = new Map<string, DirectoryChild>();

/** Whether the lookup of an absolute path enters a FUSE mount below the root directory. */
async function leadsIntoFuse(path: string): Promise<boolean> {
  const table = mountTable();
  const names = path.split('/');
  let dir = '/';
  let symlinks = 0;

  for (let name; (name = names.shift()) !== undefined && symlinks <= SYMLINKS_MAX;) {
    const next = join(dir, name);
    if (next === dir) continue;

    const mount = mountOf(next, table);
    if (mount?.dir === next && FUSE_TYPE.test(mount.type)) return true;

    const link = await fs.promises.readlink(next).catch(() => null);
    if (link === null) {
      dir = next;
    } else {
      symlinks++;
      names.unshift(...link.split('/'));
      if (isAbsolute(link)) dir = '/';
    }
  }
  return false;
}

export function childFor(root: string): DirectoryChild {
  const known = children.get(root);
  if (known?.hasEnded === false) return known;

  const child = new DirectoryChild(root);
  children.set(root, child);
  return child;
}

/** The calls below `root`, which are those of `local` unless it is on a FUSE mount. */
export function isolateFuse(root: string, local: DirectoryIo): DirectoryIo {
  let isOnFuse = Promise.resolve(false);
  let dueMs = -Infinity;

  const choose = async (): Promise<DirectoryIo> => {
    if (performance.now() >= dueMs) {
      dueMs = performance.now() + RECHECK_MS;
      isOnFuse = leadsIntoFuse(root);
    }
    return await isOnFuse ? childFor(root) : local;
  };

  return {
    open: async (path, flags, mode) => (await choose()).open(path, flags, mode),
    opendir: async (path) => (await choose()).opendir(path),
    stat: async (path) => (await choose()).stat(path),
    mkdir: async (path, mode) => (await choose()).mkdir(path, mode),
    rename: async (from, to) => (await choose()).rename(from, to),
    unlink: async (path) => (await choose()).unlink(path),
    watch: async (path) => (await choose()).watch(path),
  };
}
