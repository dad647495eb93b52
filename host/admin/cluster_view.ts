/**
 * Cluster state, assembled from the control trees of this host's mounts.
 *
 * Each mount reads the quorum blocks (`debug/members`) and lists its pending waits
 * (`debug/pending`). The leader also lists all mounts (`debug/mounts`). A control tree that does
 * not respond contributes nothing and is reported as unresponsive. A member's liveness comes from
 * the most direct evidence: its process if it is local, its connection to the leader, its last
 * datagram, and last the device, which shows a failure once the member has been fenced or replaced
 * as leader.
 *
 * Formats: cli.md 3.2 (quorum/status); host/observe/pending.ts, host/super/members.ts,
 * host/super/membership.ts, host/server/known_mounts.ts.
 */
import { timeText } from '../env/clock.js';
import type { MountInfo } from '../env/os/rundir.js';
import { parsePending } from '../observe/pending.js';
import { votesNeeded } from '../server/quorum/quorum_agent.js';
import type { MemberState } from '../super/member_states.js';
import { hasFailed, linesOf, memberStates } from '../super/member_states.js';
import { hex16, printable, tableLines } from '../util/text.js';

export { fieldsOf } from '../super/member_states.js';

/** Files read from every control tree. */
export const CLUSTER_FILES = [
  'quorum/*', 'debug/members', 'debug/mounts', 'debug/pending', 'debug/events',
] as const;

/** A member that sent a datagram this recently is alive: the minimum heartbeat timeout. */
const RECENT_DATAGRAM_SECS = 2;

export interface HereMount {
  ident: string;
  rid: string;
  mountPoint: string;
  pid: number;
  /** its quorum slot, or null */
  slot: number | null;
  /** the control tree responded */
  answers: boolean;
  /** follower, candidate or leader; null without a slot or a response */
  role: string | null;
  /** the member's term; null likewise */
  term: number | null;
}

export interface ClusterMember extends MemberState {
  /** null if it cannot be determined from this host */
  alive: boolean | null;
  /** seconds since a local member last received a datagram from it; null if none has */
  heardSecs: number | null;
  /** null unless the member is on this host */
  mountPoint: string | null;
}

export interface ClusterMount {
  rid: string;
  address: string;
  member: boolean;
  /** connected, lost, recovering or fencing */
  state: string;
  mountPoint: string | null;
}

export interface ClusterWait {
  /** the waiting mount, or the mount that runs the waiting server */
  ident: string;
  mountPoint: string;
  kind: string;
  secs: number;
  text: string;
}

export interface ClusterEvent {
  /** Unix seconds */
  atSec: number;
  /** joined, elected, left, fenced; removed: has left or was fenced */
  kind: string;
  rid: string;
  slot: number | null;
  address: string;
  text: string;
}

export interface ClusterQuorum {
  slots: number;
  /** members that are mounted and not known to have failed */
  up: number;
  /** members that an election needs */
  needed: number;
}

export interface Cluster {
  fsid: string;
  /** null if there is no leader, or none is visible */
  leader: { slot: number; address: string; rid: string; term: number } | null;
  /** null when no mount here could read the quorum blocks */
  members: ClusterMember[] | null;
  /** null likewise */
  quorum: ClusterQuorum | null;
  /** null unless the leader is on this host: only the leader knows all mounts */
  mounts: ClusterMount[] | null;
  here: HereMount[];
  /** longest wait first */
  waiting: ClusterWait[];
  /** newest first */
  events: ClusterEvent[];
}

/** A mount and the contents of its control files by path; null if the tree did not respond. */
export interface MountReply {
  mount: MountInfo;
  files: ReadonlyMap<string, string> | null;
  /** The daemon's process is stopped. */
  stopped: boolean;
}

function hereOf({ mount, files }: MountReply): HereMount {
  const status = files?.get('quorum/status') ?? '';
  const term = /^term (\d+)$/m.exec(status)?.[1];
  return {
    ident: mount.ident, rid: hex16(mount.rid), mountPoint: mount.mountPoint, pid: mount.pid,
    slot: mount.quorumSlotNr, answers: files !== null,
    role: /^role \d \((\w+)\)$/m.exec(status)?.[1] ?? null,
    term: term === undefined ? null : Number(term),
  };
}

/** Seconds since any local member last received a datagram from a slot. */
function secsSinceDatagram(replies: readonly MountReply[], slot: number): number | null {
  const line = new RegExp(
    `^last_recv from ${slot} term \\d+ type \\d+ secs_since (\\d+\\.\\d+)$`, 'm');
  const secs = replies.flatMap((a) => {
    const found = line.exec(a.files?.get('quorum/status') ?? '')?.[1];
    return found === undefined ? [] : [Number(found)];
  });
  return secs.length === 0 ? null : Math.min(...secs);
}

function mountsOf(replies: readonly MountReply[]): ClusterMount[] | null {
  const leader = replies.find((a) => a.files?.get('quorum/is_leader') === '1');
  if (leader === undefined) return null;
  return linesOf(leader.files?.get('debug/mounts')).map((f) => ({
    rid: f.get('rid') ?? '', address: f.get('addr') ?? '', member: f.get('quorum') === '1',
    state: f.get('state') ?? '', mountPoint: mountPointOf(replies, f.get('rid')),
  }));
}

function mountPointOf(replies: readonly MountReply[], rid: string | undefined): string | null {
  return replies.find((a) => hex16(a.mount.rid) === rid)?.mount.mountPoint ?? null;
}

function membersOf(replies: readonly MountReply[], mounts: readonly ClusterMount[] | null):
ClusterMember[] | null {
  const source = replies.find((a) => (a.files?.get('debug/members') ?? '') !== '');
  if (source === undefined) return null;
  return memberStates(source.files?.get('debug/members')).map((m) => {
    const heardSecs = secsSinceDatagram(replies, m.slot);
    return {
      ...m, heardSecs, mountPoint: mountPointOf(replies, m.rid ?? ''),
      alive: m.state === 'absent' ? false : isAlive(replies, mounts, m, heardSecs),
    };
  });
}

function isAlive(replies: readonly MountReply[], mounts: readonly ClusterMount[] | null,
  m: MemberState, heardSecs: number | null): boolean | null {
  const own = replies.find((a) => hex16(a.mount.rid) === m.rid);
  if (own !== undefined) return own.mount.alive && !own.stopped;
  const mount = mounts?.find(({ rid }) => rid === m.rid);
  if (mount !== undefined) return mount.state === 'connected';
  if (m.link !== null) return m.link === 'up';
  if (heardSecs !== null && heardSecs < RECENT_DATAGRAM_SECS) return true;
  return hasFailed(m) ? false : null;
}

/**
 * Whether the local leader is waiting for the member to reconnect. This applies to all members
 * after an election, and to a member whose host was too busy to respond. It ends after 5 s.
 */
export function mayReconnect(c: Pick<Cluster, 'mounts' | 'here'>, m: ClusterMember): boolean {
  const state = c.mounts?.find(({ rid }) => rid === m.rid)?.state;
  return (state === 'lost' || state === 'recovering') && !hasFailed(m) &&
    !c.here.some(({ rid }) => rid === m.rid);
}

/** Whether a member cannot vote, as far as this host knows. */
export function isMissing(c: Pick<Cluster, 'mounts' | 'here'>, m: ClusterMember): boolean {
  return m.state === 'unreadable' || (m.alive === false && !mayReconnect(c, m));
}

function quorumOf(c: Pick<Cluster, 'mounts' | 'here'>, members: readonly ClusterMember[]):
ClusterQuorum {
  const slots = members.length;
  return { slots, up: members.filter((m) => !isMissing(c, m)).length, needed: votesNeeded(slots) };
}

/** Claims no more than this host knows. Empty if the quorum blocks could not be read. */
export function quorumText({ quorum, members }: Pick<Cluster, 'quorum' | 'members'>): string {
  if (quorum === null) return '';
  const { slots, up, needed } = quorum;
  const spare = up - needed;
  const outlook = spare < 0 ? 'no leader can be elected'
    : spare === 0 ? 'one more failure blocks the cluster'
      : `quorum survives ${spare === 1 ? 'one failure' : `${spare} failures`}`;
  const unknown = (members ?? []).filter((m) => m.alive === null && m.state !== 'unreadable');
  return `${up} of ${slots} members are up${
    slots > 2 ? ` and ${needed} are needed: ${outlook}` : ''}${unknown.length === 0 ? ''
    : ` (this host cannot verify slot ${unknown.map((m) => m.slot).join(', ')})`}`;
}

const EVENT_TEXTS: Readonly<Record<string, string>> = {
  joined: 'joined', left: 'left', fenced: 'was fenced', removed: 'left or was fenced',
};

/** Each event once, although every local mount records it. */
function eventsOf(replies: readonly MountReply[]): ClusterEvent[] {
  const events = new Map<string, ClusterEvent>();
  for (const f of replies.flatMap((a) => linesOf(a.files?.get('debug/events')))) {
    const [kind = '', rid = '', address = '', nr = '-', term = ''] =
      ['event', 'rid', 'addr', 'slot', 'term'].map((name) => f.get(name));
    const key = `${rid} ${term} ${['left', 'fenced', 'removed'].includes(kind) ? 'end' : kind}`;
    const known = events.get(key)?.kind;
    // The leader knows more than the others, and a recorded unmount outranks everything.
    if (known !== undefined && known !== 'removed' && kind !== 'left') continue;
    const slot = nr === '-' ? null : Number(nr);
    const what = kind === 'elected' ? `was elected leader in term ${term}` : EVENT_TEXTS[kind];
    const atSec = Number(f.get('at'));
    // A quorum block can hold any time.
    if (what === undefined || !(atSec >= 0 && atSec < 2 ** 37)) continue;
    events.set(key, { atSec, kind, rid, slot, address,
      text: `${slot === null ? `mount ${rid}` : `slot ${slot}`} at ${address} ${what}` });
  }
  return [...events.values()].reverse().sort((a, b) => b.atSec - a.atSec);
}

function waitsOf(a: MountReply): ClusterWait[] {
  const { ident, mountPoint, pid } = a.mount;
  if (a.files === null) {
    const state = a.stopped ? 'is stopped' : 'is not responding';
    return [{ ident, mountPoint, kind: 'daemon', secs: 0, text: `process ${pid} ${state}` }];
  }
  return parsePending(a.files.get('debug/pending') ?? '')
    .map((p) => ({ ident, mountPoint, ...p }));
}

/** Combines the control files of one volume's mounts. */
function clusterOf(fsid: string, replies: readonly MountReply[]): Cluster {
  const mounts = mountsOf(replies);
  const members = membersOf(replies, mounts);
  const here = replies.map(hereOf);
  const leader = members?.find((m) => m.state === 'leader');
  return {
    fsid,
    leader: leader === undefined ? null
      : { slot: leader.slot, address: leader.address, rid: leader.rid ?? '', term: leader.term },
    members, quorum: members === null ? null : quorumOf({ mounts, here }, members), mounts, here,
    events: eventsOf(replies),
    waiting: replies.flatMap(waitsOf).sort((a, b) => b.secs - a.secs),
  };
}

/** One cluster per volume, in the order of their fsids. */
export function clustersOf(replies: readonly MountReply[]): Cluster[] {
  const fsids = [...new Set(replies.map((a) => hex16(a.mount.fsid)))].sort();
  return fsids.map((fsid) =>
    clusterOf(fsid, replies.filter((a) => hex16(a.mount.fsid) === fsid)));
}

function table(rows: readonly (readonly string[])[]): string[] {
  return tableLines(rows).map((line) => `  ${line}`);
}

/** Shorter waits are normal and are not shown. */
const SHOWN_SECS = 1;

const EVENTS_SHOWN = 10;

function shown(value: string | number | boolean | null): string {
  if (typeof value === 'boolean') return value ? 'yes' : 'no';
  return value === null ? '-' : String(value);
}

/** A follower sends datagrams only during elections, so their age says nothing if it is up. */
function lastSeen({ heardSecs, state, link }: ClusterMember): string | null {
  return heardSecs === null || (state !== 'leader' && link === 'up') ? null
    : `${heardSecs.toFixed(1)}s`;
}

function memberLines(members: readonly ClusterMember[]): string[] {
  return table([['SLOT', 'ADDRESS', 'STATE', 'ALIVE', 'LAST SEEN', 'RID', 'MOUNT POINT'],
    ...members.map((m) => [m.slot, m.address, m.standing === 'gone' ? 'gone' : m.state,
      m.alive ?? '?', lastSeen(m), m.rid, m.mountPoint,
    ].map(shown))]);
}

/** The cluster in human-readable form, with control characters replaced. */
export function clusterLines(c: Cluster): string[] {
  const { leader } = c;
  const head = leader !== null
    ? `led by slot ${leader.slot} at ${leader.address} in term ${leader.term}${
      c.members?.find((m) => m.slot === leader.slot)?.alive === false ? ' (unreachable)' : ''}`
    : c.members === null ? 'leader unknown' : 'no leader';
  const lines = [`volume ${c.fsid}: ${head}`, '', 'Members'];
  if (c.members === null) lines.push('  no local mount could read the quorum blocks');
  else lines.push(...memberLines(c.members));
  if (c.quorum !== null && c.quorum.slots > 2) lines.push(`  ${quorumText(c)}`);
  lines.push('', 'Mounts');
  if (c.mounts === null) {
    lines.push('  only the leader lists all mounts; on this host:');
    lines.push(...table([['RID', 'SLOT', 'ROLE', 'RESPONDING', 'MOUNT POINT'],
      ...c.here.map((h) => [h.rid, h.slot, h.role, h.answers, h.mountPoint].map(shown))]));
  } else {
    lines.push(...table([['RID', 'ADDRESS', 'MEMBER', 'STATE', 'MOUNT POINT'],
      ...c.mounts.map((m) => [m.rid, m.address, m.member, m.state, m.mountPoint].map(shown))]));
  }
  if (c.events.length > 0) {
    lines.push('', 'Recent events (UTC)', ...table(c.events.slice(0, EVENTS_SHOWN).map((e) =>
      [timeText({ sec: e.atSec, nsec: 0 }), e.text])));
  }
  const waits = c.waiting.filter((w) => w.secs >= SHOWN_SECS || w.kind === 'daemon');
  lines.push('', waits.length === 0 ? 'No pending waits.' : 'Waiting');
  if (waits.length > 0) {
    lines.push(...table([['AGE', 'KIND', 'MOUNT', 'DETAILS'],
      ...waits.map((w) => [w.kind === 'daemon' ? '-' : `${w.secs.toFixed(1)}s`, w.kind,
        w.mountPoint, w.text])]));
  }
  return lines.map(printable);
}
