/**
 * The cluster as this host sees it: quorum, members that are not heard, packets that get lost,
 * daemons that answer nothing, waits, fence requests.
 *
 * Nothing is sent to anybody. What a blocked port or a wrong packet size does shows in what
 * the members have heard and in the kernel's table of connections.
 */
import { slotAdvice } from '../../disk/advice.js';
import { endpointString, ipv4String } from '../../env/net.js';
import type { Endpoint } from '../../env/net.js';
import { presentSlots } from '../../server/quorum/quorum_block.js';
import type { Cluster, ClusterMember, ClusterWait } from '../cluster_view.js';
import { openRequests } from '../commands/fenced.js';
import { controlDirOf } from '../../env/os/rundir.js';
import type { Check, Finding, VolumeLook } from './finding.js';
import { note, trouble, warning } from './finding.js';
import { hasFenceAgent } from './host_checks.js';
import { pidPath } from '../../env/os/proc.js';

/** Heartbeats come ten times a second. */
const UNHEARD_SEC = 5;
/** The log speaks of waits of this length, too. */
const WAIT_SEC = 10;
/** Longer than a recall from tape usually takes. */
const RECALL_SEC = 600;
/** Sent so often without an answer: by then the kernel has waited for some seconds. */
const RESENT_MIN = 4;
const LOOPBACK = 127;
const PORTS_OF_CALLS = '/proc/sys/net/ipv4/ip_local_port_range';

function slotsOf(v: VolumeLook): { nr: number; at: Endpoint }[] {
  return v.sb === null ? [] : presentSlots(v.sb.qconf);
}

const quorum: Check = {
  name: 'quorum',
  well: (f) => f.volumes.some((v) => v.sb !== null) ? 'the slots are well chosen' : '',
  find: (f) => f.volumes.flatMap((v) => {
    const slots = slotsOf(v);
    const found: Finding[] = [];
    const advice = slotAdvice(slots.length);
    if (advice !== null) {
      found.push(warning(v.meta.path, advice,
        'unmount everywhere, then scoutfs change-quorum-config'));
    }
    const local = slots.filter((s) => s.at.addr >>> 24 === LOOPBACK);
    if (local.length > 0 && local.length < slots.length) {
      found.push(trouble(v.meta.path, `quorum slot ${local[0]?.nr} has the address ${
        ipv4String(local[0]?.at.addr ?? 0)}, which means another host on each host`,
      'scoutfs change-quorum-config with the address that the others reach'));
    }
    const [first = 0, last = 0] = f.system.read(PORTS_OF_CALLS).split(/\s+/).map(Number);
    const taken = slots.filter((s) => s.at.port >= first && s.at.port <= last &&
      (v.mounts.length === 0 || v.mounts.some((m) => m.mount.quorumSlotNr === s.nr)));
    if (taken.length > 0) {
      found.push(note(v.meta.path, `${taken.map((s) => endpointString(s.at)).join(', ')}: any ` +
        'program may get that port for a call of its own, and then the mount cannot have it',
      `sysctl -w net.ipv4.ip_local_reserved_ports=${
        [...new Set(taken.map((s) => s.at.port))].join(',')}`));
    }
    return found;
  }),
};

/**
 * Whether the leader on this host waits for the member to connect: for all after an election, and
 * for one that a busy host kept from answering. Who is gone is fenced half a minute later.
 */
function mayComeBack(c: Cluster, m: ClusterMember): boolean {
  const state = c.mounts?.find(({ rid }) => rid === m.rid)?.state;
  return (state === 'lost' || state === 'recovering') && !c.here.some(({ rid }) => rid === m.rid);
}

function unheard(c: Cluster, m: ClusterMember): Finding[] {
  const place = `slot ${m.slot} at ${m.address}`;
  const port = m.address.split(':')[1] ?? '';
  const isHere = c.here.some((h) => h.rid === m.rid);
  const since = m.heardSecs === null ? '' : ` for ${Math.floor(m.heardSecs)} s`;
  if (isHere || m.state === 'absent') return [];
  if (m.state === 'unreadable') {
    return [trouble(place, 'its quorum block is damaged or cannot be read', 'scoutfs check')];
  }
  if (m.state === 'leader' && m.heardSecs !== null && m.heardSecs >= UNHEARD_SEC) {
    return [trouble(place, `the leader has not been heard${since}`, 'see whether that host runs, ' +
      `and whether packet filters let UDP and TCP port ${port} through both ways`)];
  }
  if (m.alive === false && mayComeBack(c, m)) {
    return [note(place, 'the leader waits for this member to connect again', 'look again in half ' +
      'a minute')];
  }
  return m.alive !== false ? [] : [trouble(place, `this member has begun and is gone${since}`,
    `see whether that host runs and reaches port ${port} of the others; if not, it is fenced`)];
}

const members: Check = {
  name: 'members',
  well({ clusters }) {
    const nr = Math.min(...clusters.flatMap((c) => c.members === null ? [] : [c.members.length]));
    return nr === Infinity ? '' : nr > 2 ? 'all are heard, and one of them may fail'
      : 'all are heard';
  },
  find: ({ clusters }) => clusters.flatMap((c) => {
    const all = c.members ?? [];
    const found = all.flatMap((m) => unheard(c, m));
    const isMissing = (m: ClusterMember): boolean =>
      m.state === 'absent' || (m.alive === false && !mayComeBack(c, m));
    const there = all.filter((m) => !isMissing(m)).length;
    const needed = Math.floor(all.length / 2) + 1;
    if (all.length > 2 && there <= needed) {
      const say = there < needed ? trouble : warning;
      found.push(say(`volume ${c.fsid}`, `${there} of ${all.length} members are there and ${
        needed} are needed${there < needed ? ': nobody can lead' : ': when one more goes, ' +
        'everything waits'}`,
      `mount slot ${all.filter(isMissing).map((m) => m.slot).join(', ')} again`));
    }
    return found;
  }),
};

interface Connection {
  local: string;
  remote: string;
  unsent: number;
  resent: number;
}

/** Rows of /proc/net/tcp; addresses are in the byte order of the machine. */
export function parseConnections(text: string): Connection[] {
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
  well: (f) => f.mounts.length > 0 ? 'what is sent to other nodes arrives' : '',
  find(f) {
    const ports = new Set(f.volumes.flatMap((v) => slotsOf(v).map((s) => endpointString(s.at))));
    const [pid] = f.mounts.map((m) => m.mount.pid);
    return parseConnections(f.system.read(pidPath(pid ?? 'self', 'net/tcp')))
      .filter((c) => c.resent >= RESENT_MIN && c.unsent > 0 &&
        (ports.has(c.remote) || ports.has(c.local)))
      .map((c) => warning(c.remote, `${c.unsent} bytes were sent ${c.resent} times and have not ` +
        'arrived: the host is gone, or only small packets pass (different MTU on the way)',
      `ping -M do -s 1472 ${c.remote.split(':')[0] ?? ''}; all interfaces and switches of the ` +
        'cluster need the same MTU'));
  },
};

const daemons: Check = {
  name: 'daemons',
  well: (f) => f.mounts.length > 0 ? 'all answer' : '',
  find: (f) => [
    ...f.dead.map((dir) => trouble(dir, 'its daemon has died: programs get "Transport endpoint ' +
      'is not connected"', 'mount it again; its log says why it ended')),
    ...f.mounts.flatMap(({ mount: m, files, stopped }) => stopped
      ? [trouble(m.mountPoint, `its daemon (process ${m.pid}) is stopped: everybody who needs ` +
        'what it holds waits', `kill -CONT ${m.pid}`)]
      : files !== null ? [] : [trouble(m.mountPoint,
        `its daemon (process ${m.pid}) does not answer`, 
        'see its log; if it stays so, scoutfs umount -f, and mount again')]),
    ...f.mounts.flatMap(({ mount: m }) => {
      const program = f.system.read(pidPath(m.pid, 'cmdline')).split('\0')[1] ?? '';
      return program === '' || f.system.exists(program) ? [] : [warning(m.mountPoint,
        `its program ${program} is gone: threads that it starts later will fail`,
        'mount again soon')];
    }),
  ],
};

/** What to do about a wait, by its kind. */
const WAIT_ADVICE: Readonly<Record<string, string>> = {
  server: 'see why no member leads: scoutfs cluster',
  request: 'see what the leader waits for: scoutfs cluster on its host',
  lock: 'see whom the leader waits for: scoutfs cluster on its host',
  lock_request: 'wake or end the mount that holds the lock',
  commit: 'repair what the error names; nothing is lost while the daemon lives',
  device: 'repair the path to the device, or make room below it',
  member: 'see whether the other members run and can be reached',
  recovery: 'nothing: who does not come back is fenced',
  farewell: 'unmount the other members too, or leave them mounted',
};

/** Waiting for offline data is normal while an agent is staging it. */
function offlineWait({ mountPoint, secs, text }: ClusterWait): Finding {
  return (secs < RECALL_SEC ? note : warning)(mountPoint,
    `requests have waited ${Math.floor(secs)} s for offline data: ${text}`,
    'check that an archive agent is running and can read the archive; scoutfs data-waiting ' +
    'lists all requests, and scoutfs ino-path shows the files');
}

const waits: Check = {
  name: 'waits',
  well: (f) => f.mounts.length > 0 ? `nothing has waited for ${WAIT_SEC} s` : '',
  find({ clusters }) {
    const all = clusters.flatMap((c) => c.waiting);
    return [
      ...all.filter((w) => w.secs >= WAIT_SEC && WAIT_ADVICE[w.kind] !== undefined)
        .map((w) => trouble(w.mountPoint, `has waited for ${w.kind.replace('_', ' ')} for ${
          Math.floor(w.secs)} s: ${w.text}`, WAIT_ADVICE[w.kind])),
      ...all.filter((w) => w.kind === 'offline').map(offlineWait),
    ];
  },
};

const fences: Check = {
  name: 'fencing',
  well: (f) => f.mounts.some((m) => m.mount.quorumSlotNr !== null)
    ? 'nobody has to be cut off' : '',
  find: (f) => f.mounts.flatMap(({ mount: m, files }) => {
    if (files === null) return [];
    return openRequests(m.ident, controlDirOf(m.ident), files).map((r) => {
      const secs = files.get(`fence/${r.rid}/elapsed_secs`)?.trim() ?? '?';
      const text = `asks for ${secs} s that the mount ${r.rid} at ${r.ipv4Addr} be cut off, and ` +
        'what that one held is given to nobody before';
      return hasFenceAgent(f.system)
        ? warning(m.mountPoint, `${text}; scoutfs-fenced is at it`, 'see what its program does')
        : trouble(m.mountPoint, `${text}; no scoutfs-fenced runs here`,
          `make sure that the mount is dead, then echo 1 > ${r.dir}/fenced; and run scoutfs ` +
          'fenced');
    });
  }),
};

const HEARTBEAT = 'mount_options/quorum_heartbeat_timeout_ms';

const timeouts: Check = {
  name: 'timeouts',
  well: (f) => f.mounts.length > 1 ? 'the members here have the same' : '',
  find: (f) => f.clusters.flatMap((c) => {
    const members = f.mounts.filter((m) => m.mount.quorumSlotNr !== null && m.files !== null &&
      c.here.some((h) => h.ident === m.mount.ident));
    const values = new Set(members.map((m) => m.files?.get(HEARTBEAT)?.trim()));
    return values.size < 2 ? [] : [warning(`volume ${c.fsid}`, 'members have different ' +
      `quorum_heartbeat_timeout_ms (${[...values].join(', ')}): the shortest replaces leaders ` +
      'that the others still hear', 'give all the same')];
  }),
};

export const CLUSTER_CHECKS: readonly Check[] =
  [quorum, members, packets, daemons, waits, fences, timeouts];
