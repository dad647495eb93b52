/**
 * The cluster demo: it mounts, suggests commands, and leaves no mount or process behind, whatever
 * happened to its nodes.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Cluster } from '../../host/admin/cluster_view.js';
import { ArchiveRig } from '../archiver/catalogue/rig.js';
import { Background } from '../lib/background.js';
import { block, runPage, skipWithoutHost } from '../lib/example_host.js';
import { Rig, freePort, nightly, processesOf, skipWithoutFuse } from '../lib/mounted.js';
import type { Result } from '../lib/mounted.js';
import { programPath } from '../lib/shared.js';
import { until } from '../lib/until.js';
import { spawn } from 'node:child_process';

const skip = skipWithoutFuse();
const TIMEOUT_MS = 240_000;
const LONG_MS = 600_000;
/** More than what a volume for a single node has room for. */
const MANY = nightly() ? 15 : 5;

function start(rig: Rig, ...args: string[]): Background {
  return new Background(spawn(process.execPath, [programPath('scoutfs'), 'demo', ...args],
    { env: rig.env, stdio: ['ignore', 'pipe', 'pipe'] }));
}

/** Mounts and processes that a demo in this directory has left. */
function left(rig: Rig): string[] {
  const mounts = fs.readFileSync('/proc/mounts', 'utf8').split('\n')
    .filter((l) => l.includes(rig.dir));
  return [...mounts, ...processesOf(rig.dir), ...processesOf(join(rig.dir, 'demo'))];
}

function pidOf(rig: Rig, dir: string): number {
  const r = rig.scoutfs('cluster', '--json');
  const { clusters } = JSON.parse(r.out) as { clusters: Cluster[] };
  return clusters[0]?.here.find((h) => h.mountPoint === dir)?.pid ?? 0;
}

void t.test('three nodes', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('demo');
  tt.teardown(() => { rig.end(); });
  const folder = join(rig.dir, 'demo');
  const node = (nr: number): string => join(folder, `node${nr}`);
  const port = String(await freePort());
  let demo = start(rig, '--nodes', '3', '-P', port, folder);
  tt.teardown(() => { demo.child.kill('SIGINT'); });
  await until(() => demo.out.includes('Ctrl-C unmounts'), 'the first demo');
  tt.match(demo.out, new RegExp(`node2 +slot 2 at 127\\.0\\.0\\.3:${port}, process \\d+\n`));
  fs.writeFileSync(join(node(0), 'file'), 'hello\n');
  tt.equal(fs.readFileSync(join(node(2), 'file'), 'utf8'), 'hello\n', 'one volume');
  tt.match(rig.scoutfs('cluster').out, /: led by slot \d at 127\.0\.0\.\d:/);
  const again = rig.scoutfs('demo', '--nodes', '3', folder);
  tt.match(again, { status: 1, out: '',
    err: /^scoutfs: demo: .*node\d: already mounted \(process \d+\): another demo.*\n$/ });
  tt.equal(fs.readFileSync(join(node(1), 'file'), 'utf8'), 'hello\n', 'it was left alone');
  // One node dies, another one is in use when it has to go.
  process.kill(pidOf(rig, node(2)), 'SIGKILL');
  await until(() => pidOf(rig, node(2)) === 0, 'its end');
  // Its record goes when it is fenced; its mount stays.
  await until(() =>
    fs.readdirSync(rig.run).filter((name) => name.startsWith('f.')).length === 2, 'its fencing',
    LONG_MS);
  const fd = fs.openSync(join(node(1), 'file'), 'r');
  demo.child.kill('SIGINT');
  demo.child.kill('SIGINT');
  // close(2) frees the descriptor even if it fails, which it does once the mount is detached.
  fs.close(fd, () => undefined);
  tt.equal(await demo.ended, 0, demo.err);
  tt.match(demo.out, /unmounting 2 nodes\n/);
  tt.strictSame(left(rig), [], 'nothing is left');

  demo = start(rig, '--nodes', '3', folder);
  await until(() => demo.out.includes('Ctrl-C unmounts'), 'the second demo');
  tt.equal(fs.readFileSync(join(node(1), 'file'), 'utf8'), 'hello\n', 'the same volume again');
  process.kill(pidOf(rig, node(0)), 'SIGSTOP');
  demo.child.kill('SIGTERM');
  // A second signal forces the unmounts that wait for the stopped node.
  await until(() => demo.out.includes('unmounting 3 nodes'), 'the unmounting');
  await new Promise((resolve) => { setTimeout(resolve, 1500); });
  demo.child.kill('SIGINT');
  tt.equal(await demo.ended, 0, demo.err);
  tt.match(demo.out, /node0: cannot unmount cleanly; aborting/);
  tt.strictSame(left(rig), [], 'nothing is left');

  demo = start(rig, '--nodes', '3', folder);
  await until(() => processesOf(folder).length > 0, 'the start of a daemon');
  demo.child.kill('SIGINT');
  await demo.ended;
  tt.strictSame(left(rig), [], 'an aborted start leaves nothing');
  const images = ['meta.img', 'data.img'].map((n) => join(folder, n));
  tt.equal(rig.scoutfs('check', ...images).status, 0, 'the volume is consistent');
});

void t.test('every node has space to write', { skip, timeout: LONG_MS }, async (tt) => {
  const rig = new Rig('demo-many');
  tt.teardown(() => { rig.end(); });
  const folder = join(rig.dir, 'demo');
  const demo = start(rig, '--nodes', String(MANY), '-P', String(await freePort()), folder);
  tt.teardown(() => { demo.child.kill('SIGINT'); });
  await until(() => demo.out.includes('Ctrl-C unmounts'), 'the demo', LONG_MS);
  const dirs = Array.from({ length: MANY }, (_, nr) => join(folder, `node${nr}`));
  dirs.forEach((dir, nr) => { fs.writeFileSync(join(dir, `file${nr}`), `text ${nr}`); });
  for (const dir of dirs) {
    tt.strictSame(dirs.map((_, nr) => fs.readFileSync(join(dir, `file${nr}`), 'utf8')),
      dirs.map((_, nr) => `text ${nr}`));
  }
  demo.child.kill('SIGINT');
  tt.equal(await demo.ended, 0, demo.err);
  tt.notMatch(demo.out, /cannot unmount cleanly/, 'all leave by themselves');
  tt.strictSame(left(rig), [], 'nothing is left');
  const images = ['meta.img', 'data.img'].map((n) => join(folder, n));
  tt.equal(rig.scoutfs('check', ...images).status, 0, 'the volume is consistent');
});

void t.test('the demo exits with its only node', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('demo-one');
  tt.teardown(() => { rig.end(); });
  const folder = join(rig.dir, 'demo');
  const demo = start(rig, '--json', '--nodes', '1', '-P', String(await freePort()), folder);
  tt.teardown(() => { demo.child.kill('SIGINT'); });
  await until(() => demo.out.endsWith('}\n'), 'the demo');
  const { nodes } = JSON.parse(demo.out) as { nodes: { dir: string; slot: number }[] };
  tt.match(nodes, [{ slot: 0, dir: join(folder, 'node0') }]);
  rig.must('umount', join(folder, 'node0'));
  tt.equal(await demo.ended, 0);
  tt.strictSame(left(rig), []);
});

void t.test('the demo stops no agent of another volume', { skip }, async (tt) => {
  const [rig, other] = [new Rig('demo-stale'), new ArchiveRig('demo-other')];
  tt.teardown(() => { for (const each of [rig, other]) each.end(); });
  await other.wipe();
  other.writePolicy({ near: other.folder('near') });
  other.mustArchive('init', other.policy);
  const folder = join(rig.dir, 'demo');
  await other.withAgent(async () => {
    const demo = start(rig, '--nodes', '1', '-P', String(await freePort()), folder);
    tt.teardown(() => { demo.child.kill('SIGINT'); });
    await until(() => demo.out.includes('Ctrl-C unmounts'), 'the demo');
    // The record of a killed node, whose device number the kernel has given to the other volume.
    const [ident = ''] = other.idents;
    const [from, record] = [other, rig].map(({ run }) => join(run, '.mounts', ident)) as
      [string, string];
    fs.cpSync(from, record, { recursive: true });
    const [minor] = fs.readFileSync(join(from, 'connection'), 'utf8').split(' ');
    fs.writeFileSync(join(record, 'connection'), `${minor ?? ''} 1 3\n`);
    fs.writeFileSync(join(record, 'pid'), `${process.pid} 0\n`);
    fs.writeFileSync(join(record, 'mount_point'), `${join(folder, 'node0')}\n`);
    demo.child.kill('SIGINT');
    tt.equal(await demo.ended, 0, demo.err);
  });
});

void t.test('invalid arguments are rejected', { skip }, async (tt) => {
  const rig = new Rig('demo-bad');
  tt.teardown(() => { rig.end(); });
  const folder = join(rig.dir, 'demo');
  const refused = (r: Result, status: number, why: RegExp): void => {
    tt.match(r, { status, out: '', err: /^scoutfs: demo: .+\n$/ });
    tt.match(r.err, why);
  };
  for (const n of ['0', '16', '-1', 'x', '']) {
    refused(rig.scoutfs('demo', `--nodes=${n}`, folder), 2, n === 'x' || n === ''
      ? /invalid 64bit value/ : /nodes '-?\d+' must be between 1 and 15/);
  }
  refused(rig.scoutfs('demo', '--nodes'), 2, /requires an argument/);
  tt.notOk(fs.existsSync(folder), 'nothing was made');
  rig.makeImages();
  rig.must('mkfs', '-A', '-f', '-Q', '0,127.0.0.1,7000', rig.meta, rig.data);
  refused(rig.scoutfs('demo', '--nodes', '2', rig.dir), 1,
    /the existing volume has quorum slots 127\.0\.0\.1:7000: use the same node count/);
  refused(rig.scoutfs('demo', '--nodes', '1', '-P', '7001', rig.dir), 1, /slots 127\.0\.0\.1:7000/);
});

void t.test('two demos of an installed program', { skip: skipWithoutHost() }, async (tt) => {
  const { status, output } = runPage(block(`
    scoutfs demo first >out; grep 'Stop: *scoutfs umount' out
    scoutfs demo second 2>out || cat out; grep 'port 19700 .*--port' out; [ ! -e second ]`));
  tt.equal(status, 0, 'the script succeeds', { output });
});
