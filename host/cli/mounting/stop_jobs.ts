/**
 * Waits for other units from inside a unit that is stopping.
 *
 * Invariant: a job that is ordered after the caller's own is never waited for. Such a job cannot
 * run yet, so the wait ends when no other job runs and the queue has stopped changing.
 */
import { SHUTDOWN_UNIT, agentUnitOf, mountUnitOf, supervisorUnitOf } from '../../admin/units.js';
import type { Clock } from '../../env/clock.js';
import type { Job } from '../../env/os/systemd.js';
import { dependentsOf, listJobs } from '../../env/os/systemd.js';

const POLL_MS = 100;
const QUERY_ATTEMPTS = 10;
/** systemd can reply between the end of one job and the start of the next. */
const QUIET_POLLS = 4;
/** systemd forces the power off 30 minutes into a shutdown, and the unmount can take 10. */
const APPLICATIONS_WAIT_MS = 15 * 60_000;

const isStop = ({ type }: Job): boolean => type === 'stop' || type === 'restart';

/** These call this module themselves, and must not wait for each other. */
const isWaiter = ({ unit }: Job): boolean =>
  unit === SHUTDOWN_UNIT || unit.startsWith('scoutfs-supervisor@');

export const isShutdown = (jobs: readonly Job[]): boolean =>
  jobs.some(({ unit, type }) => unit === 'shutdown.target' && type === 'start');

export const isQueuedToStop = (jobs: readonly Job[], unit: string): boolean =>
  jobs.some((job) => job.unit === unit && isStop(job));

/** systemd is busiest at the start of a shutdown, so a failed query is repeated. */
export async function queuedJobs(clock: Clock): Promise<Job[]> {
  for (let attempt = 1; attempt < QUERY_ATTEMPTS; attempt++) {
    const jobs = await listJobs().catch(() => null);
    if (jobs !== null) return jobs;
    await clock.sleep(attempt * POLL_MS);
  }
  return listJobs();
}

/** @returns the units that are still stopping at the time limit */
async function waitUntilQuiet(clock: Clock, limitMs: number,
  isOver: (jobs: readonly Job[]) => boolean): Promise<string[]> {
  const endMs = clock.monotonicMs() + limitMs;

  for (let quietPolls = 0, previousNr = -1; quietPolls < QUIET_POLLS;) {
    // A failed query does not show that the applications have stopped.
    const jobs = await listJobs().catch(() => null);
    if (jobs !== null && isOver(jobs)) break;

    const stops = jobs?.filter((job) => isStop(job) && !isWaiter(job));
    const running = stops?.filter(({ isRunning }) => isRunning).map(({ unit }) => unit) ?? [];
    if (clock.monotonicMs() > endMs) return running;

    quietPolls = running.length === 0 && stops?.length === previousNr ? quietPolls + 1 : 0;
    previousNr = stops?.length ?? -1;
    await clock.sleep(POLL_MS);
  }
  return [];
}

/**
 * For the shutdown unit. Any service or login may still use a volume, so it waits for all.
 * @returns the units that are still stopping at the time limit
 */
export function waitForApplications(clock: Clock, limitMs = APPLICATIONS_WAIT_MS):
Promise<string[]> {
  return waitUntilQuiet(clock, limitMs, () => false);
}

/**
 * For a supervisor, which stops before the agent. If the mount unit is being stopped, it waits for
 * the units that require the mount, because they may still read released files.
 */
export async function waitForDependents(clock: Clock, dir: string): Promise<void> {
  const mount = mountUnitOf(dir);
  const dependents = (await dependentsOf(mount))
    .filter((unit) => unit !== agentUnitOf(dir) && unit !== supervisorUnitOf(dir));

  // At shutdown, the shutdown unit keeps the agent.
  await waitUntilQuiet(clock, APPLICATIONS_WAIT_MS, (jobs) => isShutdown(jobs) ||
    !isQueuedToStop(jobs, mount) || !dependents.some((unit) => isQueuedToStop(jobs, unit)));
}
