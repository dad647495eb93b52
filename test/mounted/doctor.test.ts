/**
 * `scoutfs doctor` on real mounts: no findings on a healthy cluster, and a table of real faults
 * that it must report. Faults that cannot be produced on this machine are in
 * test/cli/doctor.test.ts.
 */
import { spawn, spawnSync } from 'node:child_process';
import { createSocket } from 'node:dgram';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { CheckedFinding } from '../../host/admin/doctor/examine.js';
import { COMMANDS } from '../../host/cli/commands.js';
import { main } from '../../host/cli/frame.js';
import { QUORUM_BLKNO } from '../../host/core/constants.js';
import { BLOCK_SM_SIZE } from '../../host/core/format.js';
import { realEnv } from '../../host/env/env.js';
import { decodeQuorumBlock, encodeQuorumBlock } from '../../host/server/quorum/quorum_block.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { Rig, freePort, sh, skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { NetHosts, skipWithoutNetns } from '../lib/netns.js';
import { setXattr } from '../lib/posix.js';
import { tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

t.setTimeout(600_000);
const skip = skipWithoutFuse();
const TIMEOUT_MS = 240_000;
const GIB = 1024 ** 3;
const SRCH_LOGS = 24;
const ORPHANS = 256;

/** A fault, and the finding that doctor must report for it. */
type Row = readonly [what: string, check: string, level: 'warning' | 'trouble', says: RegExp];

interface Said {
  worst: string;
  findings: CheckedFinding[];
}

/** Runs the command in this process. */
async function doctor(runDir: string, ...args: string[]):
Promise<{ status: number; said: Said; bad: CheckedFinding[] }> {
  let out = '';
  process.env['SCOUTFS_RUN_DIR'] = runDir;
  const status = await main(['doctor', '--json', ...args], COMMANDS, realEnv,
    { out: (text) => { out += text.toString(); }, err: (text) => { out += text; } });
  const said = JSON.parse(out) as Said;
  return { status, said,
    bad: said.findings.filter((f) => f.level === 'warning' || f.level === 'trouble') };
}

function names(tt: Pick<typeof t, 'ok' | 'fail'>, bad: readonly CheckedFinding[],
  rows: readonly Row[]): void {
  for (const [what, check, level, says] of rows) {
    const found = bad.find((f) => f.check === check && f.level === level &&
      says.test(`${f.subject}: ${f.text}`));
    if (found === undefined) tt.fail(`${what}: not named`, { bad });
    else tt.ok(found.advice !== '' || check === 'logs', `${what}: named, with what to do`);
  }
}

/** A datagram that no node sends, to a port of our own cluster. */
function sendNonsense(node: ClusterNode): Promise<void> {
  const slot = node.show('debug', 'members').split('\n')[node.nr] ?? '';
  const port = Number(/:(\d+) /.exec(slot)?.[1]);
  const socket = createSocket('udp4');
  return new Promise((resolve) => {
    socket.send('hello', port, node.host.addr, () => {
      socket.close();
      resolve();
    });
  });
}

/** More search files than are compacted. */
function leaveSrchLogs(cluster: ClusterMounts, marked: string): void {
  for (const n of cluster.nodes) fs.writeFileSync(n.control('srch', 'compact_delay_ms'), '60000');
  fs.writeFileSync(marked, '');
  for (let i = 0; i < SRCH_LOGS; i++) {
    setXattr(marked, `scoutfs.srch.n${i}`, Buffer.from('x'));
    cluster.rotateSrchLog(marked);
  }
}

void t.test('a cluster of three', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.start('doctor', { members: 3 });
  const held: number[] = [];
  const writer = spawn('/bin/sh', ['-c', `exec 3<>'${cluster.data}'; echo; exec sleep 600`],
    { stdio: ['ignore', 'pipe', 'ignore'] });
  tt.teardown(async () => {
    writer.kill('SIGKILL');
    for (const fd of held) fs.closeSync(fd);
    await cluster.end();
  });
  const leader = await cluster.newLeader();
  const [a, b] = cluster.nodes.filter((n) => n !== leader);
  if (a === undefined || b === undefined) throw new Error('no followers');
  await new Promise((resolve) => { writer.stdout.once('data', resolve); });
  const used = await doctor(cluster.run);
  names(tt, used.bad, [['another program writes to a device', 'other users', 'trouble',
    /sleep \(process \d+\) has it open for writing/]]);
  tt.equal(used.status, 2);
  writer.kill('SIGKILL');
  await new Promise((resolve) => { writer.once('exit', resolve); });
  const healthy = await doctor(cluster.run, leader.mnt);
  tt.strictSame([healthy.status, healthy.bad], [0, []], 'a healthy mount has no findings');
  tt.strictSame(healthy.said.findings.filter((f) => 'id' in f), [], 'ids are internal');
  // Beside this test others may let daemons die.
  const { bad: ofHost } = await doctor(cluster.run);
  tt.strictSame(ofHost.filter((f) => !f.text.startsWith('its daemon has died')), [],
    'nor of all three');

  leaveSrchLogs(cluster, leader.p('marked'));
  for (let i = 0; i < ORPHANS; i++) {
    held.push(fs.openSync(leader.p(`removed${i}`), 'w'));
    fs.unlinkSync(leader.p(`removed${i}`));
  }
  await cluster.merge();
  fs.writeFileSync(a.control('log_level'), 'debug');
  fs.writeFileSync(leader.control('debug', 'trigger', 'reclaim_skip_finalize'), '1');
  fs.writeFileSync(a.control('mount_options', 'quorum_heartbeat_timeout_ms'), '5000');
  await sendNonsense(b);
  const now = new Date().toISOString();
  fs.appendFileSync(a.log, `${now} error ${a.ident} commit failed\n2020-01-01T00:00:00.000Z error x\n`);
  fs.appendFileSync(leader.log, `${now} error ${a.ident} BTREE_STRUCT: block 7\n`);
  fs.truncateSync(b.log, GIB);
  const many = await doctor(cluster.run);
  names(tt, many.bad, [
    ['search files are not compacted', 'work left over', 'warning', /2\d srch files are waiting/],
    ['removed files are held open', 'work left over', 'warning', /256 or more unlinked files/],
    ['the log level', 'settings', 'warning', /log level is debug/],
    ['a trigger', 'settings', 'warning', /reclaim_skip_finalize is armed/],
    ['different timeouts', 'timeouts', 'warning', /\(10000, 5000\)|\(5000, 10000\)/],
    ['nonsense from a peer', 'peers', 'warning', /rejected 1 invalid messages/],
    ['an error in a log', 'logs', 'warning', /commit failed/],
    ['corruption in a log', 'logs', 'trouble', /BTREE_STRUCT/],
    ['a log that is not rotated', 'logs', 'warning', /has grown to 1\.0 GiB/],
  ]);
  tt.notOk(many.bad.some((f) => f.text.includes('2020')), 'errors of long ago are none');
  const { bad: ofOne } = await doctor(cluster.run, leader.mnt);
  tt.notOk(ofOne.some((f) => f.check === 'logs'), 'nor are those of another mount');
  for (const fd of held.splice(0)) fs.closeSync(fd);
  await hostsGo(tt, cluster, leader, a, b);
});

/** Members leave, hang and die. */
async function hostsGo(tt: Pick<typeof t, 'ok' | 'fail' | 'match'>, cluster: ClusterMounts,
  leader: ClusterNode, a: ClusterNode, b: ClusterNode): Promise<void> {
  await b.umount();
  names(tt, (await doctor(cluster.run)).bad, [['one of three is unmounted', 'members', 'warning',
    /2 of 3 members are up and 2 are needed/]]);
  fs.mkdirSync(a.p('theirs'));
  fs.writeFileSync(a.p('image'), 'x');
  a.stop();
  // It ends with the cluster.
  void fs.promises.mkdir(leader.p('theirs', 'ours')).catch(() => undefined);
  await until(() => /^lock secs_since 1\d\./m.test(leader.show('debug', 'pending')),
    'a mount has waited for the lock for long');
  names(tt, (await doctor(cluster.run)).bad, [
    ['too few members answer', 'members', 'trouble', /1 of 3 members are up/],
    ['a daemon is stopped', 'daemons', 'trouble', /mnt\d: its daemon \(process \d+\) is stopped/],
    ['a mount waits for its lock', 'waits', 'trouble', /has waited for lock/],
  ]);
  const hung = await doctor(cluster.run, a.p('image'), cluster.data);
  names(tt, hung.bad, [['a device that hangs', 'devices', 'trouble', /image: is not responding/]]);
  await a.kill();
  const dead = await doctor(cluster.run, a.mnt);
  names(tt, dead.bad, [['a daemon has died', 'daemons', 'trouble', /has died: processes get/]]);
}

/** All of it in one archive, with names and without. */
function reports(tt: Pick<typeof t, 'match' | 'notMatch' | 'equal'>, rig: Rig): void {
  const texts = ['open.tar.gz', 'shown.tar.gz'].map((name) => {
    const path = join(rig.dir, name);
    rig.must('report', path, ...name === 'open.tar.gz' ? ['--names'] : []);
    tt.equal(fs.statSync(path).mode & 0o777, 0o600, 'for its owner only');
    return sh(`tar -tzf '${path}'; tar -xzOf '${path}'`);
  });
  const worker = JSON.parse(rig.must('--doctor-worker')) as Said;
  tt.match(worker.findings.map((f) => f.id).join(), 'two_slots', 'the worker of --notify has ids');
  const [open = '', shown = ''] = texts;
  for (const text of texts) {
    for (const part of [/^scoutfs-report-[\d-]+\/README$/m, /\/mounts\/f\.\w+\.r\.\w+\/options$/m,
      /\/counters\/trans_commit_fsync$/m, / info f\..* mounted /, /^Linux version/m, /two quorum slots/,
      /"quorumSlots"/]) tt.match(text, part);
  }
  tt.match(open, /in use: .*secret plan: a\.txt open/);
  tt.match(open, /"check": ?"quorum",\s*"level"/, 'the id of a finding is internal');
  tt.match(open, rig.meta);
  tt.notMatch(shown, /secret|scoutfs-doctor|data\.img/, 'names are taken out');
  tt.match(shown, /mounted <data device \d+> at <mount point \d+>/, 'and can be distinguished');
  tt.match(rig.scoutfs('report', join(rig.dir, 'open.tar.gz')),
    { status: 1, err: /^scoutfs: report: .*open\.tar\.gz: File exists\n$/ });
}

/** Hosts in separate network namespaces, none of which runs scoutfs-fenced. */
void t.test('three hosts', { skip: skipUnlessNightly() || skipWithoutNetns(),
  timeout: TIMEOUT_MS }, async (tt) => {
  const { dir, remove } = tempDir('doctor-hosts');
  const net = new NetHosts(dir, 3);
  const cluster = await ClusterMounts.start('doctor-hosts', { members: 3, hosts: net.hosts });
  tt.teardown(async () => {
    await cluster.end();
    net.end();
    remove();
  });
  const ask = async (node: ClusterNode): Promise<CheckedFinding[]> =>
    (JSON.parse((await node.scoutfs('doctor', '--json', node.mnt)).out) as Said).findings
      .filter((f) => f.level === 'warning' || f.level === 'trouble');
  const leader = await cluster.newLeader();
  const [follower] = cluster.nodes.filter((n) => n !== leader);
  if (follower === undefined) throw new Error('no follower');
  const healthy = await ask(follower);
  names(tt, healthy,
    [['no fencing daemon', 'fence agent', 'warning', /scoutfs-fenced is not running/]]);
  tt.equal(healthy.length, 1, 'nothing else');
  net.partition(follower.nr);
  await until(async () => (await ask(follower))
    .filter((f) => f.check === 'packets' || f.text.startsWith('no heartbeat')).length === 2,
  'packets get lost');
  names(tt, await ask(follower), [
    ['a host is partitioned', 'members', 'trouble', /no heartbeat from the leader for \d+ s/],
    ['its packets get lost', 'packets', 'warning', /unacknowledged after \d+ retransmissions/],
  ]);
  net.reconnect(follower.nr);
  await until(async () => (await ask(follower)).length === 1, 'the host is back')
    .catch(async (e: unknown) => { tt.fail(String(e), { findings: await ask(follower) }); });
  await leader.kill();
  const next = await cluster.newLeader(leader);
  await until(() => /^fence /m.test(next.show('debug', 'pending')), 'a fence request');
  names(tt, await ask(next), [['a fence request waits for a fencing daemon', 'fencing', 'trouble',
    /fencing of 10\.77\.0\.\d, .*scoutfs-fenced is not running/]]);
});

/** Writes a future time into a quorum block of an unmounted volume. */
function letClockRunAhead(meta: string, slot: number): void {
  const fd = fs.openSync(meta, 'r+');
  const at = (QUORUM_BLKNO + slot) * BLOCK_SM_SIZE;
  const bytes = new Uint8Array(BLOCK_SM_SIZE);
  fs.readSync(fd, bytes, 0, bytes.length, at);
  const fsid = new DataView(bytes.buffer).getBigUint64(8, true);
  const block = decodeQuorumBlock(bytes, slot, fsid);
  for (const e of block.events) e.ts.sec += 3600n;
  fs.writeSync(fd, encodeQuorumBlock(block), 0, BLOCK_SM_SIZE, at);
  fs.closeSync(fd);
}

void t.test('a small volume with two slots', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('doctor');
  const tight = join(rig.dir, 'tight');
  tt.teardown(() => {
    spawnSync('umount', ['-l', tight]);
    rig.end();
  });
  rig.makeImages();
  const port = await freePort();
  rig.must('mkfs', '-A', '-Q', `0,127.0.0.1,${port}`, '-Q', `1,127.0.0.2,${port}`, rig.meta, rig.data);
  rig.mount();
  const held = fs.openSync(join(rig.mnt, 'secret plan: a.txt'), 'w');
  process.kill(rig.daemonPid, 'SIGTERM');
  await until(() => rig.daemonPid === 0, 'the daemon has left');
  tt.throws(() => { fs.closeSync(held); }, { code: 'ENOTCONN' });
  rig.mount();
  for (let size = 4 * GIB; size >= 1024 ** 2; size /= 2) {
    spawnSync('fallocate', ['-l', String(size), join(rig.mnt, `file${size}`)]);
  }
  const full = await doctor(rig.run, rig.mnt);
  names(tt, full.bad, [
    ['two slots', 'quorum', 'warning', /two quorum slots/],
    ['little metadata for two mounts', 'sizes', 'trouble', /are reserved for 2 mounts/],
    ['the data device is full', 'space', 'trouble', /left for data/],
  ]);
  reports(tt, rig);
  rig.umount();
  letClockRunAhead(rig.meta, 0);
  names(tt, (await doctor(rig.run, rig.meta, rig.data)).bad,
    [['a clock runs ahead', 'clock', 'warning', /slot 0 wrote a timestamp 3\d\d\d s in the future/]]);
  names(tt, (await doctor(rig.run, rig.data, rig.meta)).bad,
    [['the wrong device', 'devices', 'trouble', /is a data device, not a metadata device/]]);
  names(tt, (await doctor(rig.run, rig.meta, join(rig.dir, 'gone'))).bad,
    [['a device is gone', 'devices', 'trouble', /gone: does not exist/]]);
  rig.must('change-quorum-config', '-F', '-Q', `0,127.0.0.1,${port}`, '-Q', `1,192.0.2.1,${port}`,
    '-Q', `2,192.0.2.2,${port}`, rig.meta);
  names(tt, (await doctor(rig.run, rig.meta, rig.data)).bad, [['an address of each host', 'quorum',
    'trouble', /slot 0 has the loopback address 127\.0\.0\.1, which other hosts/]]);
  fs.truncateSync(rig.data, GIB);
  names(tt, (await doctor(rig.run, rig.meta, rig.data)).bad,
    [['a device has shrunk', 'devices', 'trouble', /is more than .*data\.img has/]]);
  fs.mkdirSync(tight);
  if (spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=64M', 'none', tight]).status !== 0) {
    tt.pass('a sparse image that cannot grow', { skip: 'cannot mount a tmpfs' });
    return;
  }
  const image = join(tight, 'data.img');
  fs.writeFileSync(image, '');
  fs.truncateSync(image, 4 * GIB);
  names(tt, (await doctor(rig.run, rig.meta, image)).bad,
    [['no room below an image', 'image files', 'warning', /has 64\.0 MiB left/]]);
});

void t.test('a log in /dev/shm is a file like any other', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.make('doctor-shm', { members: 1 });
  const dir = fs.mkdtempSync('/dev/shm/scoutfs-doctor-');
  tt.teardown(async () => {
    await cluster.end();
    fs.rmSync(dir, { recursive: true });
  });
  const node = cluster.node(0);
  const log = join(dir, 'log');
  await node.must(...node.mountArgs().map((word) => word === node.log ? log : word));
  fs.appendFileSync(log, `${new Date().toISOString()} error ${node.ident} commit failed\n`);
  names(tt, (await doctor(cluster.run, node.mnt)).bad,
    [['an error in it', 'logs', 'warning', /^\/dev\/shm\/.*commit failed/]]);
});
