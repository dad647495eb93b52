/**
 * The application processes that remain in a shutdown after their units have stopped, such as the
 * jobs of cron. systemd itself would terminate them only after the network has stopped.
 *
 * Open files do not show who needs a volume: a job can use it by path, or through a loop device.
 *
 * Invariant: daemons, agents and their children never count. Source: systemd.kill(5).
 */
import { SHUTDOWN_UNIT } from '../../admin/units.js';
import { areAgents, isAgent, lineageOf } from '../../env/os/archive_agents.js';
import { unitOfProcess } from '../../env/os/cgroup.js';
import { isVolume, mountTable } from '../../env/os/mount_table.js';
import { usersOf } from '../../env/os/mount_users.js';
import { hasTerminal, linkSafe, pidPath, processes, readSafe } from '../../env/os/proc.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { listMounts } from '../../env/os/rundir.js';
import { sendSignal } from '../../env/os/signal.js';
import type { Job } from '../../env/os/systemd.js';
import { unitProperty } from '../../env/os/systemd.js';
import { isQueuedToStop } from './stop_jobs.js';

const INIT_PID = 1;

export const liveMounts = (): MountInfo[] => listMounts().filter(({ alive }) => alive);

/** The processes that have an open file or their working directory on a volume. */
export function volumeUsers(): number[] {
  return liveMounts().flatMap(({ connection }) => (connection === null ? [] : usersOf(connection)))
    .map(({ pid }) => pid);
}

function isContainerWithVolume(pid: number): boolean {
  return linkSafe(pidPath(pid, 'ns/mnt')) !== linkSafe(pidPath(INIT_PID, 'ns/mnt')) &&
    mountTable(pid).some(isVolume);
}

/** The services and scopes that still have applications, and that systemd will not stop. */
export async function abandonedUnits(jobs: readonly Job[]): Promise<Set<string>> {
  const abandoned = new Set<string>();
  // In a container without a cgroup namespace, all processes seem to be in one unit of its host.
  if (unitOfProcess(process.pid) !== SHUTDOWN_UNIT) return abandoned;

  for (const [unit, pids] of Map.groupBy(processes(), unitOfProcess)) {
    if (!/\.(service|scope)$/.test(unit) || isQueuedToStop(jobs, unit)) continue;

    // The scope of a container that outlives its engine stays active.
    const isContainer = unit.endsWith('.scope') && pids.some(isContainerWithVolume);
    const state = await unitProperty(unit, 'ActiveState').catch(() => 'unknown');
    if (isContainer || state === 'inactive' || state === 'failed') abandoned.add(unit);
  }
  return abandoned;
}

/** With an `@`, a storage daemon of the root file system asks to survive the shutdown. */
const isStorageDaemon = (pid: number): boolean => readSafe(pidPath(pid, 'cmdline')).startsWith('@');

/** The processes of these units, and the remaining users of the volumes. */
export function leftovers(units: ReadonlySet<string>): number[] {
  const all = processes();
  const agents = all.filter(isAgent);
  const daemons = liveMounts().map(({ pid }) => pid);
  const isOurs = (pid: number): boolean =>
    areAgents([...agents, pid]) || lineageOf(pid).some((each) => daemons.includes(each));

  const orphans = all.filter((pid) => units.has(unitOfProcess(pid)) && !isStorageDaemon(pid));
  return [...new Set([...orphans, ...volumeUsers()])]
    .filter((pid) => pid !== INIT_PID && !isOurs(pid));
}

/** Sends the signals that systemd sends at the end of a shutdown. */
export function terminate(pid: number): void {
  sendSignal(pid, 'SIGTERM');
  if (hasTerminal(pid)) sendSignal(pid, 'SIGHUP');
  sendSignal(pid, 'SIGCONT');
}
