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
import type { MountEntry } from '../os/mount_table.js';
import { deviceOf, parseMountTable } from '../os/mount_table.js';
import { procRoot } from '../os/proc.js';
import { runCommand } from '../os/run_command.js';
import { programUrl } from '../paths.js';

export interface Lease {
  ino: number;
  isWrite: boolean;
}

/** Paths start at the volume's root. */
export interface KernelRefs {
  /** The mount points on the volume in all mount namespaces, as the kernel's dentries name them. */
  mountPoints(): Promise<string[]>;
  /** Walks to a directory, which moves its dentry there. */
  lookUp(path: string): Promise<void>;
  /** The leases and NFS delegations on the volume. */
  leases(): Promise<Lease[]>;
  /** Starts to break leases, as an open for writing or reading does. */
  breakLeases(opens: readonly Lease[]): Promise<void>;
}

/** What the child process does. */
export type KernelRefsJob = { connection: number } & ({ path: string } | { opens: Lease[] });

const LEASE_LINE = /^\d+: (?:LEASE|DELEG) +\w+ +(READ|WRITE) +\S+ (\w+:\w+):(\d+) /gm;

/** @param dir a process in procfs. A kernel thread, or a process that has exited, has no mounts. */
export async function tableOf(dir: string): Promise<MountEntry[]> {
  return parseMountTable(await fsp.readFile(`${dir}/mountinfo`, 'latin1').catch(() => ''));
}

/** The mount table of each mount namespace that has a process, ours first. */
export async function namespaceTables(): Promise<{ dir: string; table: MountEntry[] }[]> {
  const root = procRoot();
  const pids = ['self', ...(await fsp.readdir(root)).filter((name) => /^\d+$/.test(name))];
  const namespaces =
    await Promise.all(pids.map((pid) => fsp.readlink(`${root}/${pid}/ns/mnt`).catch(() => null)));

  const found = new Map<string | null, { dir: string; table: MountEntry[] }>();
  for (const [i, namespace] of namespaces.entries()) {
    if (namespace === null || found.has(namespace)) continue;

    // The table is empty for a kernel thread, and for a process that has exited.
    const dir = `${root}/${pids[i]}`;
    const table = parseMountTable(await fsp.readFile(`${dir}/mountinfo`, 'latin1').catch(() => ''));
    if (table.length > 0) found.set(namespace, { dir, table });
  }
  return [...found.values()];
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

  function pointsIn(table: readonly MountEntry[]): string[] {
    const own = new Map(table.filter((e) => e.minor === connection).map((e) => [e.id, e]));
    return table.flatMap(({ parent, dir }) => {
      const on = own.get(parent);
      return on === undefined ? []
        : posix.relative(root, posix.join(on.root, dir.slice(on.dir.length)));
    });
  }

  return {
    mountPoints: async () => (await namespaceTables()).flatMap(({ table }) => pointsIn(table)),
    lookUp: (path) => runJob({ connection, path: posix.join(root, path) }),
    async leases() {
      const text = await fsp.readFile(`${procRoot()}/locks`, 'latin1');
      return [...text.matchAll(LEASE_LINE)].filter(([, , on]) => on === device)
        .map(([, type, , ino]) => ({ ino: Number(ino), isWrite: type === 'WRITE' }));
    },
    breakLeases: (opens) => runJob({ connection, opens: [...opens] }),
  };
}
