/**
 * The fencing daemon on real mounts, with two hosts that share only the network and the devices.
 * One is stopped. The other is elected, but may serve only after the administrator's program has
 * fenced the first.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { spawnSync } from 'node:child_process';
import t from 'tap';
import { ClusterMounts } from '../lib/clustermounts.js';
import { isRunning, skipWithoutFuse } from '../lib/mounted.js';
import { programPath, tempDir } from '../lib/shared.js';
import { until } from '../lib/until.js';

const skip = skipWithoutFuse();
/** Least that may be given. */
const HEARTBEAT = 'quorum_heartbeat_timeout_ms=2000';

/** A fence program that logs its arguments and environment to a file, then runs `action`. */
function program(dir: string, name: string, action: string): string {
  const path = join(dir, name);
  fs.writeFileSync(path, '#!/bin/sh\n' +
    `{ echo "args $*"; echo "rid $SCOUTFS_FENCED_REQ_RID"; echo "ip $SCOUTFS_FENCED_REQ_IP"
  echo "extra $EXTRA $HIDDEN"; } >> ${dir}/calls\n${action}\n`);
  fs.chmodSync(path, 0o755);
  return path;
}

function calls(dir: string): string[] {
  const path = join(dir, 'calls');
  return fs.existsSync(path) ? fs.readFileSync(path, 'utf8').trim().split('\n') : [];
}

void t.test('the fence program fences a stopped leader', { skip }, async (tt) => {
  const { dir, remove } = tempDir('scoutfs-fenced-hosts');
  tt.teardown(remove);
  const hosts = [1, 2].map((i) =>
    ({ prefix: [], addr: `127.0.1.${i}`, runDir: join(dir, `run${i}`) }));
  const cluster = await ClusterMounts.make('fenced', { members: 2, hosts });
  tt.teardown(() => cluster.end());
  const [first, second] = [cluster.node(0), cluster.node(1)];
  tt.match(await first.scoutfs(...first.mountArgs(HEARTBEAT)),
    { status: 0, err: /^scoutfs: warning: two quorum slots: one vote wins.*\n$/ });
  tt.match(first.logText(), /warn .*two quorum slots/, 'in the log as well');
  await second.mount(HEARTBEAT);
  fs.writeFileSync(join(first.mnt, 'file'), 'text');
  // Left open for writing: the scan for open devices must not access the stopped mount.
  const fd = fs.openSync(join(first.mnt, 'file'), 'r+');
  fs.fsyncSync(fd);
  const [pid, rid] = [first.pid, first.rid];

  // It fails once: the request is in error, the server stops, and the next server retries.
  const run = program(cluster.dir, 'cut-off',
    `[ -e ${cluster.dir}/once ] || { touch ${cluster.dir}/once; exit 7; }
until grep -qs 1 ${second.control('fence', rid, 'progress')}; do sleep 0.05; done
kill -9 ${pid}
while ls /proc/${pid}/fd/* >/dev/null 2>&1; do sleep 0.05; done
exit 0`);
  const config = join(cluster.dir, 'fenced.conf');
  fs.writeFileSync(config, `SCOUTFS_FENCED_DELAY=0.2\nSCOUTFS_FENCED_RUN=${run}\n` +
    'SCOUTFS_FENCED_RUN_ARGS="-a \'b\' c"\nexport EXTRA="s p"\nHIDDEN=x\n');
  const daemon = second.start([],
    { program: programPath('scoutfs-fenced'), env: { SCOUTFS_FENCED_CONFIG_FILE: config } });
  tt.teardown(() => { daemon.child.kill('SIGKILL'); });
  await until(() => daemon.out.includes('SCOUTFS_FENCED_RUN_ARGS'), 'the start of the daemon');
  tt.match(daemon.out, /^\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\] started, /);
  tt.match(daemon.out, /\] SCOUTFS_FENCED_DELAY=0\.2\n/);

  first.stop();
  // Needs the server: it is answered when the stopped leader is gone.
  const work = fs.promises.mkdir(join(second.mnt, 'dir'));
  work.catch(() => undefined);
  await until(() => calls(cluster.dir).length >= 8, 'the second call');
  await work;
  // The local agent may see the death first: then the request is gone before the answer.
  await until(() => daemon.out.includes(`rid ${rid}: fenced`), 'the daemon logs success');
  const call = [`args -a 'b' c`, `rid ${rid}`, `ip ${first.host.addr}`, 'extra s p '];
  tt.strictSame(calls(cluster.dir).map((l) => l.trim()), [...call, ...call].map((l) => l.trim()),
    'arguments and environment, twice');
  tt.notOk(isRunning(pid), 'the program did its work');
  const ident = second.ident;
  tt.match(daemon.out, new RegExp(`server ${ident} fencing rid ${rid} at IP ${first.host.addr} ` +
    'for quorum_block_leader\n'));
  tt.match(daemon.err, new RegExp(`error: rid ${rid}: .*cut-off exited with status 7\n`));
  tt.match(daemon.out, new RegExp(`rid ${rid}: error\n`), 'the failure was written');
  tt.match(second.logText(), /server: could not start: .*fence/, 'and stopped the server');
  tt.equal(fs.readFileSync(join(second.mnt, 'file'), 'utf8'), 'text');
  tt.strictSame(fs.readdirSync(second.control('fence')), [], 'no request is left');

  try {
    fs.closeSync(fd);
  } catch {
    // its daemon is gone
  }
  daemon.child.kill('SIGTERM');
  tt.equal(await daemon.ended, 0, 'SIGTERM ends it');
  tt.match(daemon.out, /\] stopped\n$/);
  tt.equal((await second.scoutfs('umount', second.mnt)).status, 0);
  tt.strictSame(await cluster.check(), [], 'the volume is consistent');
});

void t.test('invalid configurations and --dry-run', async (tt) => {
  const { dir, remove } = tempDir('scoutfs-fenced');
  tt.teardown(remove);
  const env: NodeJS.ProcessEnv = {
    ...process.env, SCOUTFS_RUN_DIR: join(dir, 'run') };
  const fenced = (...args: string[]): { status: number | null; stdout: string; stderr: string } =>
    spawnSync(process.execPath, [programPath('scoutfs-fenced'), ...args],
      { encoding: 'utf8', env, timeout: 60_000 });
  const config = join(dir, 'conf');
  const refused = (text: string | null, why: RegExp, status = 1, ...args: string[]): void => {
    if (text !== null) fs.writeFileSync(config, text);
    const r = fenced(...args.length === 0 ? ['-c', config] : args);
    tt.match(r, { status, stdout: '', stderr: /^scoutfs: fenced: .+\n$/ }, String(why));
    tt.match(r.stderr, why);
  };
  const run = program(dir, 'ok', 'exit 0');
  const plain = join(dir, 'plain');
  fs.writeFileSync(plain, '#!/bin/sh\n', { mode: 0o644 });
  refused(null, /none: cannot read the configuration: No such file/, 1, '-c', join(dir, 'none'));
  refused(null, /Is a directory/, 1, '-c', dir);
  refused('no-such-command', /conf: line 1: no-such-command: command not found/);
  refused('', /conf: SCOUTFS_FENCED_RUN is not set/);
  refused(`SCOUTFS_FENCED_RUN=${dir}/none`, /conf: SCOUTFS_FENCED_RUN .*none: no such file/);
  refused(`SCOUTFS_FENCED_RUN=${plain}`, /plain: not executable/);
  refused(`SCOUTFS_FENCED_RUN=${dir}`, /: not a file/);
  refused('SCOUTFS_FENCED_RUN=ok', /ok: not an absolute path/);
  refused(`SCOUTFS_FENCED_RUN=${run}\nSCOUTFS_FENCED_DELAY=x`, /SCOUTFS_FENCED_DELAY 'x' must/);
  refused(null, /unrecognized option '--colour'/, 2, '--colour');
  refused(null, /too many arguments/, 2, 'word');

  fs.writeFileSync(config, `SCOUTFS_FENCED_RUN=${run}\nSCOUTFS_FENCED_RUN_ARGS="1 2"\n`);
  const dry = fenced('--dry-run', '-c', config);
  tt.match(dry, { status: 0, stderr: '' });
  tt.match(dry.stdout, new RegExp('local mounts under .*run: 0\n' +
    `requests: 0; would run for each: ${run} 1 2\n$`));
  tt.strictSame(calls(dir), [], 'nothing was run');
  env['SCOUTFS_FENCED_CONFIG_FILE'] = config;
  tt.match(fenced('-n'), { status: 0 }, 'named by the environment');
  tt.match(spawnSync(process.execPath, [programPath('scoutfs'), 'fenced', '-n'],
    { encoding: 'utf8', env }), { status: 0 }, 'by its other name');
});

void t.test('SIGHUP reloads the configuration', { skip }, async (tt) => {
  const cluster = await ClusterMounts.make('fenced-hup', { members: 1 });
  tt.teardown(() => cluster.end());
  const node = cluster.node(0);
  const run = program(cluster.dir, 'ok', 'exit 0');
  const config = join(cluster.dir, 'conf');
  const write = (delay: string): void => {
    fs.writeFileSync(config, `SCOUTFS_FENCED_RUN=${run}\nSCOUTFS_FENCED_DELAY=${delay}\n`);
  };
  write('3600');
  const daemon = node.start(['fenced', '-c', config]);
  tt.teardown(() => { daemon.child.kill('SIGKILL'); });
  await until(() => daemon.out.includes('SCOUTFS_FENCED_DELAY=3600'), 'the start');
  write('bad');
  daemon.child.kill('SIGHUP');
  await until(() => daemon.err.includes('keeping the old'), 'the error message');
  tt.match(daemon.err, /SCOUTFS_FENCED_DELAY 'bad' must be/);
  write('1800');
  daemon.child.kill('SIGHUP');
  await until(() => daemon.out.includes('SCOUTFS_FENCED_DELAY=1800'), 'the new one');
  daemon.child.kill('SIGINT');
  tt.equal(await daemon.ended, 0, 'SIGINT ends it, long as its pause is');
});
