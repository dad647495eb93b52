/**
 * Finds what keeps a FUSE mount busy: other mount points, and processes that have their working
 * directory or open files in it.
 *
 * It uses mount ids and device numbers in /proc and never accesses the files, because the daemon
 * may be unresponsive. Processes in PID namespaces that we cannot see are not found.
 */
import { join } from 'node:path';
import { printable } from '../../util/text.js';
import type { Connection, MountEntry } from './mount_table.js';
import { deviceOf, isHeld, mountOf, mountTable } from './mount_table.js';
import { linkSafe, namesSafe, pidPath, processes, readSafe } from './proc.js';

/** Further users are only counted. */
const NAMED_MAX = 5;
/** O_ACCMODE: non-zero unless a file is open read-only. */
const ACCESS_MODE = 3;

/** `bash (process 12)`. The name is untrusted, so it is sanitized. */
export function processName(pid: number): string {
  const name = readSafe(pidPath(pid, 'comm')).trim().replace(/[^\x20-\x7e]/g, '?');
  return name === '' ? `process ${pid}` : `${name} (process ${pid})`;
}

/** One mount table for each mount namespace that processes live in. */
class Tables {
  private readonly byNamespace = new Map<string, MountEntry[]>();

  /** @returns the table and whether its namespace is new */
  of(pid: number): { table: MountEntry[]; first: boolean } {
    // Kernel threads share a namespace, but on Linux 7.3 see none of its mounts.
    const isProgram = linkSafe(pidPath(pid, 'exe')) !== '';
    const namespace = isProgram ? linkSafe(pidPath(pid, 'ns/mnt')) : '';
    const known = this.byNamespace.get(namespace);
    if (namespace === '' || known !== undefined) return { table: known ?? [], first: false };
    const table = mountTable(pid);
    this.byNamespace.set(namespace, table);
    return { table, first: true };
  }
}

interface OtherMount {
  text: string;
  /** An unmount here is expected to remove it, as it does the copy of a sandboxed service. */
  isPropagated: boolean;
}

/** The mounts of the connection `minor` apart from that on `dir`, one for each other namespace. */
export function otherMounts(minor: number, dir: string | null): OtherMount[] {
  const tables = new Tables();
  const own = tables.of(process.pid).table;
  const here = own.filter((e) => e.minor === minor && e.dir !== dir)
    .map((e) => ({ text: `mounted on ${e.dir} too`, isPropagated: false }));

  // An unmount propagates to the copies of its parent mount.
  const parentsIn = (table: readonly MountEntry[]): MountEntry[] =>
    table.filter((e) => e.minor === minor).flatMap((e) => table.filter((p) => p.id === e.parent));
  const propagates = (p: MountEntry): boolean =>
    !p.isPrivate && parentsIn(own).some((o) => o.minor === p.minor && o.source === p.source);

  const elsewhere = processes().flatMap((pid) => {
    const { table, first } = tables.of(pid);
    if (!first || !table.some((e) => e.minor === minor)) return [];

    return { text: `mounted in the mount namespace of ${processName(pid)}`,
      isPropagated: parentsIn(table).every(propagates) };
  });
  return [...here, ...elsewhere];
}

/** The table of each mount namespace, ours first. `where` follows a mount point in a message. */
export function mountNamespaces(): { table: MountEntry[]; where: string }[] {
  const tables = new Tables();
  return [process.pid, ...processes()].flatMap((pid) => {
    const { table, first } = tables.of(pid);
    if (!first) return [];

    const where = pid === process.pid ? '' : ` in the mount namespace of ${processName(pid)}`;
    return [{ table, where }];
  });
}

/** Descriptions of the mounts on files and directories of a connection, in any mount namespace. */
export function mountsInside(minor: number): string[] {
  return mountNamespaces().flatMap(({ table, where }) => {
    const own = table.filter((e) => e.minor === minor);
    const inside = table.filter((e) => own.some((m) => m.id === e.parent && m.dir !== e.dir));
    return inside.map((e) => `${printable(e.dir)}${where}`);
  });
}

/** How a process uses the mount, or null. */
function useOf(pid: number, minor: number, table: readonly MountEntry[], writing: boolean):
string | null {
  const dir = pidPath(pid);
  const ids = new Set(table.filter((e) => e.minor === minor).map((e) => String(e.id)));
  const open = namesSafe(join(dir, 'fdinfo')).find((fd) => {
    const info = readSafe(join(dir, 'fdinfo', fd));
    const flags = parseInt(/^flags:\s*([0-7]+)/m.exec(info)?.[1] ?? '0', 8);
    return ids.has(/^mnt_id:\s*(\d+)/m.exec(info)?.[1] ?? '') &&
      (!writing || (flags & ACCESS_MODE) !== 0);
  });
  if (open !== undefined) return `has ${printable(linkSafe(join(dir, 'fd', open)))} open`;
  if (writing) return null;
  const isIn = (path: string): boolean =>
    path.startsWith('/') && mountOf(path, table)?.minor === minor;
  if (isIn(linkSafe(join(dir, 'cwd')))) return 'has its working directory there';
  if (isIn(linkSafe(join(dir, 'root')))) return 'has its root there';
  const device = ` ${deviceOf(minor).map((n) => n.toString(16).padStart(2, '0')).join(':')} `;
  const mapped = readSafe(join(dir, 'maps')).split('\n').find((l) => l.includes(device));
  return mapped === undefined ? null : 'has a file of it mapped';
}

export interface MountUser {
  pid: number;
  text: string;
}

/** Whether a process is this one or the mount(8) or umount(8) that waits for it. */
function isOurs(pid: number): boolean {
  return pid === process.pid || (pid === process.ppid &&
    ['mount', 'umount'].includes(readSafe(pidPath(pid, 'comm')).trim()));
}

/** Processes that use a connection, or write to it, in whatever mount namespace. */
export function usersOf(connection: Connection, writing = false, pids = processes()): MountUser[] {
  const [{ minor }, tables] = [connection, new Tables()];
  const users = pids.filter((pid) => !isOurs(pid)).flatMap((pid) => {
    const { table } = tables.of(pid);
    const use = table.some((e) => e.minor === minor) ? useOf(pid, minor, table, writing) : null;
    return use === null ? [] : [{ pid, text: `${processName(pid)} ${use}` }];
  });
  // The number of a connection that is gone belongs to the next mount, and callers send signals.
  return isHeld(connection) ? users : [];
}

/** A list shortened to fit on a line. */
export function listed(texts: readonly string[]): string {
  const more = texts.length - NAMED_MAX;
  return [...texts.slice(0, NAMED_MAX), ...(more > 0 ? [`${more} more`] : [])].join(', ');
}
