/**
 * Prepares a host for an ordered shutdown (cli/mounting/shutdown.ts): it starts the unit that
 * unmounts the volumes, and moves each daemon out of the login or service that has mounted it.
 *
 * Invariant: no step waits for another unit, because the caller can be part of a mount unit.
 */
import { moveToScope, unitOfProcess } from '../env/os/cgroup.js';
import { linkSafe, pidPath } from '../env/os/proc.js';
import type { MountInfo } from '../env/os/rundir.js';
import { daemonRuns, listMounts } from '../env/os/rundir.js';
import { systemctl, unitProperty, unitsIn } from '../env/os/systemd.js';
import { asScoutfsError } from '../observe/errors.js';
import { SHUTDOWN_UNIT, mountUnitOf } from './units.js';

/** Does nothing if the unit is masked. */
export async function startShutdownUnit(): Promise<void> {
  // During a shutdown, a start would conflict with the unit's stop job.
  const state = await unitProperty(SHUTDOWN_UNIT, 'LoadState,ActiveState');
  if (/^(masked|active|deactivating)$/m.test(state)) return;

  await systemctl('start', '--job-mode=ignore-dependencies', SHUTDOWN_UNIT);
}

/** Makes the shutdown unit hold back the units that fstab orders before the mount. */
async function keepPrerequisites({ mountPoint }: MountInfo): Promise<void> {
  const held = await unitsIn(SHUTDOWN_UNIT, 'After');
  const keepers = (await unitsIn(mountUnitOf(mountPoint), 'After'))
    .filter((unit) => /\.(service|target)$/.test(unit) && !held.includes(unit))
    .filter((unit) => !/^(blockdev@|local-fs-pre\.)/.test(unit))
    .map((unit) => `scoutfs-keep@${unit}.target`);

  if (keepers.length > 0) await systemctl('start', '--job-mode=ignore-dependencies', ...keepers);
}

/** Whether the unit exists for the daemon. A forking service would end if the daemon left it. */
async function isDaemonsUnit(unit: string): Promise<boolean> {
  if (!unit.endsWith('.service')) return unit.endsWith('.mount');

  return await unitProperty(unit, 'Type') === 'forking' &&
    await unitProperty(unit, 'RemainAfterExit') === 'no';
}

/** @returns warnings */
async function detachFromCaller(m: MountInfo): Promise<string[]> {
  const unit = unitOfProcess(m.pid);
  const scope = `scoutfs-${m.ident}.scope`;
  const isOnHost = linkSafe(pidPath(m.pid, 'ns/mnt')) === linkSafe(pidPath(1, 'ns/mnt'));
  if (unit === '' || unit === scope || !isOnHost || await isDaemonsUnit(unit)) return [];

  const isMoved = await moveToScope(m.pid, scope, 'Mount daemon of scoutfs');
  if (isMoved || !daemonRuns(m)) return [];

  return [`${m.mountPoint} will be unmounted when ${unit} stops, because systemd-run cannot `
    + 'create a scope for its daemon: mount it with systemctl instead'];
}

/**
 * Never rejects.
 * @param ident a mount; by default, all mounts of the host
 * @returns warnings
 */
export async function prepareShutdown(ident?: string): Promise<string[]> {
  const mounts = listMounts().filter((m) => m.alive && m.ident === (ident ?? m.ident));
  const warnings: string[] = [];

  try {
    for (const m of mounts) warnings.push(...await detachFromCaller(m));
    if (mounts.length > 0) await startShutdownUnit();
    for (const m of mounts) await keepPrerequisites(m);
  } catch (e) {
    warnings.push(`a shutdown can lose recent changes: ${asScoutfsError(e).message}; run `
      + 'scoutfs install-helpers, systemctl daemon-reload and '
      + 'scoutfs supervise --prepare-shutdown');
  }
  return warnings;
}
