/**
 * The kernel's mount table, the only authoritative source of where things are mounted.
 *
 * A path given at mount time can go stale: mounts are moved, bound elsewhere, covered by others or
 * copied into other mount namespaces, and parent directories are renamed. The stable identifier is
 * the connection number: the minor of `0:<minor>` in mountinfo, or for `fuseblk` the kernel's
 * number of the loop device. It may later be reused by another file system, so it is paired with
 * the inode number of its sysfs entry, which is new for each.
 *
 * Nothing here accesses a mounted file system, because its daemon may be the one that hangs.
 * Source: proc(5), mount_namespaces(7).
 */
import * as fs from 'node:fs';
import { pidPath, readSafe } from './proc.js';

export interface MountEntry {
  id: number;
  parent: number;
  /** the connection number; -1 on a block device, except for `fuseblk` */
  minor: number;
  dir: string;
  /** the mounted subtree of the file system; `/` unless it is a bind mount */
  root: string;
  type: string;
  source: string;
  /** per-mount options, such as `noatime` */
  flags: readonly string[];
  /** the file system's options, still with their octal escapes */
  superOptions: string;
  /** of the file system, whatever the flags of this mount */
  isReadOnly: boolean;
  /** it receives no mount or unmount events from other mounts */
  isPrivate: boolean;
}

/** A FUSE connection, distinguishable from later ones with the same number. */
export interface Connection {
  /** the connection number; the name below /sys/fs/fuse/connections */
  minor: number;
  /** inode of its entry in sysfs; 0 when there is no sysfs */
  mark: number;
}

/** The kernel's device numbers have this many minors per major. */
const MINORS = 2 ** 20;

/** The major and minor of a connection's st_dev. */
export function deviceOf(connection: number): [major: number, minor: number] {
  return [Math.floor(connection / MINORS), connection % MINORS];
}

/** Splits the `st_dev` or `st_rdev` of stat(2). */
export function splitDev(dev: bigint): [major: number, minor: number] {
  return [Number((dev >> 8n) & 0xfffn), Number((dev & 0xffn) | ((dev >> 12n) & 0xfff00n))];
}

/** The sysfs directory of a connection's writeback and readahead settings. */
export function bdiDirOf(connection: number): string {
  return `/sys/class/bdi/${deviceOf(connection).join(':')}${connection < MINORS ? '' : '-fuseblk'}`;
}

/** Whether an entry is a mounted volume. The mount option `nosyncfs` selects `fuse`. */
export function isVolume(e: MountEntry | null): e is MountEntry & { type: `fuse${string}` } {
  return e?.type === 'fuse.scoutfs' || e?.type === 'fuseblk.scoutfs';
}

/** As `isVolume`, but a mount of upstream's kernel module counts too. */
export function isScoutfs(e: MountEntry | null): e is MountEntry {
  return e?.type === 'scoutfs' || isVolume(e);
}

/** Undoes the octal escapes of mountinfo. */
export function unescapePath(s: string): string {
  // Only ASCII is escaped; all other bytes are left as they are.
  return s.replace(/\\([0-7]{3})/g, (_m, oct: string) => String.fromCharCode(parseInt(oct, 8)));
}

/** Reads the text of a mountinfo. Pseudo file systems have minors like all others. */
export function parseMountTable(text: string): MountEntry[] {
  return text.split('\n').flatMap((line) => {
    const [front, back] = line.split(' - ');
    const [id, parent, dev, root, dir, flags = ''] = front?.split(' ') ?? [];
    const [type, source, options = ''] = back?.split(' ') ?? [];
    if (dev === undefined || root === undefined || dir === undefined || type === undefined) {
      return [];
    }
    const [major = 0, minor = -1] = dev.split(':').map(Number);
    const isNumbered = major === 0 || type.startsWith('fuseblk');
    return [{
      id: Number(id), parent: Number(parent), minor: isNumbered ? major * MINORS + minor : -1,
      root: unescapePath(root), dir: unescapePath(dir), type,
      source: unescapePath(source ?? ''), flags: flags.split(','), superOptions: options,
      isReadOnly: options.startsWith('ro'), isPrivate: !/ (shared|master):/.test(front ?? ''),
    }];
  });
}

/** The table as a process sees it; empty when the process is gone. */
export function mountTable(pid: number | 'self' = 'self'): MountEntry[] {
  return parseMountTable(
    readSafe(pid === 'self' ? '/proc/self/mountinfo' : pidPath(pid, 'mountinfo')));
}

/** Whether the file system `major:minor` is read-only; null if it is not in the table. */
export function isMountedReadOnly(device: string): boolean | null {
  return mountTable().find((e) => deviceOf(e.minor).join(':') === device)?.isReadOnly ?? null;
}

export function isBelow(path: string, dir: string): boolean {
  return path === dir || dir === '/' || path.startsWith(`${dir}/`);
}

/** The mount on `on` that contains `path`; the one closest to the root if there are several. */
function nextMount(path: string, table: readonly MountEntry[], on: (e: MountEntry) => boolean):
MountEntry | null {
  return table.filter((e) => on(e) && isBelow(path, e.dir))
    .reduce<MountEntry | null>((a, e) => a === null || e.dir.length < a.dir.length ? e : a, null);
}

/** The mount that a real path leads into: the topmost one wherever mounts are stacked. */
export function mountOf(path: string, table: readonly MountEntry[]): MountEntry | null {
  const ids = new Set(table.map((e) => e.id));
  let found = nextMount(path, table, (e) => !ids.has(e.parent) || e.parent === e.id);
  for (let at = found; at !== null;) {
    found = at;
    const { id } = at;
    at = nextMount(path, table, (e) => e.parent === id && e.id !== id);
  }
  return found;
}

/** The mount whose mount point is this real path, the topmost one; null when there is none. */
export function mountOn(dir: string, table: readonly MountEntry[] = mountTable()):
MountEntry | null {
  const m = mountOf(dir, table);
  return m?.dir === dir ? m : null;
}

/** The entry of a connection in sysfs, which exists as long as its file system does. */
function markOf(minor: number): number {
  return fs.statSync(bdiDirOf(minor), { throwIfNoEntry: false })?.ino ?? 0;
}

/** The connection that has this number now. */
export function connectionOf(minor: number): Connection {
  return { minor, mark: markOf(minor) };
}

/**
 * Whether the kernel still has the file system of a connection, mounted somewhere or only held by
 * open files. If not, the daemon has been notified to exit.
 */
export function isHeld(c: Connection, table: readonly MountEntry[] = mountTable()): boolean {
  if (c.mark !== 0) return markOf(c.minor) === c.mark;
  return table.some((e) => e.minor === c.minor && e.type.startsWith('fuse'));
}
