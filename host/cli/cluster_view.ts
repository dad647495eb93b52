/**
 * Cluster state, assembled from the control trees of this host's mounts.
 *
 * Each mount reads the quorum blocks (`debug/members`) and lists its pending waits
 * (`debug/pending`). The leader also lists all mounts (`debug/mounts`). A control tree that does
 * not respond contributes nothing and is reported as unresponsive. A member's liveness comes from
 * the most direct evidence: its process if it is local, its connection if the leader is local,
 * otherwise its last datagram.
 *
 * Formats: cli.md 3.2 (quorum/status); host/observe/pending.ts, host/super/members.ts,
 * host/server/known_mounts.ts.
 */
import type { MountInfo } from '../env/os/rundir.js';
import { hex16 } from '../observe/log.js';
import { parsePending } from '../observe/pending.js';

/** Files read from every control tree. */
export const CLUSTER_FILES = [
  'quorum/*', 'debug/members', 'debug/mounts', 'debug/pending',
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

export interface ClusterMember {
  slot: number;
  address: string;
  /** absent, begun, leader, unreadable; stale_leader: elected before the leader, never stopped */
  state: string;
  term: number;
  /** null for an unused slot */
  rid: string | null;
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

export interface Cluster {
  fsid: string;
  /** null if there is no leader, or none is visible */
  leader: { slot: number; address: string; rid: string; term: number } | null;
  /** null when no mount here could read the quorum blocks */
  members: ClusterMember[] | null;
  /** null unless the leader is on this host: only the leader knows all mounts */
  mounts: ClusterMount[] | null;
  here: HereMount[];
  /** longest wait first */
  waiting: ClusterWait[];
}

/** A mount and the contents of its control files by path; null if the tree did not respond. */
export interface MountReply {
  mount: MountInfo;
  files: ReadonlyMap<string, string> | null;
  /** The daemon's process is stopped. */
  stopped: boolean;
}

type Fields = ReadonlyMap<string, string>;

/** `name value name value` */
export function fieldsOf(line: string): Fields {
  const words = line.split(' ');
  return new Map(words.flatMap((w, i) => i % 2 === 0 ? [[w, words[i + 1] ?? '']] : []));
}

function linesOf(text: string | undefined): Fields[] {
  return (text ?? '').split('\n').filter((l) => l !== '').map(fieldsOf);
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
  const lines = linesOf(source.files?.get('debug/members'));
  const leaderTerm = Math.max(0, ...lines.filter((f) => f.get('state') === 'leader')
    .map((f) => Number(f.get('term'))));
  return lines.map((f) => {
    const slot = Number(f.get('slot'));
    const rid = f.get('rid') ?? '';
    const shown = f.get('state') ?? '';
    const term = Number(f.get('term'));
    const state = shown === 'leader' && term < leaderTerm ? 'stale_leader' : shown;
    const heardSecs = secsSinceDatagram(replies, slot);
    return {
      slot, address: f.get('addr') ?? '', state, term, rid: /^0*$/.test(rid) ? null : rid,
      heardSecs, mountPoint: mountPointOf(replies, rid),
      alive: state === 'absent' ? false : isAlive(replies, mounts, rid, heardSecs),
    };
  });
}

function isAlive(replies: readonly MountReply[], mounts: readonly ClusterMount[] | null,
  rid: string, heardSecs: number | null): boolean | null {
  const own = replies.find((a) => hex16(a.mount.rid) === rid);
  if (own !== undefined) return own.mount.alive && !own.stopped;
  const mount = mounts?.find((m) => m.rid === rid);
  if (mount !== undefined) return mount.state === 'connected';
  if (heardSecs !== null && heardSecs < RECENT_DATAGRAM_SECS) return true;
  return null;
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
  const leader = members?.find((m) => m.state === 'leader');
  return {
    fsid,
    leader: leader === undefined ? null
      : { slot: leader.slot, address: leader.address, rid: leader.rid ?? '', term: leader.term },
    members, mounts, here: replies.map(hereOf),
    waiting: replies.flatMap(waitsOf).sort((a, b) => b.secs - a.secs),
  };
}

/** One cluster per volume, in the order of their fsids. */
export function clustersOf(replies: readonly MountReply[]): Cluster[] {
  const fsids = [...new Set(replies.map((a) => hex16(a.mount.fsid)))].sort();
  return fsids.map((fsid) =>
    clusterOf(fsid, replies.filter((a) => hex16(a.mount.fsid) === fsid)));
}

/** Rows as lines of left-aligned columns. */
function table(rows: readonly (readonly string[])[]): string[] {
  const widths = (rows[0] ?? []).map((_, i) => Math.max(...rows.map((r) => r[i]?.length ?? 0)));
  return rows.map((r) => `  ${r.map((c, i) => c.padEnd(widths[i] ?? 0)).join('  ')}`.trimEnd());
}

/** Shorter waits are normal and are not shown. */
const SHOWN_SECS = 1;

function shown(value: string | number | boolean | null): string {
  if (typeof value === 'boolean') return value ? 'yes' : 'no';
  return value === null ? '-' : String(value);
}

function memberLines(members: readonly ClusterMember[]): string[] {
  return table([['SLOT', 'ADDRESS', 'STATE', 'ALIVE', 'LAST SEEN', 'RID', 'MOUNT POINT'],
    ...members.map((m) => [m.slot, m.address, m.state, m.alive ?? '?',
      m.heardSecs === null ? null : `${m.heardSecs.toFixed(1)}s`, m.rid, m.mountPoint,
    ].map(shown))]);
}

/** The cluster in human-readable form. */
export function clusterLines(c: Cluster): string[] {
  const { leader } = c;
  const head = leader !== null
    ? `led by slot ${leader.slot} at ${leader.address} in term ${leader.term}`
    : c.members === null ? 'leader unknown' : 'no leader';
  const lines = [`volume ${c.fsid}: ${head}`, '', 'Members'];
  if (c.members === null) lines.push('  no local mount could read the quorum blocks');
  else lines.push(...memberLines(c.members));
  lines.push('', 'Mounts');
  if (c.mounts === null) {
    lines.push('  only the leader lists all mounts; on this host:');
    lines.push(...table([['RID', 'SLOT', 'ROLE', 'RESPONDING', 'MOUNT POINT'],
      ...c.here.map((h) => [h.rid, h.slot, h.role, h.answers, h.mountPoint].map(shown))]));
  } else {
    lines.push(...table([['RID', 'ADDRESS', 'MEMBER', 'STATE', 'MOUNT POINT'],
      ...c.mounts.map((m) => [m.rid, m.address, m.member, m.state, m.mountPoint].map(shown))]));
  }
  const waits = c.waiting.filter((w) => w.secs >= SHOWN_SECS || w.kind === 'daemon');
  lines.push('', waits.length === 0 ? 'No pending waits.' : 'Waiting');
  if (waits.length > 0) {
    lines.push(...table([['AGE', 'KIND', 'MOUNT', 'DETAILS'],
      ...waits.map((w) => [w.kind === 'daemon' ? '-' : `${w.secs.toFixed(1)}s`, w.kind,
        w.mountPoint, w.text])]));
  }
  return lines;
}
