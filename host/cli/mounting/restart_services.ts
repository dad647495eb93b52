/**
 * Restarts the archive agent and the supervisor of a mount after its daemon has restarted. Readers
 * of offline data wait in the daemon, so the next agent serves them.
 *
 * Invariant: a unit that is not running is not started.
 */
import { prepareShutdown } from '../../admin/shutdown_guard.js';
import { agentUnitOf, supervisorUnitOf } from '../../admin/units.js';
import { isAgent } from '../../env/os/archive_agents.js';
import { usersOf } from '../../env/os/mount_users.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { asScoutfsError } from '../../observe/errors.js';
import { shellWord } from '../../util/text.js';
import { isUnderSystemd } from './supervision.js';

interface RestartedServices {
  units: string[];
  /** Such as one line for each service that still runs the old program. */
  warnings: string[];
}

/** @returns false if the unit is not running */
async function restartUnit(unit: string): Promise<boolean> {
  if (await unitProperty(unit, 'ActiveState') !== 'active') return false;

  // Only crashes count towards the start limit.
  await systemctl('reset-failed', unit);
  // This mode never displaces the stop job of an unmount.
  await systemctl('try-restart', '--job-mode=fail', unit);
  return true;
}

export async function restartServices(m: MountInfo, dir: string): Promise<RestartedServices> {
  const result: RestartedServices = { units: [], warnings: [] };
  const agents = m.connection === null ? []
    : usersOf(m.connection).map(({ pid }) => pid).filter(isAgent);

  // An upgrade with npm runs no script that does this.
  if (isUnderSystemd()) result.warnings.push(...await prepareShutdown(m.ident));

  for (const unit of isUnderSystemd() ? [agentUnitOf(dir), supervisorUnitOf(dir)] : []) {
    try {
      if (await restartUnit(unit)) result.units.push(unit);
    } catch (e) {
      result.warnings.push(
        `${asScoutfsError(e).message}; run systemctl restart ${shellWord(unit)}`);
    }
  }

  for (const pid of agents.filter(isAgent)) {
    result.warnings.push(`the archive agent (process ${pid}) still runs the old program; stop it `
      + 'and start it again');
  }
  return result;
}
