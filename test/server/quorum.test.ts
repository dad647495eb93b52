/**
 * Members on one simulated network and device: which member leads, the contents of the quorum
 * blocks, and that heartbeats never block.
 */
import t from 'tap';
import type { Test } from 'tap';
import * as F from '../../host/core/format.js';
import { randomFrom } from '../../host/env/random.js';
import { silentLog } from '../../host/observe/log.js';
import { Quorum } from '../../host/server/quorum.js';
import type { ServerControl } from '../../host/server/quorum.js';
import type { ServerStatus } from '../../host/server/quorum/quorum_agent.js';
import type { Slot } from '../../host/server/quorum/quorum_block.js';
import { OwnQuorumBlock } from '../../host/server/quorum/own_block.js';
import {
  encodeQuorumBlock, encodeQuorumMessage, findServer, readQuorumBlock,
} from '../../host/server/quorum/quorum_block.js';
import { PEER_HAS_KEY } from '../../host/net/key/cluster_key.js';
import { viewOf } from '../../host/util/bytes.js';
import { MemDevice } from '../lib/memdevice.js';
import { SimClock, settle } from '../lib/simclock.js';
import { SimNet } from '../lib/simnet.js';

const FSID = 0x1122334455667788n;

/** A server that the test starts and stops. */
class FakeServer implements ServerControl {
  now: ServerStatus = 'down';
  started: number[] = [];
  autoUp = true;
  private changed: () => void = () => undefined;

  status(): ServerStatus {
    return this.now;
  }

  start(term: number): void {
    this.started.push(term);
    this.now = 'starting';
    if (this.autoUp) void Promise.resolve().then(() => { this.become('up'); });
  }

  stop(): void {
    if (this.now === 'down') return;
    this.now = 'stopping';
    void Promise.resolve().then(() => { this.become('down'); });
  }

  become(status: ServerStatus): void {
    this.now = status;
    this.changed();
  }

  hasFenced(): boolean {
    return false;
  }

  standAtMs(): number {
    return 0;
  }

  onChange(fn: () => void): void {
    this.changed = fn;
  }
}

class Cluster {
  readonly clock = new SimClock();
  readonly net = new SimNet();
  readonly device = new MemDevice('meta', 1 << 20);
  readonly slots: Slot[];
  readonly servers: FakeServer[] = [];
  readonly members: Quorum[] = [];
  readonly roles: boolean[] = [];
  failures: string[] = [];
  private seed = 7;

  constructor(nr: number) {
    this.slots = Array.from({ length: nr }, (_, i) => ({ nr: i, at: { addr: i + 1, port: 19700 } }));
    for (let i = 0; i < nr; i++) {
      const zeros = new Uint8Array(F.QuorumBlock.size);
      const block = F.QuorumBlock.read(viewOf(zeros), 0);
      block.hdr = {
        crc: 0, magic: F.BLOCK_MAGIC_QUORUM, fsid: FSID, seq: 1n, blkno: F.QUORUM_BLKNO + i,
      };
      this.device.writeSync((F.QUORUM_BLKNO + i) * 4096, encodeQuorumBlock(block));
    }
  }

  async join(i: number): Promise<Quorum> {
    const server = new FakeServer();
    this.servers[i] = server;
    const q = await Quorum.start({
      clock: this.clock, net: this.net.host(i + 1), device: this.device, log: silentLog,
      random: randomFrom((len) => new Uint8Array(len).map(() => {
        this.seed = (this.seed * 1103515245 + 12345) % 2147483648;
        return this.seed >>> 16;
      })),
      fsid: FSID, rid: BigInt(100 + i), slotNr: i, slots: this.slots,
      heartbeatTimeoutMs: () => 10_000, server,
      roleChanged: (isLeader) => { this.roles[i] = isLeader; },
      failed: (e) => { this.failures.push(e.code); },
    });
    this.members[i] = q;
    return q;
  }

  leaders(): number[] {
    return this.members.flatMap((m, i) => m.isLeader ? [i] : []);
  }

  async events(i: number): Promise<number[]> {
    const block = await readQuorumBlock(this.device, i, FSID);
    return block.events.map((e) => e.term);
  }
}

t.test('one member elects itself', async (t) => {
  const c = new Cluster(1);
  const q = await c.join(0);
  await c.clock.advance(400);
  t.strictSame(c.leaders(), [0]);
  t.strictSame(c.servers[0]?.started, [1]);
  t.equal(c.roles[0], true);
  await c.clock.advance(200);
  t.strictSame(await c.events(0), [0, 1, 1, 1, 0, 0], 'BEGIN TERM ELECT FENCE');
  t.strictSame(await findServer(c.device, c.slots, FSID), c.slots[0]?.at);
  t.match(q.status(), /^quorum_slot_nr 0\nterm 1\nserver_start_term 1\nserver_event 3\n/);
  t.match(q.status(), /\nrole 2 \(leader\)\nvote_for -1\nvote_bits 0x1 \(count 1\)\ntimeout_in/);
  await c.clock.advance(1);
  const stopped = q.stop();
  await c.clock.advance(1000);
  await stopped;
  t.strictSame(await c.events(0), [0, 1, 1, 1, 1, 1], 'STOP END');
  t.equal(await findServer(c.device, c.slots, FSID), null);
  t.equal(c.roles[0], false);
});

t.test('three members: one leader, a new one when it dies, and when it leaves', async (t) => {
  const c = new Cluster(3);
  await Promise.all([c.join(0), c.join(1), c.join(2)]);
  await c.clock.advance(3000);
  const [first] = c.leaders();
  t.equal(c.leaders().length, 1);
  if (first === undefined) return;
  await c.clock.advance(30_000);
  t.strictSame(c.leaders(), [first], 'heartbeats keep it');
  const dead = c.members[first];
  const forced = dead?.force();
  await c.clock.advance(9000);
  await forced;
  t.strictSame(c.leaders().filter((i) => i !== first), [], 'no election before the timeout');
  await c.clock.advance(3000);
  const [second] = c.leaders().filter((i) => i !== first);
  t.ok(second !== undefined, 'another leads');
  if (second === undefined) return;
  const [, , elect, , stop] = await c.events(first);
  t.ok((elect ?? 0) > (stop ?? 0), 'the dead one has to be fenced');
  const left = c.members[second]?.stop();
  await c.clock.advance(1000);
  await left;
  const [third] = c.leaders().filter((i) => i !== first && i !== second);
  t.equal(third, undefined, 'one of three is no majority');
});

/** Members, one of which leads; the numbers of that and of the others. */
async function elected(nr = 3): Promise<{ c: Cluster; leader: number; others: number[] }> {
  const c = new Cluster(nr);
  await Promise.all(c.slots.map((s) => c.join(s.nr)));
  await c.clock.advance(3000);
  const [leader] = c.leaders();
  if (leader === undefined) throw new Error('no leader');
  return { c, leader, others: c.slots.map((s) => s.nr).filter((i) => i !== leader) };
}

/** Partitions the members in `away` from all others, in one direction or both. */
function partition(c: Cluster, away: readonly number[], how: 'both' | 'in' | 'out' = 'both'): void {
  const addrs = away.map((i) => c.slots[i]?.at.addr);
  c.net.passes = (from, to) => addrs.includes(from) === addrs.includes(to)
    || (how === 'in' && addrs.includes(from)) || (how === 'out' && addrs.includes(to));
}

t.test('a partitioned member that rejoins does not depose the leader', async (t) => {
  for (const how of ['both', 'in', 'out'] as const) {
    for (const awayMs of how === 'both' ? [15_000, 600_000] : [15_000]) {
      const { c, leader, others: [away = 0] } = await elected();
      const { term } = c.members[leader]?.agent ?? { term: 0 };
      partition(c, [away], how);
      await c.clock.advance(awayMs);
      t.match(c.members[away]?.pending(), how === 'out' ? []
        : [{ kind: 'member', text: /^no leader, and too few other members respond / }]);
      partition(c, []);
      await c.clock.advance(20_000);
      t.strictSame(c.leaders(), [leader], `${how} for ${awayMs} ms`);
      t.strictSame(c.members.map((m) => m.agent.term), Array(3).fill(term),
        'no member became a candidate');
      t.strictSame(c.members[away]?.pending(), []);
    }
  }
});

t.test('a member that is elected without pre-votes stops reporting no leader', async (t) => {
  const c = new Cluster(3);
  const q = await c.join(0);
  await c.clock.advance(5000);
  t.match(q.pending(), [{ text: /^no leader/ }]);
  const [own, voter] = c.slots;
  if (own === undefined || voter === undefined) throw new Error('no slots');
  const socket = await c.net.host(voter.at.addr).bindUdp(voter.at, () => undefined);
  socket.send(encodeQuorumMessage(FSID, F.QUORUM_MSG_VOTE, q.agent.term, voter.nr), own.at);
  await c.clock.advance(1000);
  t.strictSame([q.isLeader, q.pending()], [true, []]);
});

t.test('a key mismatch is reported while it is current and there is no leader', async (t) => {
  const c = new Cluster(3);
  const q = await c.join(0);
  const refuse = (port: number): void => { q.noteKeyMismatch({ addr: 2, port }, PEER_HAS_KEY); };
  const named = (): number => q.pending().filter((p) => p.text.includes('key mismatch')).length;
  refuse(1);
  t.equal(named(), 0, 'not from a slot');
  refuse(19700);
  t.equal(named(), 1);
  await c.clock.advance(10_000);
  t.equal(named(), 0, 'the other member has stopped');
  await c.join(2);
  await c.clock.advance(5000);
  refuse(19700);
  t.strictSame([c.leaders().length, named()], [1, 0], 'the others have elected a leader');
});

t.test('two separately partitioned followers rejoin at the same time', async (t) => {
  const { c, leader } = await elected();
  c.net.passes = (from, to) => from === to;
  await c.clock.advance(30_000);
  t.strictSame(c.leaders(), [leader], 'no other leader can be elected');
  // They reach each other before they reach the leader.
  const at = c.slots[leader]?.at.addr;
  c.net.passes = (from, to) => from === to || (from !== at && to !== at);
  await c.clock.advance(800);
  c.net.passes = () => true;
  await c.clock.advance(20_000);
  t.strictSame(c.leaders(), [leader]);
  t.strictSame(c.servers[leader]?.started.length, 1);
});

t.test('two of five members are partitioned together', async (t) => {
  for (const withLeader of [false, true]) {
    const { c, leader, others } = await elected(5);
    const away = withLeader ? [leader, others[0] ?? 0] : others.slice(0, 2);
    partition(c, away);
    await c.clock.advance(15_000);
    const [now = -1] = c.leaders().filter((i) => !away.includes(i));
    t.equal(now === leader, !withLeader, 'most of them have a leader');
    const { term } = c.members[now]?.agent ?? { term: 0 };
    partition(c, []);
    await c.clock.advance(20_000);
    t.strictSame(c.leaders(), [now], 'which leads on when the others are back');
    t.strictSame(c.members.map((m) => m.agent.term), Array(5).fill(term));
  }
});

t.test('a partition between one follower and the leader causes no failover', async (t) => {
  const { c, leader, others: [away = 0] } = await elected();
  const pair = [c.slots[leader]?.at.addr, c.slots[away]?.at.addr];
  c.net.passes = (from, to) => from === to || !(pair.includes(from) && pair.includes(to));
  await c.clock.advance(60_000);
  t.strictSame(c.leaders(), [leader]);
  c.net.passes = () => true;
  await c.clock.advance(20_000);
  t.strictSame(c.leaders(), [leader]);
});

t.test('the leader dies while a member is partitioned', async (t) => {
  const { c, leader, others: [away = 0, there = 0] } = await elected();
  partition(c, [away]);
  await c.clock.advance(15_000);
  const dead = c.members[leader]?.force();
  await c.clock.advance(20_000);
  await dead;
  t.strictSame(c.leaders().filter((i) => i !== leader), [], 'one of three is no majority');
  partition(c, []);
  await c.clock.advance(3000);
  const now = c.leaders().filter((i) => i !== leader);
  t.equal(now.length, 1, 'the two that are left have a leader at once');
  t.ok([away, there].includes(now[0] ?? -1));
});

t.test('with two slots, a member whose link is down does not depose the leader', async (t) => {
  const { c, leader, others: [away = 0] } = await elected(2);
  const addr = c.slots[away]?.at.addr ?? 0;
  partition(c, [away]);
  c.net.unplugged.add(addr);
  await c.clock.advance(60_000);
  t.match(c.members[away]?.pending(), [{ text: /the network of its own address is down/ }]);
  c.net.unplugged.delete(addr);
  await c.clock.advance(500);
  partition(c, []);
  await c.clock.advance(20_000);
  t.strictSame(c.leaders(), [leader]);
  // It cannot know better when the fault is elsewhere.
  partition(c, [away]);
  await c.clock.advance(12_000);
  t.ok(c.members[away]?.isLeader);
});

t.test('a majority on one host elects a leader without a carrier', async (t) => {
  for (const nr of [3, 5]) {
    const { c, leader, others } = await elected(nr);
    for (const i of others) c.net.unplugged.add(c.slots[i]?.at.addr ?? 0);
    const dead = c.members[leader]?.force();
    await c.clock.advance(20_000);
    await dead;
    t.equal(c.leaders().filter((i) => i !== leader).length, 1, `${nr} slots`);
  }
});

t.test('a minority on one host without a carrier deposes no leader', async (t) => {
  const { c, leader, others } = await elected(5);
  const away = others.slice(0, 2);
  const terms = c.members.map((m) => m.agent.term);
  for (const i of away) c.net.unplugged.add(c.slots[i]?.at.addr ?? 0);
  partition(c, away);
  await c.clock.advance(60_000);
  c.net.unplugged.clear();
  partition(c, []);
  await c.clock.advance(20_000);
  t.strictSame(c.leaders(), [leader]);
  t.strictSame(c.members.map((m) => m.agent.term), terms);
});

t.test('with two slots on one host, failover needs no carrier', async (t) => {
  const { c, leader, others: [survivor = 0] } = await elected(2);
  for (const { at } of c.slots) {
    c.net.unplugged.add(at.addr);
    c.net.sameHost.add(at.addr);
  }
  const dead = c.members[leader]?.force();
  await c.clock.advance(30_000);
  await dead;
  t.ok(c.members[survivor]?.isLeader);
});

t.test('two members that start at the same time never both lead', async (t) => {
  // Neither receives from the other at first: its thread or its network is stalled.
  for (const deafMs of [0, 1000, 8000]) {
    for (const apartMs of [0, 50, 100, 300, 600]) {
      const c = new Cluster(2);
      c.net.passes = (from, to) => from === to;
      await c.join(0);
      await c.clock.advance(apartMs);
      await c.join(1);
      await c.clock.advance(deafMs);
      c.net.passes = () => true;
      await c.clock.advance(2000);
      const started = c.servers.map((s) => s.started.length);
      t.strictSame(started.sort(), [0, 1], `deaf for ${deafMs} ms, ${apartMs} ms apart`);
    }
  }
});

t.test('with two slots, an absent member delays the election only briefly', async (t) => {
  const c = new Cluster(2);
  const one = await c.join(0);
  await c.clock.advance(400);
  t.strictSame(c.leaders(), [0], 'the other was never there');
  const two = await c.join(1);
  await c.clock.advance(1000);
  const left = one.stop();
  await c.clock.advance(500);
  await left;
  t.strictSame(c.leaders(), [1], 'it has left');
  const again = await c.join(0);
  await c.clock.advance(60_000);
  const gone = [again.force(), two.stop()];
  await c.clock.advance(1000);
  await Promise.all(gone);
  t.strictSame(c.leaders(), []);
  await c.clock.advance(60_000);
  await c.join(1);
  await c.clock.advance(1000);
  t.match(c.members[1]?.pending(), [{ text: /^slot 0 may be running but has not responded/ }]);
  await c.clock.advance(1000);
  t.strictSame(c.leaders(), [1], 'it died without a word');
  t.strictSame(c.members[1]?.pending(), []);
});

t.test('a dead leader is replaced as soon as the heartbeat timeout expires', async (t) => {
  for (const slots of [2, 3, 5]) {
    const { c, leader } = await elected(slots);
    const dead = c.members[leader]?.force();
    await c.clock.advance(9800);
    const rest = (): number[] => c.leaders().filter((i) => i !== leader);
    t.strictSame(rest(), []);
    await c.clock.advance(1500);
    await dead;
    t.equal(rest().length, 1, `${slots} slots`);
  }
});

for (const role of ['follower', 'candidate'] as const) {
  t.test(`a ${role} deposes a leader that cannot receive, if others cannot reach it either`,
    (t) => deposing(t, role));
}

async function deposing(t: Test, role: 'follower' | 'candidate'): Promise<void> {
  const { c, leader, others: [one = 0, two = 0] } = await elected();
  const at = c.slots[leader]?.at ?? { addr: 0, port: 0 };
  const lost = async (i: number, of = at): Promise<void> => {
    void c.members[i]?.leaderUnreachable(of);
    await c.clock.advance(1000);
  };
  // A member that starts later reads the leader's term from the quorum blocks.
  for (const i of [one, two]) {
    const gone = c.members[i]?.force();
    await c.clock.advance(100);
    await gone;
    await c.join(i);
    await c.clock.advance(1000);
  }
  // A member that lost the election stays a candidate in the leader's term.
  for (const i of [one, two]) if (c.members[i] !== undefined) c.members[i].agent.role = role;
  c.net.passes = (from, to) => to !== at.addr || from === to;
  await c.clock.advance(30_000);
  t.strictSame(c.leaders(), [leader], 'its heartbeats keep the others quiet');
  await lost(one, { addr: 99, port: 1 });
  await lost(one, c.slots[two]?.at);
  t.strictSame(c.leaders(), [leader], 'only a report about the current leader counts');
  await lost(one);
  t.strictSame(c.leaders(), [leader], 'the other one can work with it, as far as it knows');
  await lost(two);
  await c.clock.advance(1000);
  const now = c.leaders().filter((i) => i !== leader);
  t.equal(now.length, 1, 'one of the others leads');
  const [, , elect] = await c.events(now[0] ?? 0);
  t.ok((elect ?? 0) > (c.members[leader]?.agent.term ?? 0));
}

t.test('a single member that cannot reach the leader does not depose it', async (t) => {
  const { c, leader, others: [one = 0, two = 0] } = await elected();
  const at = c.slots[leader]?.at ?? { addr: 0, port: 0 };
  const terms = (): number[] => c.members.map((m) => m.agent.term);
  const before = terms();
  const lost = async (i: number): Promise<void> => {
    void c.members[i]?.leaderUnreachable(at);
    await c.clock.advance(1000);
  };
  // Its outgoing messages are lost.
  partition(c, [one], 'out');
  await c.clock.advance(10_000);
  await lost(one);
  t.strictSame(terms(), before, 'it is its own network that does not work');
  // It was away, and its mount has not connected yet.
  partition(c, [one]);
  await c.clock.advance(10_000);
  partition(c, []);
  await c.clock.advance(1000);
  await lost(two);
  await lost(one);
  t.strictSame(terms(), before, 'it has received heartbeats for only a second');
  // Only connections fail, and only its own.
  await c.clock.advance(10_000);
  for (let n = 0; n < 10; n++) await lost(one);
  t.strictSame(terms(), before, 'the others can work with it');
  await lost(two);
  t.ok(Math.min(...terms()) > (before[0] ?? 0), 'no member can');
  const later = terms();
  await lost(one);
  await lost(two);
  t.strictSame(terms(), later, 'the next one is another leader');
});

t.test('two of five that can send only to each other do not depose the leader', async (t) => {
  const { c, leader, others: [one = 0, two = 0] } = await elected(5);
  const at = c.slots[leader]?.at ?? { addr: 0, port: 0 };
  partition(c, [one, two], 'out');
  await c.clock.advance(10_000);
  for (let i = 0; i < 3; i++) {
    for (const nr of [one, two]) void c.members[nr]?.leaderUnreachable(at);
    await c.clock.advance(1500);
  }
  partition(c, []);
  await c.clock.advance(3000);
  t.strictSame(c.leaders(), [leader]);
});

t.test('heartbeats continue while a block is being written', async (t) => {
  const c = new Cluster(3);
  await Promise.all([c.join(0), c.join(1), c.join(2)]);
  await c.clock.advance(3000);
  const [leader] = c.leaders();
  if (leader === undefined) throw new Error('no leader');
  let release: () => void = () => undefined;
  c.device.gate = new Promise((resolve) => { release = resolve; });
  // Its server stops by itself; recording that takes very long.
  const server = c.servers[leader];
  if (server !== undefined) server.autoUp = false;
  const q = c.members[leader];
  if (q === undefined) throw new Error('no member');
  const stopping = q.stop();
  await c.clock.advance(25_000);
  t.strictSame(c.leaders(), [leader], 'the others keep hearing it');
  c.device.gate = null;
  release();
  await c.clock.advance(1000);
  await stopping;
  await c.clock.advance(1000);
  t.equal(c.leaders().filter((i) => i !== leader).length, 1);
});

t.test('a member whose server fails to start still takes part in elections', async (t) => {
  const c = new Cluster(1);
  await c.join(0);
  const server = c.servers[0];
  if (server === undefined) throw new Error('no server');
  server.autoUp = false;
  await c.clock.advance(400);
  t.strictSame(server.started, [1]);
  server.become('down');
  await settle();
  await c.clock.advance(50);
  t.strictSame((await c.events(0)).slice(2, 5), [1, 0, 1], 'ELECT and STOP, never FENCE');
  await c.clock.advance(400);
  t.strictSame(server.started, [1, 2]);
});

t.test('two mounts in one slot', async (t) => {
  const c = new Cluster(1);
  await c.join(0);
  const server = c.servers[0];
  await t.rejects(c.join(0), { code: 'EADDRINUSE' });
  await c.clock.advance(500);
  // On another host the address differs; the quorum blocks reveal the conflict.
  await new OwnQuorumBlock(c.device, FSID, 999n, 0).record(F.QUORUM_EVENT_BEGIN, 1, c.clock.now());
  server?.become('down');
  await c.clock.advance(500);
  t.strictSame(c.failures, ['QUORUM_SLOT_STOLEN']);
  t.strictSame(c.leaders(), []);
  t.equal(server?.status(), 'down');
});
