/**
 * The archive ioctls on real mounts, with other programs as callers: results recorded from
 * upstream's module, invalid buffers, killed callers, and queries on one mount during changes on
 * another.
 */
import { spawn, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { sendSignal } from '../../host/env/os/signal.js';
import { IOCTLS } from '../../host/fs/ioctl/table.js';
import { ClusterMounts } from '../lib/clustermounts.js';
import { Rig, freePort, nightly, skipWithoutFuse, sleepMs } from '../lib/mounted.js';
import { ioctl } from '../lib/posix.js';
import { ruleBytes, ruleOf } from '../lib/quota_text.js';
import { programPath, repoDir } from '../lib/shared.js';

const skip = skipWithoutFuse() !== false ? skipWithoutFuse()
  : spawnSync('python3', ['-V']).status === 0 ? false : 'no python3';
const TRACES = join(repoDir, 'test/fixtures/ioctl-traces');
const CALLERS = join(repoDir, 'test/mounted/ioctl_callers.py');
/** Recordings that are replayed always, and those that wait for weakly consistent readers. */
const QUICK = ['statfs_more', 'alloc_detail', 'resize_devices', 'quota_rules', 'walk_inodes',
  'search_xattrs', 'listxattr_hidden', 'referring_entries', 'ino_path', 'allocated_inos'];
const SLOW = ['xattr_index', 'quota_limits', 'xattr_totals'];
/** What `xattr_totals` leaves behind: deltas that no xattr explains. */
const INJECTED = ['CHK_TOTL: a total differs from its xattrs by 7, its count by 0',
  'CHK_TOTL: a total differs from its xattrs by -5, its count by 1'];
const KILLS = nightly() ? 50 : 3;
const TIMEOUT_MS = 1_200_000;
const EDQUOT = 122;
/**
 * Entries are listed by the number of their directory. Upstream's directories are numbered in the
 * order in which they are made, ours only with this option.
 */
const IN_ORDER = 'ino_alloc_per_lock=1023';
const ORDERED = ['referring_entries', 'ino_path'];

function python(...args: string[]): { status: number | null; out: string } {
  const r = spawnSync('python3', args, { encoding: 'utf8', timeout: 900_000,
    env: { ...process.env, IOCTRACE_LIMIT: '300' } });
  return { status: r.status, out: r.stdout + r.stderr };
}

/** An ioctl whose result is 0. */
function must(fd: number, cmd: number, arg: Uint8Array): void {
  const result = ioctl(fd, cmd, Buffer.from(arg));
  if (result !== 0) throw new Error(`ioctl 0x${cmd.toString(16)}: ${result}`);
}

function sync(mnt: string): void {
  const fd = fs.openSync(mnt, 'r');
  fs.fsyncSync(fd);
  fs.closeSync(fd);
}

for (const [what, options, isAsked] of [
  ['results match upstream', '', (name: string) => !ORDERED.includes(name)],
  ['results match upstream, directories in order', IN_ORDER,
    (name: string) => ORDERED.includes(name)],
] as const) {
  void t.test(what, { skip, timeout: TIMEOUT_MS }, async (tt) => {
    const rig = new Rig('ioctls');
    tt.teardown(() => { rig.end(); });
    await rig.mkfs();
    rig.mount(options);
    const names = [...QUICK, ...nightly() ? SLOW : []].filter(isAsked);
    tt.ok(names.length > 0);
    const { status, out } = python(join(TRACES, 'ioctrace.py'), 'replay', rig.mnt,
      '-k', `^(${names.join('|')})$`, '-v');
    tt.equal(status, 0, out);
    rig.umount();
    tt.strictSame(rig.check(), nightly() && options === '' ? INJECTED : []);
  });
}

void t.test('results match upstream, format 1', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('ioctls1');
  tt.teardown(() => { rig.end(); });
  rig.makeImages();
  rig.must('mkfs', '-A', '-V', '1', '-Q', `0,127.0.0.1,${await freePort()}`, rig.meta, rig.data);
  rig.mount();
  const { status, out } = python(join(TRACES, 'ioctrace.py'), 'replay', rig.mnt,
    '-e', 'expected-v1.json', '-v');
  tt.equal(status, 0, out);
  rig.umount();
  tt.strictSame(rig.check(), []);
});

const NO_SETPRIV = spawnSync('setpriv', ['-V']).status === 0 ? false : 'no setpriv';

void t.test('a daemon without access to caller memory',
  { skip: skip === false ? NO_SETPRIV : skip, timeout: TIMEOUT_MS }, async (tt) => {
    const rig = new Rig('confined');
    tt.teardown(() => { rig.end(); });
    await rig.mkfs();
    const without = ['--bounding-set=-sys_ptrace', '--inh-caps=-sys_ptrace'];
    const mounted = spawnSync('setpriv', [...without, process.execPath, programPath('scoutfs'),
      ...rig.mountArgs()], { env: rig.env, encoding: 'utf8' });
    tt.equal(mounted.status, 0, mounted.stderr);
    const [file, copy] = [join(rig.mnt, 'file'), join(rig.dir, 'copy')];
    fs.writeFileSync(copy, Buffer.alloc(100_000, 'a copy '));
    fs.copyFileSync(copy, file);
    for (let i = 0; i < 700; i++) fs.writeFileSync(join(rig.mnt, `f${i}`), '');
    sync(rig.mnt);
    tt.equal(python(CALLERS, 'walk', rig.mnt, '0').out, 'EPERM\n',
      'a program of upstream gets EPERM');
    const inodes = rig.must('walk-inodes', '-p', rig.mnt, 'meta_seq', '0', '--', '-1');
    tt.ok(inodes.split('\n').length > 700, 'our command sends the memory along, in several calls');
    const version = rig.must('stat', '-s', 'data_version', file).trim();
    rig.must('release', '-V', version, file);
    rig.must('stage', '-V', version, copy, file);
    tt.ok(fs.readFileSync(file).equals(fs.readFileSync(copy)), 'both ways');
    rig.umount();
    tt.strictSame(rig.check(), []);
  });

void t.test('invalid buffers and killed callers', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const rig = new Rig('callers');
  tt.teardown(() => { rig.end(); });
  await rig.mkfs();
  rig.mount();
  for (let i = 0; i < 300; i++) fs.writeFileSync(join(rig.mnt, `f${i}`), '');
  sync(rig.mnt);
  tt.strictSame(python(CALLERS, 'memory', rig.mnt).out.trim().split('\n'), [
    'read-only EFAULT', 'no access EFAULT', 'unmapped EFAULT', 'kernel EFAULT', 'wraps EFAULT',
    'huge room True', 'own mapping True', 'and in the file True', 'name in a mapping 1',
  ]);
  for (let i = 0; i < KILLS; i++) {
    const callers = [0, 1, 2].map(() => spawn('python3', [CALLERS, 'forever', rig.mnt]));
    await Promise.all(callers.map((c) => new Promise((go) => { c.stdout.once('data', go); })));
    await new Promise((go) => { setTimeout(go, 37 * i); });
    const gone = callers.map((c) => new Promise((go) => { c.once('close', go); }));
    for (const c of callers) sendSignal(c.pid ?? 0, 'SIGKILL');
    await Promise.all(gone);
  }
  tt.ok(python(CALLERS, 'walk', rig.mnt, '0').out.split('\n').length > 300,
    'the mount still works');
  rig.umount();
  tt.strictSame(rig.check(), []);
  tt.end();
});

void t.test('during changes on another mount', { skip, timeout: TIMEOUT_MS }, async (tt) => {
  const cluster = await ClusterMounts.make('ioctls', { members: 1, clients: 1 });
  tt.teardown(() => cluster.end());
  const [a, b] = [cluster.node(0), cluster.node(1)];
  await a.mount();
  await b.mount();
  const dir = join(b.mnt, 'd');
  fs.mkdirSync(dir);
  const ends = new Set<number | null>();
  const made: string[] = [];
  for (let round = 0; round < 4; round++) {
    for (let i = 0; i < 20; i++) {
      const path = join(dir, `${round}.${i}`);
      fs.writeFileSync(path, '');
      made.push(String(fs.statSync(path).ino));
      // changed again and again: its place in the index moves while it is walked
      fs.chmodSync(join(dir, '0.0'), 0o600 + i);
    }
    ends.add(python(CALLERS, 'walk', a.mnt, '0').status);
  }
  for (const { mnt } of [b, a, b]) {
    fs.writeFileSync(join(mnt, 'last'), '');
    sync(mnt);
  }
  const now = new Set(python(CALLERS, 'walk', a.mnt, '0').out.trim().split('\n'));
  tt.strictSame(made.filter((ino) => !now.has(ino)), [], 'every inode is found');
  tt.strictSame([...ends], [0], 'and no walk met an error meanwhile');

  // a total of one, and a rule with that limit: added on one mount, enforced on the other
  const rule = ruleBytes(ruleOf('1 1,L,- 2,L,- 3,L,- I 1 C'));
  const total = IOCTLS.INJECT_TOTL_DELTA;
  const fd = fs.openSync(a.mnt, 'r');
  const inject = (n: bigint): void => {
    must(fd, total.cmd, total.arg.encode({ name: [1n, 2n, 3n], total: n, count: n }));
  };
  inject(1n);
  fs.fsyncSync(fd);
  fs.writeFileSync(join(b.mnt, 'allowed'), '');
  sleepMs(6000);
  must(fd, IOCTLS.ADD_QUOTA_RULE.cmd, rule);
  const create = (): number => {
    try {
      fs.writeFileSync(join(b.mnt, 'refused'), '');
      return 0;
    } catch (e) {
      return -((e as NodeJS.ErrnoException).errno ?? 0);
    }
  };
  tt.equal(create(), EDQUOT, 'at once');
  must(fd, IOCTLS.DEL_QUOTA_RULE.cmd, rule);
  tt.equal(create(), 0);
  inject(-1n);
  fs.closeSync(fd);
  await b.scoutfs('umount', b.mnt);
  await a.scoutfs('umount', a.mnt);
  tt.strictSame(await cluster.check(), []);
  tt.end();
});
