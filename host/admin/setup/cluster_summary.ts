/**
 * Decides whether `scoutfs setup` may call a cluster ready.
 *
 * Any member can become the leader, and no host can read another's table of fence devices. The
 * records (fencing/records.ts) show a member that was left out when a host was added or replaced.
 *
 * Invariants
 *   - a cluster is ready only if all members are mounted, and each can fence every host
 *   - a record lists hosts only after the member's daemon has been told to load the tested table
 */
import { STATE, State, openMountedVolume } from '../../archiver.js';
import { isLocalAddr } from '../../env/host_addr.js';
import { ipv4String, parseIpv4 } from '../../env/net.js';
import { mountAt } from '../../env/os/rundir.js';
import type { MemberState } from '../../super/member_states.js';
import { hasFailed } from '../../super/member_states.js';
import { shellWord } from '../../util/text.js';
import type { FenceRecord } from '../fencing/records.js';
import { addrsWithoutSlot, fenceRecords } from '../fencing/records.js';
import { mountUnitOf } from '../units.js';
import { lacksQuorum, membersAt } from './cluster_mount.js';
import type { FencingPlan } from './fencing.js';
import { reloadFencing } from './fencing.js';
import { addrsText, sourceAddrs } from './members.js';
import type { Setup, Step } from './plan.js';
import { waitUntil } from './plan.js';

/** A member that has waited for this host is still mounting, and then tests its fence devices. */
const SETTLE_MS = 45_000;

const addrOf = ({ address }: MemberState): number => parseIpv4(address.replace(/:.*/, ''));
const isAbsent = ({ state }: MemberState): boolean => state === 'absent';
const isUp = (m: MemberState): boolean =>
  !isAbsent(m) && m.state !== 'unreadable' && m.standing !== 'joining' && !hasFailed(m);

/** Gives the members that have just mounted time to write their first records. */
export async function settledRecords(s: Setup, members: readonly number[]):
Promise<Map<number, FenceRecord>> {
  await waitUntil(s, SETTLE_MS, async () => {
    const records = await fenceRecords(s.dir, members);
    return (await membersAt(s.dir))
      .every((m) => isAbsent(m) || hasFailed(m) || records.has(addrOf(m)));
  });

  return fenceRecords(s.dir, members);
}

/** @param isReadable the volume is mounted, and has an archive */
export async function fenceRecordStep(s: Setup, own: number, fencing: FencingPlan,
  isReadable: boolean): Promise<Step> {
  const { off, digest } = fencing;
  const hosts = fencing.failure === null ? fencing.hosts : [];
  const recorded = isReadable ? (await fenceRecords(s.dir, [own])).get(own) : undefined;

  return { name: 'fence_record', text: 'Record in the volume which hosts this member can fence',
    isDone: recorded?.digest === digest && recorded.hosts.join() === hosts.join() &&
      recorded.off.join() === off.join(),
    run: async () => {
      if (!fencing.isWrong) await reloadFencing();

      await using volume = await openMountedVolume(s.dir);
      await using state = await State.open(volume);
      await state.set(STATE.fence.of(ipv4String(own)), { hosts, off, digest });
    } };
}

function absenceText({ dir }: Setup, absent: readonly MemberState[]): string {
  return `waiting for ${addrsText(absent.map(addrOf))}. Run "scoutfs setup --join FILE" there, or `
    + `"scoutfs setup ${shellWord(dir)}" on a host that has joined before`;
}

/** Why this host's mount is still waiting. */
export async function waitingText(s: Setup): Promise<string> {
  const members = await membersAt(s.dir);
  const cause = lacksQuorum(members, mountAt(s.dir)?.quorumSlotNr ?? null)
    ? absenceText(s, members.filter(isAbsent))
    : 'no leader has responded. Check that the firewalls allow TCP and UDP to the ports that '
      + `"scoutfs cluster" lists, and read "journalctl -e -u ${shellWord(mountUnitOf(s.dir))}"`;
  return `${s.dir} is not mounted yet: ${cause}.\n`
    + 'This host mounts it and starts its services by itself once the cluster has a quorum.';
}

/** For a mounted volume. @returns what other hosts lack; null if nothing */
export async function whyNotReady(s: Setup, meta: string): Promise<string | null> {
  await waitUntil(s, SETTLE_MS, async () => {
    const now = await membersAt(s.dir);
    return now.some((m) => isAbsent(m) || m.standing === 'gone') ||
      (now.every(isUp) && (await fenceRecords(s.dir, now.map(addrOf))).size === now.length);
  });

  const states = await membersAt(s.dir);
  if (states.length === 0) return 'its daemon does not list the members. Run "scoutfs doctor"';
  if (states.some(isAbsent)) return absenceText(s, states.filter(isAbsent));
  if (!states.every(isUp)) return absenceText(s, states.filter((m) => !isUp(m)));

  const members = [...new Set(states.map(addrOf))];
  return fencingGap(s.dir, members, await fenceRecords(s.dir, members), await sourceAddrs(members),
    await addrsWithoutSlot(s.io.env, meta));
}

/**
 * For a cluster whose members are all mounted.
 * @param sources the addresses from which this host connects to them
 * @param withoutSlot the addresses of the mounts that have no quorum slot
 * @returns why it could fail to fence a host; null if the records show no reason
 */
export function fencingGap(dir: string, members: readonly number[],
  records: ReadonlyMap<number, FenceRecord>, sources: readonly number[],
  withoutSlot: readonly number[]): string | null {
  const hosts = [...members, ...[...records.values()].flatMap((record) => record.hosts)];
  const command = `"scoutfs setup --fence FILE ${shellWord(dir)}"`;
  if (!hosts.some(isLocalAddr)) {
    return `no member can fence this host. Add its line to the table, and run ${command} on each`;
  }
  const unlisted = sources.filter((addr) => !hosts.includes(addr));
  if (unlisted.length > 0) {
    return `this host connects from ${addrsText(unlisted)}, which no member can fence. Add that `
      + `address to its line in the table, and run ${command} on every member`;
  }

  // Fencing through the device of a machine that is off succeeds while this host still writes. A
  // member has just tested its own device, which overrides tests from a time when it was off.
  const testers = members.some(isLocalAddr) ? members.filter(isLocalAddr) : members;
  const sawOff = testers.filter((member) => records.get(member)?.off.some(isLocalAddr) === true);
  if (sawOff.length > 0) {
    return 'a fence device has reported this host as off. If the host was off during that test, '
      + `run "scoutfs setup ${shellWord(dir)}" on ${addrsText(sawOff)}. Otherwise its line names `
      + `another machine's device: correct the table, and run ${command} on every member`;
  }

  const unfenced = (member: number): number[] =>
    hosts.filter((host) => records.get(member)?.hosts.includes(host) !== true);
  const lacking = members.filter((member) => unfenced(member).length > 0);
  const remedy = `Run ${command} with the same table on every member`;
  if (lacking.length > 0) {
    return `fencing of ${addrsText([...new Set(lacking.flatMap(unfenced))])} is not verified on ${
      addrsText(lacking)}. ${remedy}`;
  }

  const unknown = withoutSlot.filter((addr) => !hosts.includes(addr));
  if (unknown.length > 0) {
    return `the volume is mounted on ${addrsText(unknown)}, which no member can fence. Complete `
      + `the table, and run ${command} on every member`;
  }
  const reportedOff = withoutSlot.filter((addr) =>
    testers.some((member) => records.get(member)?.off.includes(addr) === true));
  if (reportedOff.length > 0) {
    return `a fence device has reported ${addrsText(reportedOff)} as off, although the volume is `
      + `mounted there. Check that the table names the right device, and run ${command} on every `
      + 'member';
  }

  const digests = new Set([...records.values()].map(({ digest }) => digest));
  return digests.size === 1 ? null : `the members' tables name different fence devices. ${remedy}`;
}
