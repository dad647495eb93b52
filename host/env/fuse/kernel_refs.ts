/**
 * Finds and updates two things that the kernel attaches to our inodes without telling the daemon:
 * mounts on directories, and leases on files. Source: proc_pid_mountinfo(5), proc_locks(5).
 *
 * Invariants
 *   - procfs is read in the thread pool, because it can block. /proc/locks waits for an RCU grace
 *     period.
 *   - only a child process sends requests to the mount. A thread that waits for its own daemon
 *     would keep a killed daemon from exiting.
 *   - paths are latin1 strings, with one character for each byte
 */
import { promises as fsp } from 'node:fs';
import { posix } from 'node:path';
import { fileURLToPath } from 'node:url';
import { errnoError } from '../../observe/errors.js';
import { forEachLimit, mapAhead } from '../../util/async.js';
import { realClock } from '../clock.js';
import type { MountEntry } from '../os/mount_table.js';
import { deviceOf, parseMountTable } from '../os/mount_table.js';
import { procRoot } from '../os/proc.js';
import { runCommand } from '../os/run_command.js';
import { cachedStat } from '../os/syscalls.js';
import { programUrl } from '../paths.js';

export interface Lease {
  ino: number;
  isWrite: boolean;
}

export interface MountPoint {
  path: string;
  /** The inode at which `path` starts, if only a chrooted process sees the mount. */
  base?: number;
}

/** Paths start at the volume's root. */
export interface KernelRefs {
  /** The mount points on the volume in all mount namespaces, as the kernel's dentries name them. */
  mountPoints(): Promise<MountPoint[]>;
  /** Walks to a directory, which moves its dentry there. */
  lookUp(path: string): Promise<void>;
  /** The leases and NFS delegations on the volume. */
  leases(): Promise<Lease[]>;
  /** Starts to break leases, as an open for writing or reading does. */
  breakLeases(opens: readonly Lease[]): Promise<void>;
}

/** What the child process does. */
export type KernelRefsJob = { connection: number } & ({ path: string } | { opens: Lease[] });

/** The procfs directories of each mount namespace's processes. */
type Namespaces = Map<string, string[]>;

/** The mount table of the process with the procfs directory `dir`. */
interface View {
  dir: string;
  table: MountEntry[];
}

/** Other users of the thread pool wait behind these reads. */
const READS_IN_FLIGHT = 8;
/** Limits how long an older process's unshare(2) goes unnoticed. */
const NAMESPACES_MAX_AGE_MS = 1000;
/** The last processes before a listing may not have called unshare(2) yet. */
const YOUNG_PIDS = 16;
const NEW_PIDS_MAX = 200;
const LAST_PID_FIELD = 4;
const LEASE_LINE = /^\d+: (?:LEASE|DELEG) +\w+ +(READ|WRITE) +\S+ (\w+:\w+):(\d+) /gm;

/** @param dir a process in procfs. A kernel thread, or a process that has exited, has no mounts. */
export async function tableOf(dir: string): Promise<MountEntry[]> {
  return parseMountTable(await fsp.readFile(`${dir}/mountinfo`, 'latin1').catch(() => ''));
}

const linkOf = (path: string): Promise<string | null> =>
  fsp.readlink(path, 'latin1').catch(() => null);

/** @param pids by default, all processes */
async function listNamespaces(pids?: readonly string[]): Promise<Namespaces> {
  const root = procRoot();
  pids ??= ['self', ...(await fsp.readdir(root)).filter((name) => /^\d+$/.test(name))];
  const dirs = pids.map((pid) => `${root}/${pid}`);

  const links = new Map<string, string | null>();
  await forEachLimit(dirs, READS_IN_FLIGHT, async (dir) => {
    links.set(dir, await linkOf(`${dir}/ns/mnt`));
  });

  const namespaces = Map.groupBy(dirs, (dir) => links.get(dir) ?? '');
  namespaces.delete('');
  return namespaces;
}

/** A process sees only the mounts below its root, so each root has its own table. */
async function viewsOf(namespace: string, dirs: readonly string[]): Promise<View[]> {
  const views = new Map<string, View>();
  for (const dir of dirs) {
    const root = await linkOf(`${dir}/root`);
    if (root === null || views.has(root)) continue;

    const table = await tableOf(dir);
    if (table.length === 0 || await linkOf(`${dir}/ns/mnt`) !== namespace) continue;

    if (root === '/') return [{ dir, table }];
    views.set(root, { dir, table });
  }
  return [...views.values()];
}

/** The mount tables of each mount namespace that has a process, ours first. */
export async function namespaceTables(namespaces?: Namespaces): Promise<View[]> {
  const views = mapAhead(namespaces ?? await listNamespaces(), READS_IN_FLIGHT,
    ([namespace, dirs]) => viewsOf(namespace, dirs));
  return (await Array.fromAsync(views)).flat();
}

/** `listNamespaces`, but it reuses a recent list, and adds the namespaces of the newest PIDs. */
function cachedNamespaces(): () => Promise<Namespaces> {
  let cached = { namespaces: new Map() as Namespaces, lastPid: 0, expiresMs: 0 };

  return async () => {
    const loadavg = await fsp.readFile(`${procRoot()}/loadavg`, 'latin1').catch(() => '');
    const lastPid = Number(loadavg.split(' ')[LAST_PID_FIELD]);
    const created = lastPid - cached.lastPid;
    const nowMs = realClock.monotonicMs();

    // The count is negative after the PIDs have wrapped around, and NaN without the file.
    const isUsable = nowMs < cached.expiresMs && created >= 0 && created <= NEW_PIDS_MAX;
    if (!isUsable) {
      const namespaces = await listNamespaces();
      cached = { namespaces, lastPid, expiresMs: nowMs + NAMESPACES_MAX_AGE_MS };
      return namespaces;
    }

    const newest = Array.from({ length: created + YOUNG_PIDS }, (_, age) => `${lastPid - age}`);
    const merged = new Map(cached.namespaces);
    for (const [namespace, dirs] of await listNamespaces(newest)) {
      merged.set(namespace, [...merged.get(namespace) ?? [], ...dirs]);
    }
    return merged;
  };
}

/** Runs one scan at a time. Callers share the next one, because a running one may be outdated. */
export function sharedScan<T>(scan: () => Promise<T>): () => Promise<T> {
  let previous: Promise<unknown> = Promise.resolve();
  let next: Promise<T> | null = null;

  return () => {
    next ??= previous.then(() => {
      next = null;
      return scan();
    });
    previous = next.catch(() => undefined);
    return next;
  };
}

async function runJob(job: KernelRefsJob): Promise<void> {
  const program = fileURLToPath(programUrl('env/fuse/kernel_refs_main.js'));
  // The kernel limits a single argument to 128 KiB.
  const words = JSON.stringify(job).match(/.{1,30000}/gs) ?? [];
  const { status, stderr } = await runCommand([process.execPath, program, ...words]);
  if (status !== 0) throw errnoError('EIO', stderr || `${program}: status ${status}`);
}

/** @param root the path of the volume's root in the connection */
export function kernelRefs(connection: number, root: string): KernelRefs {
  const device = deviceOf(connection).map((nr) => nr.toString(16).padStart(2, '0')).join(':');

  function pointsIn(table: readonly MountEntry[]): MountPoint[] {
    const own = new Map(table.filter((e) => e.minor === connection).map((e) => [e.id, e]));
    return table.flatMap(({ parent, dir }) => {
      const on = own.get(parent);
      return on === undefined ? []
        : { path: posix.relative(root, posix.join(on.root, dir.slice(on.dir.length))) };
    });
  }

  /** A chrooted process's table omits the mount that contains its root, but not those on it. */
  async function pointsInChroot({ dir, table }: View): Promise<MountPoint[]> {
    if (table.some((e) => e.dir === '/')) return [];

    const stat = await cachedStat(`${dir}/root`).catch(() => null);
    if (stat?.device !== deviceOf(connection).join(':')) return [];

    return table.filter((e) => e.parent === stat.mountId)
      .map((e) => ({ path: e.dir.slice(1), base: Number(stat.ino) }));
  }

  const namespaces = cachedNamespaces();
  return {
    mountPoints: sharedScan(async () => {
      const points: MountPoint[][] = [];
      for (const view of await namespaceTables(await namespaces())) {
        points.push(pointsIn(view.table), await pointsInChroot(view));
      }
      return points.flat();
    }),
    lookUp: (path) => runJob({ connection, path: posix.join(root, path) }),
    async leases() {
      const setting = `${procRoot()}/sys/fs/leases-enable`;
      if (await fsp.readFile(setting, 'latin1').catch(() => '') === '0\n') return [];

      const text = await fsp.readFile(`${procRoot()}/locks`, 'latin1');
      return [...text.matchAll(LEASE_LINE)].filter(([, , on]) => on === device)
        .map(([, type, , ino]) => ({ ino: Number(ino), isWrite: type === 'WRITE' }));
    },
    breakLeases: (opens) => runJob({ connection, opens: [...opens] }),
  };
}
