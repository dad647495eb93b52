/**
 * `cluster_key` on real mounts: up to three members in one private network namespace, with
 * a packet capture. The same capture of a cluster without a key proves that plaintext is detected.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { isKeyed } from '../../host/net/key/cluster_key.js';
import type { Captured } from '../lib/capture.js';
import { Capture } from '../lib/capture.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithout } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutNetns() || skipWithout('tcpdump');

/** Sends the datagrams on standard input, in hexadecimal, from one endpoint to another. */
const RESEND = `
const [from, fromPort, to, toPort] = process.argv.slice(1);
const socket = require('node:dgram').createSocket('udp4').bind(+fromPort, from, async () => {
  for (const hex of require('node:fs').readFileSync(0, 'utf8').split(' ')) {
    await new Promise((sent) => socket.send(Buffer.from(hex, 'hex'), +toPort, to, sent));
  }
  socket.close();
});`;

async function setUp(t: Test, members: number):
Promise<{ cluster: ClusterMounts; capture: Capture; dir: string }> {
  const { dir, remove } = tempDir('cluster-key');
  const net = new NetHosts(dir, 1);
  const { prefix = [], runDir = '' } = net.hosts[0] ?? {};
  const capture = await Capture.start(join(dir, 'pcap'), prefix, 'lo');
  const cluster = await ClusterMounts.make('cluster-key', {
    members, clients: 1, options: 'quorum_heartbeat_timeout_ms=30000',
    hosts: [1, 2, 3, 4].map((i) => ({ prefix, runDir, addr: `127.0.0.${i}` })),
  });
  t.teardown(async () => {
    await cluster.end();
    await capture.stop();
    net.end();
    remove();
  });
  return { cluster, capture, dir };
}

/** The protocols in which a 64-bit id of the node's control tree appears. */
function leaks(packets: readonly Captured[], id: string): string[] {
  const bytes = Buffer.from(id.trim(), 'hex').reverse();
  return [...new Set(packets.filter((p) => p.payload.includes(bytes)).map((p) => p.protocol))]
    .sort();
}

/** `doctor` omits the check while the mount is too slow to respond. */
async function keyFinding(node: ClusterNode): Promise<string | undefined> {
  let level: string | undefined;
  await until(async () => {
    const { out } = await node.scoutfs('doctor', '--json', node.mnt);
    const { findings } = JSON.parse(out) as { findings: { check: string; level: string }[] };
    level = findings.find((f) => f.check === 'cluster key')?.level;
    return level !== undefined;
  }, 'doctor checks the key');
  return level;
}

/** Waits for a line in the nodes' logs. Refusals are rate-limited, so `cause` may be repeated. */
async function logged(t: Test, nodes: readonly ClusterNode[], line: RegExp,
  cause?: () => Promise<void> | void): Promise<void> {
  const what = `nodes ${nodes.map((n) => n.nr).join()} log ${line.source}`;
  await until(async () => {
    await cause?.();
    return nodes.every((n) => line.test(n.logText()));
  }, what);
  t.pass(what);
}

/** Asserts that a mount fails with one line, apart from the progress lines of a slow start. */
async function mountFails(t: Test, node: ClusterNode, options: string, why: RegExp): Promise<void> {
  const { status, err } = await node.scoutfs(...node.mountArgs(options));
  t.match({ status, err: err.replace(/^waiting for .*\n/gm, '') },
    { status: 1, err: new RegExp(`^scoutfs: mount: .*${why.source}.*\n$`) }, why.source);
}

t.test('without a key: plaintext, and a node with a key cannot join', { skip }, async (t) => {
  const { cluster, capture, dir } = await setUp(t, 2);
  const [leader, client] = [cluster.node(0), cluster.node(2)];
  await leader.mount();
  const fsid = leader.show('fsid');
  await until(() => leaks(capture.packets(), fsid).length === 2, 'the fsid is in TCP and UDP');
  t.notOk(capture.packets().some((p) => isKeyed(p.payload)), 'no byte of the extension is sent');
  t.equal(await keyFinding(leader), 'note');

  await cluster.must('keygen', join(dir, 'key'));
  await mountFails(t, client, `cluster_key=${join(dir, 'key')}`,
    /cluster key mismatch: .*mount with cluster_key=none/);
  await logged(t, [leader], /refused from .*: cluster key mismatch: the peer uses a cluster key/);
  // A remount does not wait long for the daemon, and then omits the warning.
  await until(async () => (await leader.scoutfs('mount', '-o', `remount,cluster_key=${dir}/key`,
    cluster.data, leader.mnt)).err.includes('still has no cluster key'), 'a remount warns');
});

t.test('members without a leader report a key mismatch', { skip }, async (t) => {
  const { cluster, dir } = await setUp(t, 3);
  const keys = [join(dir, 'key0'), join(dir, 'key1')] as const;
  for (const key of keys) await cluster.must('keygen', key);
  const mounts = [...keys.map((key) => `cluster_key=${key}`), ''].map((options, nr) =>
    cluster.node(nr).start(cluster.node(nr).mountArgs(options)));
  await until(() => mounts.every((m) => /slot \d .*: cluster key mismatch/.test(m.err)),
    'every mount prints the mismatch');
  t.notMatch(mounts.map((m) => m.err).join(''), /mount slot/, 'no running member is requested');
  fs.copyFileSync(...keys);
  t.strictSame(await Promise.all(mounts.map((m) => m.ended)), [0, 0, 1],
    'the corrected key is used, and the mount without a key then fails');
});

t.test('with a key', { skip }, async (t) => {
  const { cluster, capture, dir } = await setUp(t, 3);
  const members = cluster.nodes.slice(0, 3);
  const [master, wrong] = [join(dir, 'key'), join(dir, 'wrong')];
  const keygen = async (...args: string[]): Promise<string[]> =>
    (JSON.parse(await cluster.must('keygen', '--json', ...args)) as { keys: string[] }).keys;
  await keygen(master);
  const [wrongId = ''] = await keygen(wrong);
  const keyOf = (n: ClusterNode): string => join(dir, `key${n.nr}`);
  const mount = (n: ClusterNode): Promise<void> => n.mount(`cluster_key=${keyOf(n)}`);
  for (const n of members) fs.copyFileSync(master, keyOf(n));
  await Promise.all(members.map(mount));
  const leader = await cluster.newLeader();
  const [follower = leader, third = leader] = members.filter((n) => n !== leader);
  const ids = [leader.show('fsid'), ...members.map((n) => n.rid)];
  const termOf = (n: ClusterNode): string => /^term \d+/m.exec(n.show('quorum/status'))?.[0] ?? '';
  let writes = 0;
  const works = (by: ClusterNode, on: ClusterNode): void => {
    fs.writeFileSync(by.p('file'), String(++writes), { flush: true });
    t.equal(fs.readFileSync(on.p('file'), 'utf8'), String(writes));
  };
  works(follower, leader);
  t.equal(await keyFinding(leader), 'ok');
  t.strictSame(await leader.scoutfs('mount', '-o', `remount,cluster_key=${keyOf(leader)}`,
    cluster.data, leader.mnt), { status: 0, out: '', err: '' }, 'a remount with the key is silent');

  const { rid } = third;
  await third.umount();
  await until(() => !leader.show('debug/mounts').includes(rid), 'the third member has left');
  const state = (): string[] => [termOf(leader), termOf(follower), leader.show('debug/mounts'),
    leader.show('quorum/is_leader')];
  const before = state();
  fs.chmodSync(keyOf(third), 0o644);
  await mountFails(t, third, `cluster_key=${keyOf(third)}`, /mode 0644/);
  fs.chmodSync(keyOf(third), 0o600);
  const keylessFrom = capture.packets().length;
  await mountFails(t, third, 'cluster_key=none', /mismatch: .* this mount has none/);
  await logged(t, [leader], /refused from .*: cluster key mismatch: .* the peer offered none/);
  await logged(t, members, /warn .*cluster key mismatch: the peer has key/,
    () => mountFails(t, third, `cluster_key=${wrong}`, /mismatch: the peer has key \w+, /));
  t.strictSame(state(), before, 'no new term, leader or mount');
  await mount(third);

  for (const step of ['--add', '--retire']) {
    const keys = await keygen(step, master);
    for (const n of step === '--add' ? members : members.toReversed()) {
      fs.copyFileSync(master, keyOf(n));
      await until(() => n.show('cluster_key') === keys.map((id) => `key ${id}\n`).join(''),
        `node ${n.nr} has reread its key file`);
      works(follower, third);
    }
  }
  t.strictSame([termOf(leader), leader.isLeader], [before[0], true], 'rotation elects no leader');
  fs.writeFileSync(keyOf(follower), 'scoutfs-key-1:0');
  await logged(t, [follower], /line 1: not a cluster key.*keeping the loaded keys/);
  t.equal(await keyFinding(follower), 'warning');
  fs.copyFileSync(master, keyOf(follower));

  // The leader's port is free once it has left, so its datagrams can be sent again from there.
  await leader.umount();
  await cluster.newLeader(leader);
  works(third, follower);
  const sent = (from: ClusterNode, to: ClusterNode): Captured[] => capture.packets()
    .filter((p) => p.protocol === 'udp' && p.from === from.host.addr && p.to === to.host.addr);
  const silentMs = (): number => 1000 * Number(new RegExp(
    `last_recv from ${leader.nr} .* secs_since (\\S+)`).exec(follower.show('quorum/status'))?.[1]);
  const [wasSilentMs, startMs] = [silentMs(), performance.now()];
  const term = termOf(follower);
  const heartbeats = sent(leader, follower).slice(-11, -1);
  const [program = '', ...words] = leader.host.prefix;
  await logged(t, [follower], /refused from .*: a replayed or reordered datagram/, () => {
    execFileSync(program, [...words, process.execPath, '-e', RESEND,
      leader.host.addr, String(sent(follower, leader)[0]?.toPort),
      follower.host.addr, String(heartbeats[0]?.toPort),
    ], { input: heartbeats.map((p) => p.payload.toString('hex')).join(' ') });
  });
  const expectedMs = wasSilentMs + performance.now() - startMs;
  t.ok(silentMs() >= expectedMs - 1, 'no replayed datagram has reached the election agent');
  t.equal(termOf(follower), term);

  await cluster.umountAll();
  // The member without a key has sent its greeting in plaintext, before the wrong key was tried.
  const packets = capture.packets();
  const keylessTo = packets.findIndex((p) => p.payload.includes(wrongId, 0, 'hex'));
  packets.splice(keylessFrom, keylessTo - keylessFrom);
  const udp = packets.filter((p) => p.protocol === 'udp');
  t.ok(udp.length > 50 && packets.length - udp.length > 50, 'both protocols were captured');
  t.ok(udp.every((p) => isKeyed(p.payload)), 'every datagram is sealed');
  t.strictSame(ids.flatMap((id) => leaks(packets, id)), [], 'no fsid or rid is visible');
  t.strictSame(cluster.loggedErrors().filter((l) => !/mismatch|0644/.test(l)), []);
  t.strictSame(await cluster.check(), []);
});
