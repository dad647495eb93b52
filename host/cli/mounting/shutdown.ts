/**
 * The stop command of scoutfs-shutdown.service. While it runs, systemd holds back the stop jobs of
 * the agents, all mounts, the network and the devices.
 *
 *   applications -> processes that outlive their unit -> agents -> volumes
 *
 * Invariants
 *   - it does nothing unless the host is shutting down
 *   - every wait has a time limit, and a step that fails does not prevent the next
 *   - this process leaves each access to a volume or a target, which can hang, to a child
 *
 * Decision: docs/decisions/0059-one-unit-orders-the-shutdown.md.
 */
import { agentUnitOf, mountUnitOf, supervisorUnitOf } from '../../admin/units.js';
import type { Clock } from '../../env/clock.js';
import { stopAgents } from '../../env/os/archive_agents.js';
import { isBelow, isHeld, isVolume, mountTable } from '../../env/os/mount_table.js';
import { listed, processName } from '../../env/os/mount_users.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { daemonRuns, killMount } from '../../env/os/rundir.js';
import { sendSignal } from '../../env/os/signal.js';
import { dependentsOf, systemctl } from '../../env/os/systemd.js';
import { asScoutfsError } from '../../observe/errors.js';
import type { CommandIo } from '../command.js';
import { abandonedUnits, leftovers, liveMounts, terminate, volumeUsers } from './leftovers.js';
import { isQueuedToStop, isShutdown, queuedJobs, waitForApplications } from './stop_jobs.js';
import { commitAll } from './unmounting.js';

const POLL_MS = 100;
/** As systemd's default for the stop of a unit. */
const STOP_WAIT_MS = 90_000;
/** As the mount timeout of `setup`. The last members of a cluster wait for all other mounts. */
const UNMOUNT_WAIT_MS = 600_000;
/** The least that a daemon gets after SIGTERM. */
const DETACH_WAIT_MS = 30_000;

/** Bind mounts come first. */
function mountPointsOf({ connection }: MountInfo): string[] {
  if (connection === null || !isHeld(connection)) return [];
  return mountTable().filter((e) => e.minor === connection.minor).map(({ dir }) => dir).reverse();
}

/** Whether a volume has its mount point or an image file on another one. */
function isStackedOn(upper: MountInfo, lower: MountInfo): boolean {
  return [upper.mountPoint, upper.metaDevice, upper.dataDevice]
    .some((path) => path !== lower.mountPoint && isBelow(path, lower.mountPoint));
}

class Shutdown {
  private readonly clock: Clock;
  /** The time limit of the current step. */
  private endMs = 0;
  hasFailed = false;

  constructor(private readonly io: CommandIo) {
    this.clock = io.env.clock;
  }

  async run(): Promise<void> {
    const late = await waitForApplications(this.clock);
    if (late.length > 0) this.fail(`not waiting any longer for ${listed(late)}`);

    // A service that is ordered before some mount, as an NFS server can be, is held back with it.
    await this.step(STOP_WAIT_MS, async () => {
      await this.stopDependents('.service', late);
      await waitForApplications(this.clock, this.endMs - this.clock.monotonicMs());
    });
    await this.step(STOP_WAIT_MS, () => this.terminateLeftovers());
    await this.step(STOP_WAIT_MS, () => stopAgents(this.clock, volumeUsers()));
    await this.step(STOP_WAIT_MS, () => this.stopDependents('.mount', late));

    // In parallel, because the last members of a cluster leave together.
    const mounts = liveMounts();
    await this.step(UNMOUNT_WAIT_MS, () => Promise.all(mounts.map((m) => this.unmount(m, mounts))));
  }

  private fail(message: string): void {
    this.io.err(message);
    this.hasFailed = true;
  }

  private async attempt(work: () => Promise<unknown>): Promise<void> {
    try {
      await work();
    } catch (e) {
      this.fail(asScoutfsError(e).message);
    }
  }

  private step(limitMs: number, work: () => Promise<unknown>): Promise<void> {
    this.endMs = this.clock.monotonicMs() + limitMs;
    return this.attempt(work);
  }

  /** @returns false at the time limit of the step */
  private async until(condition: () => boolean | Promise<boolean>): Promise<boolean> {
    while (!await condition()) {
      if (this.clock.monotonicMs() > this.endMs) return false;
      await this.clock.sleep(POLL_MS);
    }
    return true;
  }

  /** Lets systemd run the queued stop job of a unit now, and waits for it. */
  private async stopUnit(unit: string): Promise<void> {
    const isQueued = async (): Promise<boolean> =>
      isQueuedToStop(await queuedJobs(this.clock), unit);
    if (!await isQueued()) return;

    await systemctl('stop', '--no-block', '--job-mode=ignore-dependencies', '--', unit);
    await this.until(async () => !await isQueued());
  }

  /** Stops a unit after those that require it. */
  private async stopTree(unit: string, visited: Set<string>): Promise<void> {
    // Everything requires a target such as local-fs.target.
    if (visited.has(unit) || unit.endsWith('.target')) return;
    visited.add(unit);

    for (const dependent of await dependentsOf(unit)) await this.stopTree(dependent, visited);
    if (!unit.endsWith('.device')) await this.stopUnit(unit);
  }

  /** Stops the units of one type that require a volume, apart from our own and the `late` ones. */
  private async stopDependents(type: string, late: readonly string[]): Promise<void> {
    const dirs = liveMounts().flatMap(mountPointsOf);
    const own = dirs.flatMap((dir) => [mountUnitOf(dir), agentUnitOf(dir), supervisorUnitOf(dir)]);
    const visited = new Set([...own, ...late]);

    for (const dir of dirs) {
      const units = (await dependentsOf(mountUnitOf(dir))).filter((unit) => unit.endsWith(type));
      for (const unit of units) await this.stopTree(unit, visited);
    }
  }

  /** A command that they start while they exit gets no SIGTERM, because it may save their state. */
  private async terminateLeftovers(): Promise<void> {
    const units = await abandonedUnits(await queuedJobs(this.clock));
    const pids = leftovers(units);
    if (pids.length === 0) return;

    this.io.err(`sending SIGTERM to ${listed(pids.map(processName))}`);
    pids.forEach(terminate);
    if (await this.until(() => leftovers(units).length === 0)) return;

    const remaining = leftovers(units);
    this.io.err(`sending SIGKILL to ${listed(remaining.map(processName))}`);
    for (const pid of remaining) sendSignal(pid, 'SIGKILL');
  }

  private async unmount(m: MountInfo, all: readonly MountInfo[]): Promise<void> {
    const stacked = all.filter((other) => isStackedOn(other, m) && !isStackedOn(m, other));
    await this.until(() => !stacked.some(daemonRuns));

    for (const dir of mountPointsOf(m)) await this.attempt(() => this.stopUnit(mountUnitOf(dir)));

    // Without an unmount helper, the daemon may only be committing.
    if (daemonRuns(m) && (m.connection === null || isHeld(m.connection))) {
      this.io.err(`${m.mountPoint}: systemd has not unmounted it; sending SIGTERM to its daemon`);
      await this.attempt(() => this.flushBeforeDetach(m));
      sendSignal(m.pid, 'SIGTERM');
      this.endMs = Math.max(this.endMs, this.clock.monotonicMs() + DETACH_WAIT_MS);
    }
    if (await this.until(() => !daemonRuns(m))) return;

    // Otherwise the mount unit would wait for it once more.
    this.fail(`${m.mountPoint}: the daemon has not left the cluster, and is killed; for the cause, `
      + 'see its log; the next mount of the volume recovers');
    await killMount(m);
  }

  /** The volume is still in use, possibly by a file system in one of its files. */
  private async flushBeforeDetach(m: MountInfo): Promise<void> {
    const onImages = mountTable().filter((e) =>
      !e.isReadOnly && /^\/dev\/(loop|mapper\/)/.test(e.source) && !isVolume(e));
    await Promise.all(onImages.map(({ dir }) => commitAll(dir, STOP_WAIT_MS, this.clock)));

    const [dir] = mountPointsOf(m);
    if (dir !== undefined) await commitAll(dir, STOP_WAIT_MS, this.clock);
  }
}

/** @returns the exit status */
export async function unmountAtShutdown(io: CommandIo): Promise<number> {
  if (liveMounts().length === 0) return 0;

  if (!isShutdown(await queuedJobs(io.env.clock))) {
    io.err('the host is not shutting down, so the volumes stay mounted');
    return 0;
  }

  const shutdown = new Shutdown(io);
  await shutdown.run();
  return shutdown.hasFailed ? 1 : 0;
}
