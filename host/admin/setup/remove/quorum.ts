/**
 * Decides whether a member can leave its cluster for `scoutfs setup --remove`.
 *
 * Invariants
 *   - the hosts that stay mounted keep their majority, and their ability to fence each other
 *   - the metadata device also lists crashed mounts, so the last check before the unmount asks them
 */
import { isLocalAddr } from '../../../env/host_addr.js';
import { keepingAlive } from '../../../env/keep_alive.js';
import { listMounts } from '../../../env/os/rundir.js';
import { isMarkedRid } from '../../../net/rid_mark.js';
import type { MountedClient } from '../../../server/mounted_clients.js';
import { votesNeeded } from '../../../server/quorum/quorum_agent.js';
import { hex16, shellWord } from '../../../util/text.js';
import { answeringMounts, fenceRecords, mountedClients } from '../../fencing/records.js';
import { isMountedAt, membersAt } from '../cluster_mount.js';
import { addrsOf, addrsText } from '../members.js';
import type { Setup, Step } from '../plan.js';
import { refuse } from '../plan.js';
import type { Membership } from './volume.js';
import { checkResponsive } from './volume.js';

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

const hasMajority = ({ slots }: Membership, mounts: readonly MountedClient[]): boolean =>
  mounts.filter(({ quorum }) => quorum).length >= votesNeeded(slots.length);

/** @param hasAsked the mounts are known to run, so `--force` is no way out */
function refuseMinority(s: Setup, { slots }: Membership, mounts: readonly MountedClient[],
  hasAsked: boolean): never {
  const cause = `${addrsText(hostsOf(mounts))} would have the volume mounted without a quorum (${
    votesNeeded(slots.length)} of ${slots.length} members), so nothing was changed: mount another `
    + 'member first, or';

  refuse(isMountedAt(s.dir)
    ? `${cause} stop the cluster with "umount ${shellWord(s.dir)}" there and here, without waiting `
      + 'for one to finish; then run this command on each host'
    : `${cause} mount it here again and stop the cluster${
      hasAsked ? '' : '; if those hosts are off, give --force'}`);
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

/** @returns the other mounts that the device lists @throws if they need this member */
async function checkListed(s: Setup, membership: Membership): Promise<MountedClient[]> {
  const others = await otherMounts(s, membership.meta);
  if (others.length === 0) return others;

  const isMounted = isMountedAt(s.dir);
  if (!hasMajority(membership, others) && (isMounted || !s.args.flag('force'))) {
    refuseMinority(s, membership, others, false);
  }
  if (isMounted) await checkFencing(s, membership, others);
  return others;
}

async function checkRunning(s: Setup, membership: Membership): Promise<void> {
  const others = await checkListed(s, membership);
  if (others.length === 0) return;

  const askable = others.map(({ rid }) => rid).filter(isMarkedRid).map(hex16);
  const answering = await keepingAlive(() => answeringMounts(s.io.env, membership.meta, askable));

  // Upstream's module never replies, so only the administrator can tell that its host is off.
  const running = others.filter(({ rid }) =>
    (isMarkedRid(rid) ? answering.includes(hex16(rid)) : !s.args.flag('force')));
  if (hasMajority(membership, running)) return;

  if (running.length > 0) refuseMinority(s, membership, running, true);
  if (isMountedAt(s.dir)) {
    refuse(`the mounts on ${addrsText(hostsOf(others))} do not respond, so nothing was changed: `
      + 'see "scoutfs doctor"');
  }
}

/** Asking the mounts writes to the device, so it is a step. @throws what the plan can tell */
export async function quorumSteps(s: Setup, membership: Membership): Promise<Step[]> {
  const others = await checkListed(s, membership);
  if (others.length === 0 && membership.slots.length === 1) return [];

  return [{ name: 'quorum', text: 'Check that the other mounts keep their quorum', isDone: false,
    run: async () => {
      await checkResponsive(s);
      await checkRunning(s, membership);
    } }];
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
