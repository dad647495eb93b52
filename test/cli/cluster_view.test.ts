/**
 * How `scoutfs cluster` interprets control trees: members and clients, several volumes, and trees
 * that do not respond or return garbage.
 */
import t from 'tap';
import * as F from '../../host/core/format.js';
import type { MountReply } from '../../host/admin/cluster_view.js';
import { clusterLines, clustersOf } from '../../host/admin/cluster_view.js';
import { noCommonKey } from '../../host/net/key/cluster_key.js';
import type { MountedClient } from '../../host/server/mounted_clients.js';
import type { SlotFacts } from '../../host/super/members.js';
import { memberLine } from '../../host/super/members.js';
import { Membership } from '../../host/super/membership.js';
import { reportingWaits, startWait } from '../../host/super/start_waits.js';
import { viewOf } from '../../host/util/bytes.js';
import { hex16 } from '../../host/util/text.js';
import { SimClock } from '../lib/simclock.js';

function answer(rid: bigint, slot: number | null, files: Record<string, string> | null,
  over: Partial<MountReply['mount']> & { stopped?: boolean } = {}): MountReply {
  const { stopped, ...mount } = over;
  return {
    stopped: stopped ?? false,
    files: files === null ? null : new Map(Object.entries(files)),
    mount: {
      ident: `f.00000a.r.00000${rid}`, dir: '/x', fsid: 10n, rid, pid: 100 + Number(rid),
      startTime: '1', alive: true, mountPoint: `/mnt/${rid}`, dataDevice: '/d', metaDevice: '/m',
      quorumSlotNr: slot, connection: null, ...mount,
    },
  };
}

const START_SEC = 1_800_000_000;

function block(events: Partial<Record<number, [writeNr: number, rid: bigint, term: number]>>,
  sec = START_SEC): F.QuorumBlock {
  const b = F.QuorumBlock.read(viewOf(new Uint8Array(F.QuorumBlock.size)), 0);
  for (const [kind, e] of Object.entries(events)) {
    if (e !== undefined) {
      b.events[Number(kind)] =
        { writeNr: e[0], rid: e[1], term: e[2], ts: { sec: BigInt(sec), nsec: 0 } };
    }
  }
  return b;
}

const SLOT = { nr: 3, at: { addr: 0x0a000001, port: 7000 } };
const { QUORUM_EVENT_BEGIN: BEGIN, QUORUM_EVENT_ELECT: ELECT, QUORUM_EVENT_STOP: STOP,
  QUORUM_EVENT_END: END } = F;

t.test('the status line of a slot', async (t) => {
  const zeros = hex16(0n);
  const head = 'slot 3 addr 10.0.0.1:7000 state';
  t.equal(memberLine(SLOT, null), `${head} unreadable rid ${zeros} term 0`);
  t.equal(memberLine(SLOT, block({})), `${head} absent rid ${zeros} term 0`);
  t.equal(memberLine(SLOT, block({ [BEGIN]: [5, 9n, 4] })), `${head} begun rid ${hex16(9n)} term 4`);
  t.equal(memberLine(SLOT, block({ [BEGIN]: [5, 9n, 4], [ELECT]: [6, 9n, 7] })),
    `${head} leader rid ${hex16(9n)} term 7`);
  t.equal(memberLine(SLOT, block({ [BEGIN]: [5, 9n, 4], [ELECT]: [6, 9n, 7], [STOP]: [7, 9n, 7] })),
    `${head} begun rid ${hex16(9n)} term 7`);
  t.equal(memberLine(SLOT, block({ [BEGIN]: [5, 9n, 4], [END]: [8, 9n, 7] })),
    `${head} absent rid ${zeros} term 7`);
  const facts: SlotFacts = {
    electedTerm: 8, standingOf: () => 'joined', linkOf: () => 'up', unfencedAt: () => undefined };
  const diedAsLeader = { [ELECT]: [6, 9n, 7], [BEGIN]: [7, 8n, 8] } satisfies Parameters<
    typeof block>[0];
  t.equal(memberLine(SLOT, block(diedAsLeader), facts),
    `${head} begun rid ${hex16(8n)} term 8 standing joined link up`, 'mounted again');
  t.equal(memberLine(SLOT, block({ [BEGIN]: [5, 9n, 4], [ELECT]: [6, 9n, 7] }), facts),
    `${head} leader rid ${hex16(9n)} term 7 standing joined link up replaced 1`);
  t.equal(memberLine(SLOT, block({ ...diedAsLeader, [END]: [8, 8n, 8] })),
    `${head} absent rid ${zeros} term 8`, 'and unmounted');
});

const MEMBERS = [
  `slot 0 addr 10.0.0.1:7000 state leader rid ${hex16(1n)} term 9`,
  `slot 1 addr 10.0.0.2:7000 state begun rid ${hex16(2n)} term 9`,
  `slot 2 addr 10.0.0.3:7000 state leader rid ${hex16(3n)} term 4`,
  `slot 4 addr 10.0.0.5:7000 state absent rid ${hex16(0n)} term 2`, ''].join('\n');

t.test('cluster status on the leader', async (t) => {
  const [c] = clustersOf([answer(1n, 0, {
    'quorum/status': 'quorum_slot_nr 0\nterm 9\nrole 2 (leader)\n' +
      'last_recv from 1 term 9 type 1 secs_since 5.250000000\n',
    'quorum/is_leader': '1', 'debug/members': MEMBERS,
    'debug/mounts': `rid ${hex16(1n)} addr 10.0.0.1:1 quorum 1 state connected\n` +
      `rid ${hex16(2n)} addr 10.0.0.2:2 quorum 1 state lost\n` +
      `rid ${hex16(7n)} addr 10.0.0.9:3 quorum 0 state recovering\n`,
    'debug/pending': 'recovery secs_since 3.000000000 rid 7 outstanding greeting\n' +
      'lock secs_since 11.000000000 start 1 end 2\nrequest secs_since 0.100000000 STATFS\n',
  })]);
  t.match(c, {
    fsid: hex16(10n),
    leader: { slot: 0, address: '10.0.0.1:7000', rid: hex16(1n), term: 9 },
    here: [{ rid: hex16(1n), slot: 0, role: 'leader', term: 9, answers: true }],
  });
  t.strictSame(c?.members?.map((m) => [m.state, m.alive, m.heardSecs, m.mountPoint]), [
    ['leader', true, null, '/mnt/1'], ['begun', false, 5.25, null],
    ['stale_leader', false, null, null], ['absent', false, null, null]]);
  t.strictSame(c?.mounts?.map((m) => [m.state, m.member, m.mountPoint]), [
    ['connected', true, '/mnt/1'], ['lost', true, null], ['recovering', false, null]]);
  t.strictSame(c?.waiting.map((w) => w.kind), ['lock', 'recovery', 'request'], 'the longest first');
  const text = c === undefined ? '' : clusterLines(c).join('\n');
  t.match(text, /^volume 000000000000000a: led by slot 0 at 10\.0\.0\.1:7000 in term 9\n/);
  t.match(text, /\n {2}2 +10\.0\.0\.3:7000 +stale_leader +no +- +0+3 +-\n/);
  t.match(text, /\n {2}11\.0s +lock +\/mnt\/1 +start 1 end 2\n/);
  t.notMatch(text, /STATFS/, 'recent operations are not listed');
});

t.test('cluster status on followers and non-quorum clients', async (t) => {
  const follower = answer(2n, 1, {
    'quorum/status': 'term 9\nrole 0 (follower)\nlast_recv from 0 term 9 type 2 secs_since 0.050000000\n',
    'quorum/is_leader': '0', 'debug/members': MEMBERS, 'debug/mounts': '', 'debug/pending': '',
  });
  const client = answer(8n, null, { 'debug/members': MEMBERS, 'debug/pending': '' });
  const [c] = clustersOf([follower, client]);
  t.equal(c?.mounts, null);
  t.strictSame(c?.members?.map((m) => m.alive), [true, true, false, false],
    'by heartbeats, by process');
  t.strictSame(c?.here.map((h) => [h.slot, h.role]), [[1, 'follower'], [null, null]]);
  const text = c === undefined ? '' : clusterLines(c).join('\n');
  t.match(text, /only the leader lists all mounts/);
  t.match(text, /No pending waits\.$/);
});

t.test('events and member states follow the on-disk state', async (t) => {
  const membership = new Membership();
  const item = (rid: bigint, quorum: boolean): MountedClient => ({ rid, quorum, addr: SLOT.at });
  const read = (nowSec: number, events: Parameters<typeof block>[0], mounted: MountedClient[],
    isConnected = true): string | undefined => {
    membership.update({ nowSec: START_SEC + nowSec, mounted, isConnected, fenced: null,
      slots: [{ slot: SLOT, block: block(events) }] });
    return membership.standingOf(events[BEGIN]?.[1] ?? 0n);
  };
  t.equal(read(5, { [BEGIN]: [1, 1n, 0] }, []), 'joining', 'it has just started');
  t.equal(read(99, { [BEGIN]: [1, 1n, 0] }, [], false), 'joining', 'there is no leader to greet');
  t.equal(read(100, { [BEGIN]: [1, 1n, 0] }, [item(1n, true), item(7n, false)]), 'joined');
  t.equal(read(101, { [BEGIN]: [1, 1n, 0] }, [], false), 'gone');
  t.equal(read(102, { [BEGIN]: [2, 2n, 0] }, []), 'gone', 'fenced before this mount saw it');
  read(103, { [BEGIN]: [3, 3n, 0] }, [item(3n, true)]);
  read(104, { [BEGIN]: [3, 3n, 0] }, []);
  read(105, { [BEGIN]: [3, 3n, 0], [END]: [4, 3n, 0] }, []);
  const files = { 'debug/events': membership.eventsText() };
  const [c] = clustersOf([answer(8n, null, files), answer(9n, null, files)]);
  t.strictSame(c?.events.map((e) => `${Number(e.rid)} ${e.kind}`).sort(), [
    '1 fenced', '1 joined', '2 joined', '3 joined', '3 left', '7 joined', '7 removed',
  ], 'each event once, and an unmount is not a fence');
});

t.test("upstream's events, which carry the time since boot", async (t) => {
  const membership = new Membership();
  const read = (afterSec: number, rid: bigint): string | undefined => {
    membership.update({ nowSec: START_SEC + afterSec, mounted: [], isConnected: true, fenced: null,
      slots: [{ slot: SLOT, block: block({ [BEGIN]: [Number(rid), rid, 0] }, 600) }] });
    return membership.standingOf(rid);
  };
  t.strictSame([read(0, 1n), read(10, 2n), read(20, 2n), read(30, 2n)],
    ['gone', 'joining', 'joining', 'gone']);
  t.equal(membership.eventsText(),
    `at ${START_SEC + 10} event joined rid ${hex16(2n)} slot 3 addr 10.0.0.1 term 0\n`,
    'no event is dated 1970');
});

t.test('control characters do not reach the terminal', async (t) => {
  const [c] = clustersOf([answer(1n, 0, {
    'debug/members': MEMBERS, 'debug/pending': 'device secs_since 9.0 read /\x1b]0;x\x07\n',
  }, { mountPoint: '/mnt/\x1b[2J\n\u202eb' })]);
  const lines = c === undefined ? [] : clusterLines(c);
  t.equal(lines.filter((l) => l.includes('/mnt/?[2J??b')).length, 3);
  t.notMatch(lines.join(''), /[\p{Cc}\u202e]/u);
});

t.test('a starting mount names the cause of its wait', async (t) => {
  const noServer = 'lock secs_since 6.0 key\nserver secs_since 6.0 no server: refused\n';
  t.equal(startWait('', MEMBERS), null);
  t.match(startWait('lock secs_since 6.0 key\n', MEMBERS.replace('\n', ' unfenced 00ab\n')),
    /^waiting for the failed mount 00ab of slot 0 to be fenced/);
  t.equal(startWait(noServer, ''), 'waiting for a leader (no server: refused)');
  t.match(startWait(`${noServer}device secs_since 0.01 read\n`, MEMBERS), /2 of 4 .* needs 3; mount slot 2 \(.*\) or slot 4 /);
  t.match(startWait(`${noServer}fence secs_since 1.0 rid 5\n`, MEMBERS), /to be fenced.*\(rid 5\)/);
});

t.test('a key mismatch is printed once, whatever ids the datagrams carry', async (t) => {
  const clock = new SimClock();
  const lines: string[] = [];
  let id = 0n;
  const started = reportingWaits(clock, {
    members: async () => MEMBERS,
    serverView: async () => `member secs_since 6.0 slot 1 (10.0.0.2:1): ${
      noCommonKey([hex16(++id)], [hex16(0n)]).message}\n`,
  }, (line) => { lines.push(line); }, () => clock.sleep(20_000));
  for (let sec = 0; sec <= 20; sec++) await clock.advance(1000);
  await started;
  t.ok(id > 1n, 'polled repeatedly');
  t.equal(lines.length, 1);
  t.match(lines[0], /slot 1 .*cluster key mismatch/);
});

t.test('empty or malformed control trees', async (t) => {
  const [c, other, ...more] = clustersOf([
    answer(1n, 0, null, { stopped: true }), answer(2n, 1, null),
    answer(3n, null, { 'debug/members': 'x\n\n', 'debug/pending': '\u0000\nlock' }, { fsid: 11n })]);
  t.strictSame(more, []);
  t.match(c, { leader: null, members: null, mounts: null });
  t.strictSame(c?.waiting.map((w) => w.text),
    ['process 101 is stopped', 'process 102 is not responding']);
  t.match(c === undefined ? '' : clusterLines(c).join('\n'), /leader unknown[^]*could read the quorum/);
  t.equal(other?.fsid, hex16(11n));
  t.doesNotThrow(() => other === undefined ? [] : clusterLines(other));
});
