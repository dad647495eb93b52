/**
 * Cluster checks from this host's point of view: quorum configuration, unreachable members, packet
 * loss, unresponsive daemons and long waits.
 *
 * The checks send nothing. A blocked port or an MTU mismatch shows in the members' last received
 * datagrams and in the kernel's TCP connection table.
 */
import { slotAdvice } from '../../disk/advice.js';
import { endpointString, ipv4String } from '../../env/net.js';
import type { Endpoint } from '../../env/net.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import type { Cluster, ClusterMember, ClusterWait } from '../cluster_view.js';
import { isMissing, mayReconnect, quorumText } from '../cluster_view.js';
import { addrsText } from '../setup/members.js';
import { FENCING_CHECK } from './fence_checks.js';
import type { Check, Facts, Finding, VolumeFacts } from './finding.js';
import { asCause, hostOf, note, problem, warning } from './finding.js';
import { missingLineAdvice, unlistedHosts } from './host_checks.js';
import { pidPath } from '../../env/os/proc.js';
import { RESCAN_ADVICE } from '../../disk/short_device.js';
import { SYNC_LOG_ADVICE } from '../../disk/sync_log/read.js';

/** Heartbeats come ten times a second. */
const NO_HEARTBEAT_SEC = 5;
/** The same threshold as for long waits in the log. */
const WAIT_SEC = 10;
/** Longer than a recall from tape usually takes. */
const RECALL_SEC = 600;
/** After this many retransmissions the kernel has been waiting for several seconds. */
const RESENT_MIN = 4;
const CHANGE_SLOTS = 'unmount everywhere, then run ' +
  'scoutfs change-quorum-config --offline -Q NR,ADDR,PORT META-DEVICE, with one -Q for each slot';
const LOOPBACK = 127;
const EPHEMERAL_PORTS = '/proc/sys/net/ipv4/ip_local_port_range';

function slotsOf(v: VolumeFacts): { nr: number; at: Endpoint }[] {
  return v.sb === null ? [] : presentSlots(v.sb.qconf);
}

const quorum: Check = {
  name: 'quorum',
  okText: (f) => f.volumes.some((v) => v.sb !== null) ? 'the slot configuration is valid' : '',
  find: (f) => f.volumes.flatMap((v) => {
    const slots = slotsOf(v);
    const found: Finding[] = [];
    const advice = slotAdvice(slots.length);
    if (advice !== null) {
      found.push(warning('two_slots', v.meta.path, advice,
        CHANGE_SLOTS));
    }
    const local = slots.filter((s) => s.at.addr >>> 24 === LOOPBACK);
    if (local.length > 0 && local.length < slots.length) {
      found.push(problem('loopback', v.meta.path,
        `quorum slot ${local[0]?.nr} has the loopback address ${
        ipv4String(local[0]?.at.addr ?? 0)}, which other hosts cannot reach`,
        `${CHANGE_SLOTS} and addresses that all members can reach`));
    }
    const [first = 0, last = 0] = f.system.read(EPHEMERAL_PORTS).split(/\s+/).map(Number);
    const taken = slots.filter((s) => s.at.port >= first && s.at.port <= last &&
      (v.mounts.length === 0 || v.mounts.some((m) => m.mount.quorumSlotNr === s.nr)));
    if (taken.length > 0) {
      found.push(note('ephemeral_port', v.meta.path,
        `${taken.map((s) => endpointString(s.at)).join(', ')}: the `  +
        'port is in the ephemeral range; an outgoing connection may take it and block a mount',
        `sysctl -w net.ipv4.ip_local_reserved_ports=${
        [...new Set(taken.map((s) => s.at.port))].join(',')}`));
    }
    return found;
  }),
};

const partyOf = (m: ClusterMember): string => m.mountPoint ?? hostOf(m.address);

function unreachable(c: Cluster, m: ClusterMember): Finding[] {
  const place = `slot ${m.slot} at ${m.address}`;
  const port = m.address.split(':')[1] ?? '';
  const isHere = c.here.some((h) => h.rid === m.rid);
  if (isHere || m.state === 'absent') return [];
  if (m.state === 'unreadable') {
    return [problem('unreadable', place, 'its quorum block is corrupt or unreadable',
      'mount its member, which rewrites the block')];
  }
  if (m.state === 'leader' && m.heardSecs !== null && m.heardSecs >= NO_HEARTBEAT_SEC) {
    return [problem('no_heartbeat', place,
      `no heartbeat from the leader for ${Math.floor(m.heardSecs)} s`,
      `check that its host is up and that firewalls allow UDP and TCP port ${port} in both ` +
      'directions')];
  }
  if (m.alive === false && m.standing === 'gone') {
    return [warning('down', place,
      'this member is down: it was fenced, or has never reached the leader',
      'repair its host and mount it again')];
  }
  if (m.alive === false && mayReconnect(c, m)) {
    return [note('reconnecting', place, 'the leader is waiting for this member to reconnect',
      'check again in 5 s')];
  }
  return m.alive !== false ? [] : [problem('unreachable', place,
    'this member is unreachable, and not fenced yet',
    `check that its host is up and can reach port ${port} on the others, or it will be fenced`)];
}

/** A mount without a slot receives no heartbeats; it only knows whether it is connected. */
function disconnected(c: Cluster): Finding[] {
  const wait = c.waiting.find((w) => w.kind === 'server' && w.secs >= NO_HEARTBEAT_SEC);
  return wait === undefined ? [] : [problem('no_leader', wait.mountPoint,
    `no connection to a leader for ${Math.floor(wait.secs)} s`,
    'run scoutfs cluster on the hosts of the quorum members')];
}

/** The slot is up again, but operations still wait for its previous mount. */
function unfenced({ slot, address, unfenced: rid }: ClusterMember): Finding[] {
  return rid === null ? [] : [warning('unfenced', `slot ${slot} at ${address}`,
    `its previous mount ${rid} has failed and is not fenced yet; its locks stay held`,
    'if this persists, run scoutfs doctor on the leader\'s host')];
}

function withoutSpare(c: Cluster): Finding[] {
  const { quorum: q } = c;
  if (q === null || q.slots <= 2 || q.up > q.needed) return [];
  const missing = (c.members ?? []).filter((m) => isMissing(c, m));
  const slots = missing.map((m) => `slot ${m.slot} at ${hostOf(m.address)}`).join(', ');
  const advice = `mount ${slots} again, or repair the network to it`;

  const finding = q.up < q.needed ? problem('no_quorum', `volume ${c.fsid}`, quorumText(c), advice)
    : warning('no_spare', `volume ${c.fsid}`, quorumText(c), advice);
  return [{ ...finding, parties: missing.map(partyOf) }];
}

/** A slow device is no fault yet, but the report must not look complete. */
function unread(c: Cluster): Finding[] {
  return c.members !== null || !c.here.some((h) => h.answers) ? []
    : [note('unchecked', `volume ${c.fsid}`,
      'the members were not checked: reading the quorum blocks timed out', 'run doctor again')];
}

const members: Check = {
  name: 'members',
  okText: ({ clusters }) => [...new Set(clusters.map(quorumText))].filter(Boolean).join('; '),
  find: ({ clusters }) => clusters.flatMap((c) => [
    ...(c.members ?? []).flatMap((m) => [...unreachable(c, m), ...unfenced(m)]
      .map((finding) => ({ ...finding, parties: [hostOf(m.address)] }))),
    ...disconnected(c), ...withoutSpare(c), ...unread(c),
  ].map((finding) => ({ ...finding, mount_points: c.here.map((h) => h.mountPoint) }))),
};

interface Connection {
  local: string;
  remote: string;
  unsent: number;
  resent: number;
}

/** Rows of /proc/net/tcp; addresses are in host byte order. */
function parseConnections(text: string): Connection[] {
  const place = (hex = ''): string => {
    const [addr = '', port = ''] = hex.split(':');
    const bytes = addr.match(/../g) ?? [];
    return `${bytes.reverse().map((b) => parseInt(b, 16)).join('.')}:${parseInt(port, 16)}`;
  };
  return text.split('\n').slice(1).filter((l) => l.trim() !== '').map((l) => {
    const [, local, remote, , queues = '', , resent = '0'] = l.trim().split(/\s+/);
    return { local: place(local), remote: place(remote),
      unsent: parseInt(queues.split(':')[0] ?? '0', 16), resent: parseInt(resent, 16) };
  });
}

const packets: Check = {
  name: 'packets',
  okText: (f) => f.mounts.length > 0 ? 'no connection is stuck retransmitting' : '',
  find(f) {
    const ports = new Set(f.volumes.flatMap((v) => slotsOf(v).map((s) => endpointString(s.at))));
    const [pid] = f.mounts.map((m) => m.mount.pid);
    return parseConnections(f.system.read(pidPath(pid ?? 'self', 'net/tcp')))
      .filter((c) => c.resent >= RESENT_MIN && c.unsent > 0 &&
        (ports.has(c.remote) || ports.has(c.local)))
      .map((c) => ({ ...warning('retransmissions', c.remote,
        `${c.unsent} bytes are unacknowledged after ${c.resent} ` +
        'retransmissions: the host is down, or large packets are dropped (MTU mismatch)',
        `ping -M do -s 1472 ${hostOf(c.remote)}; all interfaces and switches of the ` +
        'cluster need the same MTU'), parties: [hostOf(c.remote)] }));
  },
};

function unresponsive(f: Facts): Finding[] {
  return [
    ...f.dead.map((dir) => problem('dead', dir,
      'its daemon has died: processes get "Transport endpoint is not connected"',
      'mount it again; see its log for the cause')),
    ...f.mounts.flatMap(({ mount: m, files, stopped }) => stopped
      ? [problem('stopped', m.mountPoint,
        `its daemon (process ${m.pid}) is stopped: mounts that need its locks are blocked`,
        `kill -CONT ${m.pid}`)]
      : files !== null ? [] : [problem('hung', m.mountPoint,
        `its daemon (process ${m.pid}) is not responding`, 
        'see its log; if this persists, run scoutfs umount -f MOUNT and mount again')]),
  ];
}

const daemons: Check = {
  name: 'daemons',
  okText: (f) => f.mounts.length > 0 ? 'all are responding' : '',
  find: (f) => [
    ...unresponsive(f).map((finding) => ({ ...asCause(finding), parties: [finding.subject] })),
    ...f.mounts.flatMap(({ mount: m }) => {
      const program = f.system.read(pidPath(m.pid, 'cmdline')).split('\0')[1] ?? '';
      return program === '' || f.system.exists(program) ? []
        : [warning('program_gone', m.mountPoint,
          `its program ${program} no longer exists: the daemon cannot start new threads`,
          'run scoutfs restart MOUNT soon')];
    }),
  ],
};

/** What to do about a wait, by its kind. */
const WAIT_ADVICE: Readonly<Record<string, string>> = {
  server: 'run scoutfs cluster to see why there is no leader',
  request: 'run scoutfs cluster to see what the leader is waiting for',
  lock: 'run scoutfs cluster to see which mount holds the lock',
  lock_request: 'resume or unmount the mount that holds the lock',
  drain: 'other mounts need this lock: resolve any wait for a device or the leader; a drain ' +
    'that stays stuck aborts this mount after drain_timeout_ms',
  commit: 'fix the reported error; no data is lost while the daemon keeps running',
  device: 'repair the path to the device, or free space in its backing store',
  member: 'check that the other members are running and reachable',
  replay: `check the devices; for a corrupt sync log, ${SYNC_LOG_ADVICE}`,
  takeover: 'no action needed: the mount continues unless another host is using the volume',
  recovery: 'no action needed: mounts that do not reconnect are fenced',
  farewell: 'unmount the other members too, or leave them mounted',
};

/** The kinds of waits that a failed host prolongs until it is fenced. */
const WAITS_FOR_FENCING = ['lock', 'request', 'server'];

/** Only the leader knows the holders of locks, and the failed hosts that have no slot. */
function leaderAdvice(leader: Cluster['leader'], advice: string): string {
  return `on the leader's host${leader === null ? '' : `, ${hostOf(leader.address)}`}, run ` +
    `scoutfs doctor to see whether a host has failed, and ${advice}`;
}

function waitAdvice(clusters: readonly Cluster[], wait: ClusterWait): string {
  const { kind, text } = wait;
  const advice = WAIT_ADVICE[kind] ?? '';
  const own = clusters.find(({ waiting }) => waiting.includes(wait));
  if (['lock', 'request'].includes(kind) && own?.mounts === null) {
    return leaderAdvice(own.leader, advice);
  }

  // A lock holder that has failed can be neither resumed nor unmounted.
  const holders = / waits_for ([\w,]+)$/.exec(text)?.[1]?.split(',') ?? [];
  const failed = clusters.flatMap((c) => c.mounts ?? [])
    .find((m) => holders.includes(m.rid) && m.state === 'fencing');
  return failed === undefined ? advice : `mount ${failed.rid} has failed, and holds ` +
    'the lock until it is fenced and reclaimed; see the other findings';
}

/** A member waits for other members. Its other waits, such as a key mismatch, are causes. */
const ELECTION_WAIT = /^(no leader, and too few|slot \d+ may be running|our server failed.*fence)/;

/** Tells the waits that another finding explains from others of their kind. */
function waitId({ clusters }: Facts, { ident, kind, text }: ClusterWait): string {
  const lacksLeader = clusters.flatMap((c) => c.waiting)
    .some((other) => other.ident === ident && other.kind === 'server');
  if (kind === 'drain' && lacksLeader) return 'long_wait:leaderless_drain';

  if (text.includes(RESCAN_ADVICE)) return 'long_wait:rescan';

  return `long_wait:${kind === 'member' && ELECTION_WAIT.test(text) ? 'election' : kind}`;
}

/** A follower cannot tell whether a host without a slot has failed, so it names the candidates. */
function longWait(f: Facts, wait: ClusterWait): Finding {
  const { mountPoint, kind, secs, text } = wait;
  const waited = `has waited for ${kind.replace('_', ' ')} for ${Math.floor(secs)} s`;
  const advice = waitAdvice(f.clusters, wait);
  const id = waitId(f, wait);

  const unlisted = WAITS_FOR_FENCING.includes(kind) ? unlistedHosts(f, mountPoint) : [];
  if (unlisted.length === 0) return problem(id, mountPoint, `${waited}: ${text}`, advice);

  return problem(id, mountPoint,
    `${waited}, possibly for a failed host that cannot be fenced (${
    addrsText(unlisted)}: no line in the table of fence devices): ${text}`,
    `${missingLineAdvice(mountPoint)}; if the wait continues, ${advice}`);
}

/** Waiting for offline data is normal while an agent is staging it. */
function offlineWait({ mountPoint, secs, text }: ClusterWait): Finding {
  return (secs < RECALL_SEC ? note : warning)('offline', mountPoint,
    `requests have waited ${Math.floor(secs)} s for offline data: ${text}`,
    'check that an archive agent is running and can read the archive; scoutfs archive queue ' +
    'shows the files and why they wait, and scoutfs data-waiting lists the blocks');
}

/** Waiting for space is normal while writers are faster than the agents. */
function spaceWait({ mountPoint, secs, text }: ClusterWait): Finding {
  return (secs < WAIT_SEC ? note : warning)('space', mountPoint,
    `writers have waited ${Math.floor(secs)} s for space on the data device: ${text}`,
    'the archive agents are freeing space; scoutfs archive status shows what delays them');
}

const waits: Check = {
  name: 'waits',
  okText: (f) => f.mounts.length > 0 ? `nothing has waited for ${WAIT_SEC} s` : '',
  find(f) {
    const all = f.clusters.flatMap((c) => c.waiting);
    return [
      ...all.filter((w) => w.secs >= WAIT_SEC && WAIT_ADVICE[w.kind] !== undefined)
        .map((w) => longWait(f, w)),
      ...all.filter((w) => w.kind === 'offline').map(offlineWait),
      ...all.filter((w) => w.kind === 'space').map(spaceWait),
    ];
  },
};

const HEARTBEAT = 'mount_options/quorum_heartbeat_timeout_ms';

const timeouts: Check = {
  name: 'timeouts',
  okText: (f) => f.mounts.length > 1 ? 'local members use the same heartbeat timeout' : '',
  find: (f) => f.clusters.flatMap((c) => {
    const members = f.mounts.filter((m) => m.mount.quorumSlotNr !== null && m.files !== null &&
      c.here.some((h) => h.ident === m.mount.ident));
    const values = new Set(members.map((m) => m.files?.get(HEARTBEAT)?.trim()));
    return values.size < 2 ? [] : [warning('different', `volume ${c.fsid}`,
      `members have different quorum_heartbeat_timeout_ms (${[...values].join(', ')}): the ` +
      'shortest can trigger an ' +
      'election while the others still reach the leader', 'use the same value on all members')];
  }),
};

export const CLUSTER_CHECKS: readonly Check[] =
  [quorum, members, packets, daemons, waits, FENCING_CHECK, timeouts];
