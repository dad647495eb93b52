/**
 * Mounts the volume of a cluster for `scoutfs setup`, and changes its members.
 *
 * A mount needs a quorum, and the administrator sets up one host at a time. So the command leaves
 * the mount waiting in systemd, and scoutfs-setup@.service runs the remaining steps after it.
 *
 * Invariants
 *   - every wait has a time limit
 *   - the members change only while no host has the volume mounted
 *   - if they cannot be changed, this host mounts the volume again, or reports that it cannot
 */
import { configuredSlots } from '../../disk/quorum_slots.js';
import { identifyAgain } from '../../env/device/udev.js';
import { isDeadVolume } from '../../env/fuse/mount.js';
import { areAgents } from '../../env/os/archive_agents.js';
import { readControl } from '../../env/os/control_access.js';
import { mountOn } from '../../env/os/mount_table.js';
import { listed, mountsInside, otherMounts, usersOf } from '../../env/os/mount_users.js';
import { controlDirOf, daemonRuns, listMounts, mountAt } from '../../env/os/rundir.js';
import { systemctl, unitProperty } from '../../env/os/systemd.js';
import { asScoutfsError } from '../../observe/errors.js';
import { votesNeeded } from '../../server/quorum/quorum_agent.js';
import type { MemberState } from '../../super/member_states.js';
import { memberStates } from '../../super/member_states.js';
import { changeQuorumConfig } from '../../tools/change_quorum_config.js';
import { forChange, withDevice } from '../../tools/with_devices.js';
import { shellWord } from '../../util/text.js';
import { forgetMount } from '../mount_records.js';
import { mountUnitOf, retryUnitOf, setupUnitOf } from '../units.js';
import { checkRoomForMounts } from './cluster_storage.js';
import { isBlockDevice } from './device_names.js';
import { addrsText, slotsFor } from './members.js';
import type { Setup, Step } from './plan.js';
import { refuse, waitUntil } from './plan.js';
import { unitCommand } from './services.js';
import type { VolumePlan } from './volume.js';
import { superOf } from './volume.js';

const MEMBERS_FILE = 'debug/members';
const CONTROL_WAIT_MS = 10_000;
/** Enough for an election, and for fencing an earlier leader. */
const MOUNT_WAIT_MS = 90_000;
const STOP_WAIT_MS = 30_000;

export const isMountedAt = (dir: string): boolean => mountAt(dir)?.connection != null;

/** As the daemon on this directory sees them, also while it waits. Empty if it does not respond. */
export async function membersAt(dir: string): Promise<MemberState[]> {
  const m = mountAt(dir);
  if (m === undefined) return [];
  const files = await readControl(controlDirOf(m.ident), [MEMBERS_FILE], CONTROL_WAIT_MS);
  return memberStates(files?.get(MEMBERS_FILE));
}

/** Whether this host has started, and too few members have for an election. */
export function lacksQuorum(members: readonly MemberState[], ownNr: number | null): boolean {
  const started = members.filter(({ state }) => state !== 'absent');
  const hasStarted = ownNr === null || started.some(({ slot }) => slot === ownNr);
  return members.length > 0 && hasStarted && started.length < votesNeeded(members.length);
}

/** @throws if anything but the archive agent would prevent an unmount */
export function checkNotBusy({ dir }: Setup, action = 'changing the members'): void {
  const connection = mountAt(dir)?.connection;
  if (connection == null) return;

  const users = usersOf(connection);
  const agents = users.map(({ pid }) => pid).filter((pid) => areAgents([pid]));
  const others = otherMounts(connection.minor, dir).filter(({ isPropagated }) => !isPropagated);
  const uses = [
    ...users.filter(({ pid }) => !areAgents([...agents, pid])).map(({ text }) => text),
    ...others.map(({ text }) => `it is ${text}`),
    ...mountsInside(connection.minor).map((place) => `a file system is mounted on ${place}`),
  ];
  if (uses.length === 0) return;
  refuse(`${action} needs an unmount, but ${dir} is in use: ${listed(uses)}; end that `
    + 'use, and run the command again');
}

export async function unmount(s: Setup): Promise<void> {
  const unit = mountUnitOf(s.dir);
  const daemons = listMounts().filter((m) => m.alive && m.mountPoint === s.dir);

  // Stopping the unit of a mounted volume would also stop the services that require it.
  if (mountOn(s.dir) !== null) await s.host.unmount(s.dir);
  else if (s.hasSystemd && await unitProperty(unit, 'LoadState') === 'loaded') {
    await unitCommand('stop', unit);
  }
  if (!s.hasSystemd) return;

  // A daemon that has waited for a quorum outlives the stop of its unit. And until systemd has
  // noticed an unmount, it would ignore a start of the unit.
  await waitUntil(s, STOP_WAIT_MS,
    async () => !daemons.some(daemonRuns) && await unitProperty(unit, 'ActiveState') !== 'active');
}

/** @returns what to add to the error message if the volume stays unmounted */
async function mountAgain(s: Setup, v: VolumePlan): Promise<string> {
  try {
    return isMountedAt(s.dir) || await startMount(s, v) ? '' : `; ${s.dir} is not mounted yet`;
  } catch {
    const unit = shellWord(mountUnitOf(s.dir));
    return `; ${s.dir} is now NOT mounted: see "journalctl -e -u ${unit}", and start that unit`;
  }
}

async function changeMembers(s: Setup, v: VolumePlan, members: readonly number[]): Promise<void> {
  // New images have had no size in the plan.
  await checkRoomForMounts(s, v.meta, members.length);

  const wasStarted = mountAt(s.dir) !== undefined;
  try {
    await unmount(s);
    await withDevice(s.io.env, forChange(v.meta), async (meta) => {
      const sb = await superOf(meta);
      if (sb?.hdr.fsid !== v.fsid) refuse(`${v.meta} has changed since the plan was made`);
      await changeQuorumConfig(meta, slotsFor(members, configuredSlots(sb.qconf.slots), v.slotNr));
    });
  } catch (e) {
    const state = wasStarted ? await mountAgain(s, v) : '';
    const command =
      '"scoutfs change-quorum-config --offline --crashed -Q NR,ADDR,PORT META-DEVICE"';
    refuse(`the members were not changed: ${
      asScoutfsError(e).message.replace('--crashed', command)}${state}`);
  }
}

export function membersStep(s: Setup, v: VolumePlan, members: readonly number[]): Step {
  const outage = members.length === 1 ? '' : `\nThe volume is then UNAVAILABLE until ${
    votesNeeded(members.length)} of these hosts are set up.`;
  return { name: 'members', isDone: false, run: () => changeMembers(s, v, members),
    text: `Unmount ${s.dir}, and change its members to ${addrsText(members)}${outage}` };
}

/** @returns false if the mount is still waiting for other hosts */
export async function startMount(s: Setup, v: VolumePlan): Promise<boolean> {
  const { dir } = s;
  const unit = mountUnitOf(dir);
  const isDead = await isDeadVolume(dir);
  identifyAgain([v.meta, v.data].filter(isBlockDevice));
  await systemctl('daemon-reload');

  // The other hosts may join after the unit's timeout, so this mount is retried like one at boot.
  if (mountOn(dir) === null) forgetMount(dir);
  await systemctl(isDead ? 'restart' : 'start', '--no-block', unit);

  const hasEnded = async (): Promise<boolean> => await unitProperty(unit, 'Job') === '';
  await waitUntil(s, MOUNT_WAIT_MS,
    async () => await hasEnded() || lacksQuorum(await membersAt(dir), v.slotNr));

  if (await hasEnded()) {
    if (isMountedAt(dir) && mountAt(dir)?.fsid === v.fsid) return true;
    if (await unitProperty(unit, 'Result') !== 'timeout') {
      await unitCommand('stop', retryUnitOf(dir));
      refuse(`the mount has failed; the cause is in "journalctl -e -u ${shellWord(unit)}"; after a `
        + '"cluster key mismatch", get a new join file from a member');
    }
  }

  await unitCommand('enable', setupUnitOf(dir));
  await systemctl('start', '--no-block', setupUnitOf(dir));
  return false;
}

/** For a host whose steps are all done. Otherwise each mount would undo a deliberate stop. */
export async function endBackgroundSetup({ dir, hasSystemd }: Setup): Promise<void> {
  const unit = setupUnitOf(dir);
  if (hasSystemd && await unitProperty(unit, 'UnitFileState') === 'enabled') {
    await unitCommand('disable', unit);
  }
}
