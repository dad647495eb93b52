/**
 * flock(2) and fcntl(2) locks on three real mounts: compared with a local file system, under
 * failover, and as SQLite uses them. The system calls are in `test/lib/file_locks.py`.
 */
import { spawn } from 'node:child_process';
import type { ChildProcessWithoutNullStreams } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import type { CheckedFinding } from '../../host/admin/doctor/examine.js';
import type { FileLocks } from '../../host/admin/file_lock_view.js';
import type { ClusterNode } from '../lib/clustermounts.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { skipWithout, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir } from '../lib/shared.js';
import { until } from '../lib/until.js';
import { TIMEOUT_MS, size } from './kit.js';

const WAIT_MS = size(120_000, 1_800_000);

/** A running scenario of the Python script. */
class Script {
  readonly ended: Promise<unknown>;
  private readonly child: ChildProcessWithoutNullStreams;
  private out = '';
  private err = '';
  private taken = 0;

  constructor(...args: (string | number)[]) {
    this.child = spawn('python3', ['-B', join(repoDir, 'test/lib/file_locks.py'),
      ...args.map(String)]);
    this.child.stdout.on('data', (bytes: Buffer) => { this.out += bytes.toString(); });
    this.child.stderr.on('data', (bytes: Buffer) => { this.err += bytes.toString(); });
    this.child.stdin.on('error', () => undefined);
    this.ended = new Promise((resolve) => { this.child.on('close', resolve); });
  }

  get pid(): number | undefined {
    return this.child.pid;
  }

  get lines(): string[] {
    return this.out.split('\n').slice(0, -1);
  }

  send(line: string): void {
    this.child.stdin.write(`${line}\n`);
  }

  async next(): Promise<string> {
    await until(() => this.lines.length > this.taken || this.err !== '', 'a result', WAIT_MS);
    return this.lines[this.taken++] ?? this.err;
  }

  call(line: string): Promise<string> {
    this.send(line);
    return this.next();
  }

  /** @returns `ok`, or why it failed */
  async result(): Promise<string> {
    await this.ended;
    return this.err + (this.lines.at(-1) ?? '');
  }

  stop(): Promise<string> {
    this.child.stdin.end();
    return this.result();
  }
}

async function fileLocks(node: ClusterNode): Promise<FileLocks | undefined> {
  return (JSON.parse(await node.must('cluster', '--json')) as
    { clusters: { fileLocks: FileLocks }[] }).clusters[0]?.fileLocks;
}

/** A new directory, as each mount sees it. */
function directory(cluster: ClusterMounts, name: string): string[] {
  fs.mkdirSync(cluster.node(0).p(name));
  return cluster.nodes.map((n) => n.p(name));
}

/** The leader, then the two others. */
async function roles(cluster: ClusterMounts): Promise<[ClusterNode, ClusterNode, ClusterNode]> {
  const leader = await cluster.newLeader();
  return [leader, cluster.node((leader.nr + 1) % 3), cluster.node((leader.nr + 2) % 3)];
}

/** Call shortly before `killLeader`: the timeout applies from the next heartbeat. */
function hastenFailover(cluster: ClusterMounts): void {
  cluster.setHeartbeatTimeout(3000);
}

async function killLeader(leader: ClusterNode): Promise<void> {
  await leader.kill();
  await leader.cluster.newLeader(leader);
  leader.cluster.setHeartbeatTimeout();
}

async function mountAgain(node: ClusterNode): Promise<void> {
  await node.umount();
  await node.mount();
}

/** The acknowledged rows that are not in the database, which must be consistent. */
async function lostRows(tt: Test, path: string, writers: readonly Script[]): Promise<string[]> {
  const reader = new Script('sqlite_read', path);
  tt.equal(await reader.result(), 'ok', 'integrity_check passes');
  const stored = new Set(reader.lines);
  const acknowledged = writers.flatMap((w) => w.lines).filter((line) => line !== 'ok');
  tt.comment(`${acknowledged.length} acknowledged rows`);
  return acknowledged.filter((row) => !stored.has(row));
}

async function failover(tt: Test, cluster: ClusterMounts): Promise<void> {
  const [leader, a, b] = await roles(cluster);
  const [holder, waiter, doomed, heir] = [new Script('serve', a.p('kept')),
    new Script('serve', b.p('kept')), new Script('serve', leader.p('lost')),
    new Script('serve', b.p('lost'))];
  const all = [holder, waiter, doomed, heir];
  tt.teardown(() => Promise.all(all.map((s) => s.stop())));
  tt.strictSame([await holder.call('flock wait'), await holder.call('POSIX wait'),
    await doomed.call('OFD wait')], ['ok', 'ok', 'ok']);
  waiter.send('flock wait');
  heir.send('OFD wait');
  await until(() => leader.show('debug', 'server_file_locks').split('waiting').length === 3,
    'both wait');

  const { ino } = fs.statSync(a.p('kept'));
  const flock = { ino, kind: 'flock', mode: 'exclusive', start: '0', end: 'eof', uid: 0 };
  const waiting = { ...flock, state: 'waiting', rid: b.rid, mountPoint: b.mnt, pid: waiter.pid };
  const flocks = (shown?: FileLocks): unknown => shown?.locks.filter((l) => l.kind === 'flock');
  tt.strictSame(flocks(await fileLocks(leader)),
    [{ ...flock, state: 'held', rid: a.rid, mountPoint: a.mnt, pid: holder.pid }, waiting],
    'cluster lists holder and waiter');
  tt.match(await b.must('cluster', b.mnt),
    new RegExp(`only the leader lists those.*\\n.*\\n(.*\\n)? +${ino} +waiting +flock +exclusive`),
    'a follower lists its own');

  hastenFailover(cluster);
  // No other mount reads this database, so only the unlock commits the journal's removal.
  await new Script('sqlite_create', leader.p('solo.db'), 'delete').result();
  const writer = new Script('sqlite_serve', leader.p('solo.db'), leader.pid);
  all.push(writer);
  tt.equal(await writer.call('last'), 'last');
  await killLeader(leader);
  tt.equal(await heir.next(), 'ok', 'the dead mount\'s lock goes to its waiter');
  const probe = new Script('serve', b.p('kept'));
  all.push(probe);
  tt.strictSame([await probe.call('flock try'), await probe.call('POSIX try'), waiter.lines],
    ['EAGAIN', 'EAGAIN', []], 'the survivor keeps its locks');
  await holder.call('flock unlock');
  tt.equal(await waiter.next(), 'ok', 'a wait survives the failover');
  tt.strictSame(await lostRows(tt, a.p('solo.db'), [writer]), [], 'the last transaction stays');
  await Promise.all([doomed.stop(), writer.stop()]);
  await mountAgain(leader);
}

async function rollbackJournal(tt: Test, cluster: ClusterMounts): Promise<void> {
  const [leader, a, b] = await roles(cluster);
  const name = 'journal.db';
  tt.equal(await new Script('sqlite_create', a.p(name), 'delete').result(), 'ok');
  const writers = [leader, a, b, b].map((n, i) => new Script('sqlite_write', n.p(name), i));
  tt.teardown(() => Promise.all(writers.map((w) => w.stop())));
  const progress = async (of: Script[]): Promise<void> => {
    const goals = of.map((w) => w.lines.length + size(3, 100));
    const ended = Promise.race(of.map((w) => w.ended));
    let hasEnded = false;
    void ended.then(() => { hasEnded = true; });
    await until(() => hasEnded || of.every((w, i) => w.lines.length >= (goals[i] ?? 0)),
      'every writer has stored more rows', WAIT_MS);
  };
  hastenFailover(cluster);
  await progress(writers);
  await killLeader(leader);
  await progress(writers.slice(1));
  const results = await Promise.all(writers.map((w) => w.stop()));
  tt.strictSame(results.slice(1), ['ok', 'ok', 'ok'], 'the surviving writers had no error');
  tt.strictSame(await lostRows(tt, a.p(name), writers), [], 'every acknowledged row is there');
  await mountAgain(leader);
}

/**
 * A commit ends with a store to the mapped index, which SQLite never syncs, and does not rebuild
 * while another connection is open.
 */
async function writeAheadLog(tt: Test, cluster: ClusterMounts): Promise<void> {
  const [leader, a] = await roles(cluster);
  tt.equal(await new Script('sqlite_create', a.p('wal.db'), 'wal').result(), 'ok');
  const [survivor, doomed] = [new Script('sqlite_serve', a.p('wal.db')),
    new Script('sqlite_serve', leader.p('wal.db'), leader.pid)];
  const both = [survivor, doomed];
  tt.teardown(() => Promise.all(both.map((s) => s.stop())));
  for (const [i, s] of [...both, ...both].entries()) await s.call(`row ${i}`);
  hastenFailover(cluster);
  tt.strictSame(await lostRows(tt, a.p('wal.db'), both), [], 'correct while no mount fails');
  await doomed.call('last');
  await killLeader(leader);
  tt.equal(await survivor.call('later'), 'later');
  tt.strictSame(await lostRows(tt, a.p('wal.db'), both), [], 'a crash loses no transaction');
  await doomed.stop();
  await mountAgain(leader);
}

async function localOption(tt: Test, cluster: ClusterMounts): Promise<void> {
  const [, a, b] = await roles(cluster);
  await a.remount('locks=local');
  const scripts = [b, a, a].map((n) => new Script('serve', n.p('local')));
  const results = [];
  for (const s of scripts) results.push(await s.call('flock try'), await s.call('POSIX try'));
  tt.strictSame(results, ['ok', 'ok', 'ok', 'ok', 'EAGAIN', 'EAGAIN'], 'only within the mount');
  await Promise.all(scripts.map((s) => s.stop()));
  const { findings } = JSON.parse((await a.scoutfs('doctor', '--json', a.mnt)).out) as
    { findings: CheckedFinding[] };
  tt.match(findings.filter((f) => f.check === 'file locks'),
    [{ level: 'note', subject: a.mnt, text: /locks=local/ }]);
}

const skip = skipWithoutFuse() || skipWithout('python3');

t.setTimeout(TIMEOUT_MS);
void t.test('locks are released on exit and close', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.start('file-lock-exits', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [leader, client] = [cluster.node(0), cluster.node(1)];
  tt.equal(await new Script('no_leader', leader.pid, client.mnt).result(), 'ok', 'no leader');
  await client.umount();
  for (const kind of ['flock', 'POSIX', 'OFD']) {
    tt.equal(await new Script('close_commits', kind, leader.pid, leader.mnt).result(), 'ok');
    await leader.kill();
    await mountAgain(leader);
    tt.strictSame(fs.readdirSync(leader.p(kind)), ['db'], `closing commits under ${kind}`);
  }
});

void t.test('file locks on 3 mounts', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.start('file-locks', { members: 3 });
  tt.teardown(() => cluster.end());
  const passes = async (name: string, ...args: (string | number)[]): Promise<void> => {
    const dirs = directory(cluster, `${name}${args[0] ?? ''}`);
    tt.equal(await new Script(name, ...args, ...dirs).result(), 'ok', `${name} ${args[0] ?? ''}`);
  };
  for (let seed = 1; seed <= size(1, 20); seed++) {
    await passes('random_operations', seed, size(1000, 10_000),
      fs.mkdtempSync(join(cluster.dir, 'local')));
  }
  for (const name of ['waits', 'deadlock', 'closing']) await passes(name);
  await passes('creating', size(10, 200));
  await passes('handover', size(6, 500));
  const how = { timeout: TIMEOUT_MS };
  await tt.test('failover', how, (at) => failover(at, cluster));
  await tt.test('SQLite with a rollback journal', how, (at) => rollbackJournal(at, cluster));
  await tt.test('SQLite in WAL mode', how, (at) => writeAheadLog(at, cluster));
  await tt.test('locks=local', how, (at) => localOption(at, cluster));
  await cluster.umountAll();
  tt.strictSame(await cluster.check(), [], 'check is clean');
});
