/**
 * Starts scoutfs-archive@.service for a supervised mount, so that it need not be enabled.
 *
 * Invariants
 *   - a unit that the administrator has enabled or masked is left to systemd
 *   - mounting a rebuilt volume or a loaded dump never makes it the owner of the archive, unless
 *     `setup` has rebuilt it
 */
import { agentReportAt, agentUnitOf, supervisorUnitOf } from '../../admin/units.js';
import { STATE, State, StateFiles, awaitsTakeover, openMountedVolume, unless }
  from '../../archiver.js';
import { mountOn } from '../../env/os/mount_table.js';
import { listMounts } from '../../env/os/rundir.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { asScoutfsError } from '../../observe/errors.js';
import { printable, shellWord } from '../../util/text.js';
import { isUnderSystemd } from '../mounting/supervision.js';

async function start(dir: string): Promise<string | null> {
  const unit = agentUnitOf(dir);
  if (await unitProperty(supervisorUnitOf(dir), 'ActiveState') !== 'active' ||
    /^(enabled|masked)/.test(await unitProperty(unit, 'UnitFileState')) ||
    (await agentReportAt(dir))?.running === true) return null;
  if (mountOn(dir)?.flags.includes('ro') === true) {
    return 'No archive agent was started, because a read-only mount cannot stage.';
  }
  await using volume = await openMountedVolume(dir);
  await using state = await unless(State.open(volume), 'ENOENT');
  if (state === null || !await state.has(STATE.id)) return null;
  await using files = await StateFiles.open(volume);
  if (await awaitsTakeover(volume, files)) {
    return 'No archive agent was started, because the volume was rebuilt, loaded or repaired. '
      + `When its recovery is complete, run: scoutfs archive takeover -p ${shellWord(dir)}`;
  }
  // Otherwise the unit's BindsTo= would mount a volume that has just been unmounted.
  await systemctl('start', '--job-mode=ignore-requirements', unit);
  return `The archive agent of this mount runs as ${unit}.`;
}

/** Never rejects. @returns a line for the administrator; null if there was nothing to do */
export async function startAgentUnit(ident: string): Promise<string | null> {
  const m = isUnderSystemd() ? listMounts().find((each) => each.ident === ident) : undefined;
  return m === undefined ? null : start(m.mountPoint).catch((e: unknown) =>
    `No archive agent was started: ${printable(asScoutfsError(e).message)}`);
}
