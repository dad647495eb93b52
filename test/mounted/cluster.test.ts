/**
 * `scoutfs cluster` on real mounts: the members, leader and mounts of a three-node cluster. Also
 * its output and the logs while operations wait for a stopped mount, a lost server, or a device
 * that rejects writes.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Cluster, ClusterWait } from '../../host/admin/cluster_view.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { Rig, freePort, skipWithoutFuse } from '../lib/mounted.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse();
const TIMEOUT_MS = 240_000;
const HEARTBEAT = 'quorum_heartbeat_timeout_ms=5000';
const LINE = /^scoutfs: cluster: .+\n$/;

const addressOf = (node: ClusterNode): string => `${node.host.addr}:${node.port}`;

/** The only cluster that a host sees. */
async function clusterOf(node: ClusterNode | Rig, ...args: string[]): Promise<Cluster> {
  const r = await node.scoutfs('cluster', '--json', ...args);
  if (r.status !== 0) throw new Error(r.err);
  const { clusters } = JSON.parse(r.out) as { clusters: Cluster[] };
  const [only] = clusters;
  if (only === undefined || clusters.length !== 1) throw new Error(`${clusters.length} clusters`);
  return only;
}

/** What waits, as soon as something of that kind does. */
async function waitOf(node: ClusterNode | Rig, kind: string, text: RegExp): Promise<ClusterWait> {
  let found: ClusterWait | undefined;
  await until(async () => {
    found = (await clusterOf(node)).waiting.find((w) => w.kind === kind && text.test(w.text));
    return found !== undefined;
  }, `a wait for ${kind}`);
  if (found === undefined) throw new Error('unreachable');
  return found;
}

void t.test('no mounted volume, and invalid arguments', { skip }, async (tt) => {
  const rig = new Rig('cluster-none');
  tt.teardown(() => { rig.end(); });
  const none = rig.scoutfs('cluster');
  tt.match(none, { status: 1, out: '', err: LINE });
  tt.match(none.err, /no volume is mounted on this host \(searched .*run\)/);
  tt.match(rig.scoutfs('cluster', rig.mnt), { status: 1, out: '', err: /mnt: no volume is mounted/ });
  tt.match(rig.scoutfs('cluster', join(rig.dir, 'x')), { status: 1, err: /x: No such file/ });
  tt.match(rig.scoutfs('cluster', 'a', 'b'), { status: 2, err: /too many arguments/ });
});

void t.test('an unmount that times out', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('cluster-umount');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  fs.writeFileSync(join(rig.mnt, 'file'), 'text');
  process.kill(rig.daemonPid, 'SIGSTOP');
  const late = rig.scoutfs('umount', '-t', '2', rig.mnt);
  process.kill(rig.daemonPid, 'SIGCONT');
  tt.match(late, { status: 1, err: /^scoutfs: umount: .*mnt: not finished after 2 s: .+\n$/ });
  await until(() => {
    if (rig.daemonPid !== 0) rig.scoutfs('umount', rig.mnt);
    return rig.daemonPid === 0;
  }, 'nothing is left of it');
  tt.strictSame(rig.check(), [], 'the volume is consistent');
});

void t.test('three members', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.make('cluster', { members: 3 });
  tt.teardown(() => cluster.end());
  const { nodes } = cluster;
  const [a, b, c] = [cluster.node(0), cluster.node(1), cluster.node(2)];
  // Two of three elect: the first mount waits for the second.
  const first = a.start(a.mountArgs(HEARTBEAT));
  await until(() => a.pid !== 0, 'the record of the first');
  await b.mount(HEARTBEAT);
  tt.equal(await first.ended, 0, first.err);
  await c.mount(HEARTBEAT);

  const all = await clusterOf(a);
  tt.equal(all.members?.length, 3);
  tt.strictSame(all.members?.map((m) => m.address), nodes.map(addressOf));
  tt.strictSame(all.members?.map((m) => m.rid), nodes.map((n) => n.rid));
  tt.strictSame(all.members?.map((m) => m.mountPoint), nodes.map((n) => n.mnt));
  tt.ok(all.members?.every((m) => m.alive === true), 'all are alive');
  tt.strictSame(all.members?.map((m) => m.state).sort(), ['begun', 'begun', 'leader']);
  tt.strictSame(all.mounts?.map((m) => m.rid).sort(), nodes.map((n) => n.rid).sort());
  tt.ok(all.mounts?.every((m) => m.state === 'connected' && m.member));
  const leader = nodes[all.leader?.slot ?? -1];
  if (leader === undefined) throw new Error('no leader');
  tt.match(all.leader, { address: addressOf(leader), rid: leader.rid });
  const [follower, other] = nodes.filter((n) => n !== leader);
  if (follower === undefined || other === undefined) throw new Error('no followers');
  const one = await clusterOf(a, follower.mnt);
  tt.equal(one.mounts, null, 'only the leader knows them');
  tt.equal(one.here.length, 1);
  tt.match(one.here[0], { rid: follower.rid, slot: follower.nr, answers: true, role: 'follower' });
  const heard = one.members?.[leader.nr];
  tt.ok(heard?.alive === true && (heard.heardSecs ?? 9) < 2, 'the leader\'s heartbeats');
  const text = (await a.scoutfs('cluster')).out;
  tt.match(text, new RegExp(`^volume [0-9a-f]{16}: led by slot ${leader.nr} at .* in term \\d+\n`));
  tt.match(text, new RegExp(`^  ${leader.nr} +${addressOf(leader)} +leader +yes +`, 'm'));
  tt.match(text, new RegExp(`^  ${follower.rid}  127[.0-9]+:\\d+ +yes +connected +`, 'm'));

  await waitsForMount(tt, leader, follower, other);
  await waitsForServer(tt, leader, follower, other);
  // Neither of the last two of three may leave without the other.
  const leaving = follower.start(['umount', follower.mnt]);
  await waitOf(follower, 'farewell', new RegExp(`rid ${follower.rid}`));
  await until(() => /waiting: the last quorum members/.test(leaving.err),
    'umount reports its wait');
  tt.equal((await other.scoutfs('umount', other.mnt)).status, 0, 'unmounted');
  tt.equal(await leaving.ended, 0, leaving.err);
  tt.strictSame(await cluster.check(), [], 'the volume is consistent');
});

type Test = Pick<typeof t, 'equal' | 'match' | 'ok' | 'strictSame'>;

/** A stopped mount holds a lock that another one wants. */
async function waitsForMount(tt: Test, leader: ClusterNode, follower: ClusterNode,
  other: ClusterNode): Promise<void> {
  fs.mkdirSync(join(other.mnt, 'theirs'));
  const rid = other.rid;
  other.stop();
  const work = fs.promises.mkdir(join(follower.mnt, 'theirs', 'ours'));
  const lock = await waitOf(leader, 'lock_request', /waits_for/);
  tt.match(lock.text, new RegExp(`rid ${follower.rid} waits_for .*${rid}`), 'waiter and holder');
  tt.equal(lock.mountPoint, leader.mnt, 'the server knows');
  tt.match(await waitOf(leader, 'lock', /waiters/), { mountPoint: follower.mnt }, 'and the mount');
  const stopped = await clusterOf(leader);
  tt.equal(stopped.members?.[other.nr]?.alive, false);
  tt.match(stopped.waiting.find((w) => w.kind === 'daemon'),
    { mountPoint: other.mnt, text: /process \d+ is stopped/ });
  tt.equal(stopped.here.find((h) => h.mountPoint === other.mnt)?.answers, false);
  tt.match((await leader.scoutfs('cluster', other.mnt)).out, /leader unknown/, 'asked alone');
  await until(() => / warn .* waiting: .*lock for \d+ s/.test(follower.logText()),
    'a line in the log');
  tt.match((await leader.scoutfs('cluster')).out, /^ {2}\d+\.\ds +lock_request +/m);
  other.resume();
  await work;
  await until(() => follower.logText().includes('no longer waiting'), 'the end in the log');
  tt.strictSame((await clusterOf(leader)).waiting.filter((w) => w.secs >= 1), [],
    'nothing waits any more');
}

/** The leader dies: until another one serves, operations wait for a server. */
async function waitsForServer(tt: Test, leader: ClusterNode, follower: ClusterNode,
  other: ClusterNode): Promise<void> {
  // Do not wait for its exit: the waits below last only until the heartbeat timeout.
  process.kill(leader.pid, 'SIGKILL');
  const work = fs.promises.statfs(follower.mnt);
  const server = await waitOf(follower, 'server', /no server/);
  tt.ok([follower.mnt, other.mnt].includes(server.mountPoint));
  tt.match(await waitOf(follower, 'request', /STATFS/), { mountPoint: follower.mnt });
  await work;
  const after = await clusterOf(follower);
  tt.ok([follower.nr, other.nr].includes(after.leader?.slot ?? -1), 'another one leads');
  await until(async () => (await clusterOf(follower)).waiting.length === 0,
    'the end of recovery');
  tt.strictSame((await clusterOf(follower)).mounts?.map((m) => m.rid).sort(),
    [follower.rid, other.rid].sort(),
    'the dead one is gone');
}

void t.test('a device that rejects writes', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('cluster-device');
  tt.teardown(() => { rig.end(); });
  const small = join(rig.dir, 'small');
  fs.mkdirSync(small);
  const mounted = spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=64M', 'none', small]);
  if (mounted.status !== 0) {
    tt.pass('a full device', { skip: `cannot mount a tmpfs: ${mounted.stderr.toString().trim()}` });
    return;
  }
  tt.teardown(() => { spawnSync('umount', ['-l', small]); });
  const meta = join(small, 'meta.img');
  fs.writeFileSync(meta, '');
  fs.truncateSync(meta, 8 * 1024 ** 3);
  rig.makeImages();
  rig.must('mkfs', '-A', '-f', '-Q', `0,127.0.0.1,${await freePort()}`, meta, rig.data);
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${meta},quorum_slot_nr=0`, rig.data,
    rig.mnt);
  fs.writeFileSync(join(rig.mnt, 'before'), 'x');
  const full = fs.openSync(join(small, 'ballast'), 'w');
  try {
    for (;;) fs.writeSync(full, Buffer.alloc(65536));
  } catch {
    // the file system is full
  }
  fs.closeSync(full);
  const fd = fs.openSync(join(rig.mnt, 'before'), 'r');
  // A commit may come, and stop them, at any moment.
  const created = Promise.all(Array.from({ length: 2000 },
    (_, i) => fs.promises.writeFile(join(rig.mnt, `file${i}`), 'x')));
  const synced = new Promise<void>((resolve, reject) => {
    fs.fsync(fd, (e) => { if (e === null) resolve(); else reject(e); });
  });
  const wait = await waitOf(rig, 'commit', /is failing/);
  tt.match(wait.text, /^(commit|open transaction) is failing: .*(meta\.img|COMMIT_LOG_TREES)/);
  await until(() => / warn .* waiting: .*commit/.test(rig.logText()), 'a line in the log');
  fs.rmSync(join(small, 'ballast'));
  await Promise.all([created, synced]);
  fs.closeSync(fd);
  tt.strictSame((await clusterOf(rig)).waiting.filter((w) => w.secs >= 1), []);
  rig.umount();
});
