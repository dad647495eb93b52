/**
 * Decides whether a member can leave its cluster for `scoutfs setup --remove`.
 *
 * Invariant: the hosts that stay mounted keep their majority, and their ability to fence each
 * other. The metadata device lists them, also for a host that has unmounted the volume.
 */
import type { SlotConfig } from '../../../disk/quorum_slots.js';
import { isLocalAddr } from '../../../env/host_addr.js';
import { listMounts } from '../../../env/os/rundir.js';
import type { MountedClient } from '../../../server/mounted_clients.js';
import { votesNeeded } from '../../../server/quorum/quorum_agent.js';
import { hex16, shellWord } from '../../../util/text.js';
import { fenceRecords, mountedClients } from '../../fencing/records.js';
import { isMountedAt, membersAt } from '../cluster_mount.js';
import { addrsOf, addrsText } from '../members.js';
import type { Setup } from '../plan.js';
import { refuse } from '../plan.js';

export interface Membership {
  meta: string;
  slots: readonly SlotConfig[];
  own: SlotConfig;
}

const hostsOf = (mounts: readonly MountedClient[]): number[] =>
  [...new Set(mounts.map(({ addr }) => addr.addr))].sort((a, b) => a - b);

/** The device also lists this host's mount, and an earlier one that has crashed. */
async function otherMounts({ dir, io }: Setup, meta: string): Promise<MountedClient[]> {
  const local = listMounts().filter((m) => m.alive);

  return (await mountedClients(io.env, meta)).filter(({ rid, addr }) => {
    const mount = local.find((m) => m.rid === rid);
    return mount === undefined ? !isLocalAddr(addr.addr) : mount.mountPoint !== dir;
  });
}

function checkMajority(s: Setup, { slots }: Membership, others: readonly MountedClient[]): void {
  const needed = votesNeeded(slots.length);
  if (others.filter(({ quorum }) => quorum).length >= needed) return;

  const isMounted = isMountedAt(s.dir);
  if (!isMounted && s.args.flag('force')) return;

  const cause = `${addrsText(hostsOf(others))} would have the volume mounted without a quorum (${
    needed} of ${slots.length} members), so nothing was changed: mount another member first, or`;
  refuse(isMounted
    ? `${cause} stop the cluster with "umount ${shellWord(s.dir)}" there and here, without waiting `
      + 'for one to finish; then run this command on each host'
    : `${cause} mount it here again and stop the cluster; if those hosts are off, give --force`);
}

/** Any member that stays can become the leader, which does the fencing. */
async function checkFencing({ dir }: Setup, { slots, own }: Membership,
  others: readonly MountedClient[]): Promise<void> {
  const records = await fenceRecords(dir, addrsOf(slots));
  const hosts = hostsOf(others);
  const canFence = (member: number): boolean =>
    hosts.every((host) => host === member || records.get(member)?.hosts.includes(host) === true);

  // The records name a member by its slot's address, and it can connect from another one.
  const staying = (await membersAt(dir))
    .filter(({ rid }) => others.some((other) => hex16(other.rid) === rid)).map(({ slot }) => slot);
  const lacking = addrsOf(slots.filter(({ nr }) => staying.includes(nr)))
    .filter((member) => !canFence(member));
  if (lacking.length === 0 || !records.has(own.addr) || !canFence(own.addr)) return;

  refuse(`this host can fence the others, but that is not verified on ${addrsText(lacking)}, so `
    + `nothing was changed: run "scoutfs setup ${shellWord(dir)}" there, with --fence FILE if its `
    + 'table is wrong, or unmount the volume on all hosts first');
}

/** @throws unless the other mounts can do without this member */
export async function checkMayLeave(s: Setup, membership: Membership): Promise<void> {
  const others = await otherMounts(s, membership.meta);
  if (others.length === 0) return;

  checkMajority(s, membership, others);
  if (isMountedAt(s.dir)) await checkFencing(s, membership, others);
}

/** Members change only while the whole cluster is stopped, so a removal leaves its slot empty. */
export function retirementNote({ dir }: Setup, { slots, own }: Membership): string {
  const others = addrsOf(slots).filter((addr) => addr !== own.addr);
  const point = shellWord(dir);
  const list = addrsText(others).replaceAll(' ', '');
  // setup refuses two members.
  const members = others.length === 2 ? `${list},NEW-HOST` : list;

  return `${addrsText([own.addr])} still counts as one of the ${slots.length} members, so the `
    + 'cluster survives one failure less. A new host can join with that address. To retire it, '
    + `unmount the volume on all hosts, run "scoutfs setup --members ${members} ${point}" on one${
      others.length === 2 ? ' (or list only that host, which ends failover)' : ''}, and then `
    + `"scoutfs setup ${point}" on the others. Give both --fence FILE if the table changes.`;
}
