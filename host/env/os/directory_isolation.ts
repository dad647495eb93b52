/**
 * Keeps this process out of a directory target that is on a FUSE mount, such as rclone or sshfs.
 *
 * Once a FUSE daemon has read a request, the kernel waits for the reply even after SIGKILL. A
 * process with such a thread cannot exit, and keeps its descriptors. So a child process makes those
 * calls. Other file systems are spared that copy of the data; a wait for NFS ends with the process.
 *
 * Invariants
 *   - finding out where a directory is sends no request to a FUSE mount
 *   - a command starts no child while that of an earlier one is blocked on the same mount, so
 *     repeated commands leave only one process behind
 */
import * as fs from 'node:fs';
import { isAbsolute, join } from 'node:path';
import { blockedChild } from './blocked_children.js';
import { DirectoryChild } from './directory_child.js';
import type { DirectoryIo } from './directory_io.js';
import type { MountEntry } from './mount_table.js';
import { mountOf, mountTable } from './mount_table.js';

/** A target's storage can be mounted after the agent has started. */
const RECHECK_MS = 2000;
/** The kernel's limit for one path. */
const SYMLINKS_MAX = 40;
const FUSE_TYPE = /^(fuse|fuseblk|virtiofs)(\.|$)/;

/**
 * Resolves the symlinks of an absolute path, up to the first FUSE mount below `/`.
 * @returns null if the path enters none
 */
async function resolveToFuse(path: string, table: readonly MountEntry[]): Promise<string | null> {
  const names = path.split('/');
  let dir = '/';
  let symlinks = 0;

  for (let name; (name = names.shift()) !== undefined && symlinks <= SYMLINKS_MAX;) {
    const next = join(dir, name);
    if (next === dir) continue;

    const resolved = join(next, ...names);
    const mount = mountOf(next, table);
    if (mount?.dir === next && FUSE_TYPE.test(mount.type)) return resolved;

    // The type of an automount is unknown until a lookup has triggered it.
    if (mount?.type === 'autofs' && mountOf(resolved, table) === mount) return resolved;

    const link = await fs.promises.readlink(next).catch(() => null);
    if (link === null) {
      dir = next;
    } else {
      symlinks++;
      names.unshift(...link.split('/'));
      if (isAbsolute(link)) dir = '/';
    }
  }
  return null;
}

let isAgent = false;

/** For an agent: one request that a daemon has lost must not stop all staging from its mount. */
export function ignoreBlockedChildren(): void {
  isAgent = true;
}

/** The child of one directory. It serves every context that this process opens. */
class Isolation {
  private child: DirectoryChild | null = null;
  private fusePath: string | null = null;
  /** The innermost mount of `fusePath`, as last seen. */
  private mountId: number | null = null;
  /** The FUSE connection of that mount. Its number is not reused while a call to it is pending. */
  private connection: number | null = null;
  /** The child of an earlier process that has not been able to exit. */
  private blockedPid: number | null = null;
  private starting: Promise<DirectoryChild> | null = null;
  private lookup = Promise.resolve();
  private dueMs = -Infinity;

  constructor(private readonly root: string) {}

  /** @returns null unless the directory is on a FUSE mount */
  async currentChild(): Promise<DirectoryChild | null> {
    if (performance.now() >= this.dueMs) {
      this.dueMs = performance.now() + RECHECK_MS;
      this.lookup = this.resolve();
    }
    await this.lookup;
    if (this.fusePath === null) return null;

    if (this.child?.hasEnded === false) return this.child;
    return this.starting ??= this.startChild().finally(() => { this.starting = null; });
  }

  private async resolve(): Promise<void> {
    // The table is empty if it cannot be read, as after EMFILE.
    const table = mountTable();
    if (table.length === 0) {
      this.dueMs = -Infinity;
      return;
    }

    this.fusePath = await resolveToFuse(this.root, table);
    if (this.fusePath !== null) this.followMount();
  }

  private async startChild(): Promise<DirectoryChild> {
    const label = [this.root, `connection=${this.connection ?? 'unknown'}`];
    this.blockedPid = isAgent || this.connection === null ? null
      : await blockedChild(label, this.blockedPid);
    if (this.blockedPid !== null) {
      throw new Error(`its mount does not respond to process ${this.blockedPid} of an earlier `
        + "command; repair the storage, or detach it with 'umount -lc MOUNT-POINT'");
    }

    const child = this.child = new DirectoryChild(...label);
    // A hung target makes no new calls, so only a timer can notice the unmount.
    const timer = setInterval(() => {
      if (child.hasEnded) clearInterval(timer);
      else this.followMount();
    }, RECHECK_MS).unref();
    return child;
  }

  /** A lazy unmount ends no call, and the target stays down for as long as one is pending. */
  private followMount(): void {
    const table = mountTable();
    if (table.length === 0) return;

    if (this.mountId !== null && !table.some(({ id }) => id === this.mountId)) {
      this.child?.end('its file system was unmounted');
      this.dueMs = -Infinity;
    }
    if (this.fusePath === null) return;

    const mount = mountOf(this.fusePath, table);
    this.mountId = mount?.id ?? null;
    this.connection = mount !== null && FUSE_TYPE.test(mount.type) ? mount.minor : null;
  }
}

const isolations = new Map<string, Isolation>();

/** The calls below `root`, which are those of `local` unless it is on a FUSE mount. */
export function isolateFuse(root: string, local: DirectoryIo): DirectoryIo {
  const isolation = isolations.getOrInsertComputed(root, () => new Isolation(root));

  const choose = async (): Promise<DirectoryIo> => await isolation.currentChild() ?? local;
  return {
    open: async (path, flags, mode) => (await choose()).open(path, flags, mode),
    opendir: async (path) => (await choose()).opendir(path),
    stat: async (path) => (await choose()).stat(path),
    mkdir: async (path, mode) => (await choose()).mkdir(path, mode),
    rename: async (from, to) => (await choose()).rename(from, to),
    unlink: async (path) => (await choose()).unlink(path),
    watch: async (path) => (await choose()).watch(path),
    isOnNetwork: async (path) => (await choose()).isOnNetwork(path),
    cacheStateOf: async (dir, name) => (await choose()).cacheStateOf(dir, name),
    writeCacheOf: async (dir) => (await choose()).writeCacheOf(dir),
  };
}
