/**
 * One user's wait for offline data stays theirs: it blocks neither other users nor the agent, and
 * ordinary signals do not fail it. Files that are open on any mount stay online.
 */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { Test } from 'tap';
import t from 'tap';
import { ByNumber } from '../../../host/api/by_number.js';
import { openFilesystem } from '../../../host/api/filesystem.js';
import { openFile } from '../../../host/api/open.js';
import { openMountedVolume } from '../../../host/archiver/volume/mounted_volume.js';
import { FUSE_MINOR_VARIABLE } from '../../../host/env/fuse/older_kernel.js';
import { realSyscalls } from '../../../host/env/os/syscalls.js';
import type { ClusterNode } from '../../lib/clustermounts.js';
import { ClusterMounts } from '../../lib/clustermounts.js';
import { nightly, skipWithoutFuse } from '../../lib/mounted.js';
import { repoDir } from '../../lib/shared.js';
import { until } from '../../lib/until.js';
import { TIMEOUT_MS, numbers } from '../safety_rig.js';

t.setTimeout(TIMEOUT_MS);
const HOW = { skip: skipWithoutFuse(), timeout: TIMEOUT_MS };
const run = promisify(execFile);
const TEXT = numbers(30_000);
const { O_NOATIME, O_NONBLOCK, O_RDWR, O_WRONLY } = fs.constants;

/** Two mounts. Files named `*.v` go to the target `vault`, the others to `near`. */
async function site(tt: Test, policy = '', optionsOfB = '', dataBytes = 1 << 30) {
  const cluster = await ClusterMounts.make('own-waits', { members: 1, clients: 1, dataBytes });
  const [a, b] = [cluster.node(1), cluster.node(0)];
  const agents: ReturnType<ClusterNode['start']>[] = [];
  tt.teardown(async () => {
    for (const agent of agents) agent.child.kill('SIGKILL');
    await cluster.end();
  });
  await b.mount(optionsOfB);
  await a.mount();
  const path = (name: string) => join(cluster.dir, name);
  fs.writeFileSync(path('policy'), `after: 0s\n${policy}
targets: {near: {folder: ${path('near')}}, vault: {folder: ${path('vault')}}}
rules: [{match: "**/*.v", copies: [vault]}, {copies: [near]}]\n`);
  await cluster.must('archive', 'init', '-p', a.mnt, path('policy'));
  /** Commands wait for the commits of every mount, which an idle one makes only every 10 s. */
  const archive = async (...args: string[]) => {
    let isDone = false;
    const result = a.scoutfs('archive', ...args, '-p', a.mnt).finally(() => { isDone = true; });
    await until(async () => {
      await sh(b, 'touch beat && sync . && sleep 0.2');
      return isDone;
    }, args.join(' '));
    return result;
  };
  const released = async (files: Record<string, string>) => {
    for (const [name, text] of Object.entries(files)) fs.writeFileSync(a.p(name), text);
    for (const step of ['copy', 'release']) {
      const { status, err } = await archive(step, ...Object.keys(files).map((name) => a.p(name)));
      if (status !== 0) throw new Error(err);
    }
  };
  const startAgent = (node: ClusterNode, ...options: string[]) =>
    agents.push(node.start(['archive', 'run', '-p', node.mnt, ...options]));
  return { cluster, a, b, path, archive, released, startAgent };
}

const sh = (node: ClusterNode, script: string) => run('bash', ['-ec', script], { cwd: node.mnt });

/** Fails, and does not hang, if the process is in uninterruptible sleep. */
async function ends(work: Promise<unknown>, what: string, limitMs?: number): Promise<void> {
  let isDone = false;
  await Promise.all([work.finally(() => { isDone = true; }), until(() => isDone, what, limitMs)]);
}

function waiting(node: ClusterNode, nr: number): Promise<void> {
  return until(() => node.show('waiting_users').split('\n').filter(Boolean).length === nr,
    `${nr} waiters`);
}

async function isOffline(path: string): Promise<boolean> {
  await using file = await openFile(path, 'scan');
  return (await file.stat()).offlineBlocks > 0n;
}

for (const minor of nightly() ? ['', '37'] : ['']) {
  t.test(`a writer waits in open(2)${minor && ', as on Linux 6.1'}`, HOW, async (tt) => {
    if (minor !== '') process.env[FUSE_MINOR_VARIABLE] = minor;
    const { cluster, a, b, released, startAgent } = await site(tt);
    Reflect.deleteProperty(process.env, FUSE_MINOR_VARIABLE);
    await released({ log: TEXT, db: TEXT, gone: TEXT, over: TEXT, both: TEXT, kept: TEXT });
    fs.writeFileSync(a.p('foreign'), TEXT);
    await cluster.must('release', '--force', '-V', '1', a.p('foreign'));

    await ends(sh(a, 'echo new >over; echo new | dd of=both oflag=append; touch kept; : >>foreign'),
      'opens that need no data');
    await using root = await openFile(a.mnt);
    const { ino } = fs.statSync(a.p('kept'), { bigint: true });
    for (const opening of [realSyscalls.openInode(root.fd, ino, O_WRONLY),
      ...[O_NONBLOCK, O_NOATIME].map((flag) => promisify(fs.open)(a.p('kept'), O_RDWR | flag))]) {
      await ends(opening.then(fs.closeSync), "a stager's open");
    }

    // The end of the background job sends SIGCHLD to the waiting shell.
    const writers = ['sleep 0.2 & echo line >>log', 'printf X 1<>db', 'exec 3<>gone; cat <&3']
      .map((script) => sh(a, script));
    await waiting(a, 3);
    await ends(sh(a, 'mkdir old; mv log old; chmod 600 db; rm gone; ls; sleep 1'), 'other calls');
    await sh(b, 'touch other db; sleep 1');
    startAgent(a);
    await ends(Promise.all(writers), 'the writers');
    tt.strictSame(['old/log', 'db', 'over', 'both'].map((f) => fs.readFileSync(b.p(f), 'utf8')),
      [`${TEXT}line\n`, `X${TEXT.slice(1)}`, 'new\n', 'new\n']);
    tt.equal((await writers[2])?.stdout, TEXT, 'a file that was unlinked during the wait');

    await released({ refused: TEXT });
    startAgent(b, '--no-stage');
    await tt.rejects(sh(b, 'echo line >>refused'), /write error: No data available/);
  });
}

t.test('the agent works behind a writer and a rename that hold kernel locks', HOW, async (tt) => {
  const { a, b, path, released, startAgent } = await site(tt, 'keep: 40s');
  const large = numbers(400_000);
  fs.mkdirSync(a.p('d/sub'), { recursive: true });
  await released({ 'first': large, 'log.v': TEXT });
  /** With O_NONBLOCK the wait is in write(2). The rename then locks the root and `d`. */
  const block = async (name: string) => {
    const append = sh(a, `echo line | dd of=${name} oflag=append,nonblock conv=notrunc`);
    await waiting(a, 1);
    const move = run('mv', [a.p(name), a.p('d')]);
    await until(() => / D /.test(fs.readFileSync(`/proc/${move.child.pid}/stat`, 'utf8')), 'mv');
    // This invalidates the dentries of the first mount.
    await sh(b, `touch other-${name}`);
    return [append, move];
  };

  // Nothing of the state directory is cached when the agent starts.
  await a.remount('kernel_cache=1');
  fs.renameSync(path('vault'), path('away'));
  const reader = await fs.promises.open(a.p('first'));
  const blocked = await block('log.v');
  startAgent(a);
  await ends(reader.readFile('utf8').then((text) => tt.ok(text === large)), 'a reader');
  await reader.close();
  await sh(b, 'seq 30000 >d/sub/new; rm first; sync .');
  await using volume = await openMountedVolume(a.mnt);
  await using locked = await volume.open(fs.statSync(b.p('log.v'), { bigint: true }).ino);
  const mark = 'scoutfs.hide.test';
  await ends((async () => {
    tt.strictSame([await locked?.setXattr(mark, Buffer.from('0'), 'replace'),
      await locked?.setXattr(mark, Buffer.alloc(60_000), 'create'),
      await locked?.setXattr(mark, Buffer.from('2'), 'create'),
      (await locked?.getXattr(mark))?.length,
      await locked?.removeXattr(mark), await locked?.removeXattr(mark)],
    [false, true, false, 60_000, true, false]);
  })(), 'xattr changes of the locked file');
  fs.writeFileSync(path('near-only'), `targets: {near: {folder: ${path('near')}}}`);
  await until(async () => {
    await sh(b, 'touch beat && sync . && sleep 2');
    await b.scoutfs('archive', 'restore', '--policy', path('near-only'), '--to', path('new'),
      'd/sub/new');
    return fs.existsSync(path('new'));
  }, "another user's file on its target", 120_000);
  tt.equal(fs.readFileSync(path('new'), 'utf8'), TEXT);
  fs.renameSync(path('away'), path('vault'));
  await ends(Promise.all(blocked), 'the writer, once its target is back');
  tt.equal(fs.readFileSync(b.p('d/log.v'), 'utf8'), `${TEXT}line\n`);

  await sh(a, 'cd d/sub; seq -f %0200g 500 | xargs touch');
  await using dir = await volume.open(fs.statSync(a.p('d/sub'), { bigint: true }).ino);
  const names: string[] = [];
  for await (const { name } of dir?.entries() ?? []) names.push(name.toString());
  tt.strictSame(names.sort(), fs.readdirSync(a.p('d/sub')), 'a listing of several calls');

  const calls = await ByNumber.of(volume.fs);
  if (calls === null || dir === null) throw new Error('no calls by number');
  const [name, file] = [Buffer.from('made'), 0o100600];
  tt.notOk(fs.existsSync(a.p('d/sub/made')));
  await calls.create(dir.ino, name, file);
  tt.equal(fs.statSync(a.p('d/sub/made')).mode, file, 'no negative dentry remains');
  await tt.rejects(calls.create(dir.ino, name, file), { code: 'EEXIST' });
  await tt.rejects(calls.create(dir.ino, Buffer.from('a/b'), file), { code: 'EINVAL' });
  await tt.rejects(calls.create(dir.ino, Buffer.from('device'), 0o060600), { code: 'EINVAL' });
  await tt.rejects(calls.changeXattr(dir.ino, Buffer.from('user.a'), name, 0), { code: 'EINVAL' });
  tt.equal(await calls.lookup(2n ** 60n), null);
  process.seteuid?.(1234);
  const asUser = await Promise.allSettled([calls.lookup(1n), calls.entries(1n).next(),
    calls.create(1n, name, file), calls.changeXattr(1n, Buffer.from(mark), name, 0),
    calls.openFor([1n])]);
  process.seteuid?.(0);
  for (const result of asUser) tt.match(result, { reason: { errno: 'EPERM' } });
});

t.test('files that are open on a mount without an agent stay online', HOW, async (tt) => {
  const { a, b, archive, startAgent } = await site(tt, 'release: {idle: 2s}');
  const inUse = ['read', 'written', 'small', 'program'];
  await sh(a, 'seq 30000 | tee read >written; seq 9 >small; cp /bin/sleep program; seq 9 >unused');
  const fds = [fs.openSync(b.p('read'), 'r'), fs.openSync(b.p('written'), 'r+'),
    fs.openSync(b.p('small'), 'a')];
  const program = execFile(b.p('program'), ['600']);
  tt.teardown(() => program.kill());
  await archive('copy', a.mnt);
  const refused = await archive('release', a.p('written'), a.p('small'));
  tt.equal(refused.status, 1);
  tt.equal(refused.err.match(/open for writing/g)?.length, 2, refused.err);
  for (const node of [a, b]) {
    await using volume = await openFilesystem(node.mnt);
    await using file = await openFile(node.p('small'), 'manage');
    const [{ ino }, { dataVersion }] = [await file.inode(), await file.stat()];
    await tt.rejects(file.releaseUnlessOpen({ offset: 0, length: 4096, dataVersion }),
      { code: 'EBUSY' });
    await tt.rejects(file.trimPastEof({ offset: 4096, length: 4096, dataVersion }),
      { code: 'EBUSY' });
    await file.close();
    tt.match(await volume.releaseInodes([{ ino, dataVersion }], { refuseWriters: true }),
      [{ errno: 'EBUSY' }]);
  }

  startAgent(a);
  const offline = async (names: string[]) => {
    await sh(b, 'touch beat && sync . && sleep 0.3');
    return Promise.all(names.map((name) => isOffline(a.p(name))));
  };
  const allOffline = (names: string[]) => until(async () => !(await offline(names)).includes(false),
    `the release of ${names.join()}`, 120_000);
  await allOffline(['unused']);
  await sh(a, 'seq 9 >later');
  await allOffline(['later']);
  tt.strictSame(await offline(inUse), [false, false, false, false]);
  for (const fd of fds) fs.closeSync(fd);
  program.kill();
  await allOffline(inUse);
});

t.test('a read-write descriptor streams a file that has no room', HOW, async (tt) => {
  const { a, released, startAgent } = await site(tt, '', '', 64 << 20);
  const text = numbers(5_000_000);
  await released({ large: text });
  await using pinned = await fs.promises.open(a.p('pinned'), 'w');
  await pinned.writeFile(Buffer.alloc(30 << 20, 1));
  startAgent(a);
  await ends(sh(a, 'cmp - <(seq 5000000) <>large'), 'the reader', 300_000);
  tt.notOk(await isOffline(a.p('pinned')));
});

t.test('signals with a handler', HOW, async (tt) => {
  const { a, b: hard, released } = await site(tt, '', 'data_wait=hard');
  await released({ file: TEXT });
  const cases = [[a, 'SIGCHLD SIGWINCH SIGURG', 'waits'], [a, 'SIGALRM', 'EINTR'],
    [hard, 'SIGALRM SIGUSR1 SIGINT SIGHUP', 'waits'], [hard, '^C', 'EINTR']] as const;
  for (const [node, signals, want] of cases) {
    const { stdout } = await run('python3',
      [join(repoDir, 'test/lib/signalled_read.py'), node.p('file'), ...signals.split(' ')],
      { env: { ...process.env, PATIENCE_S: want === 'waits' ? '1.5' : '60' } });
    tt.equal(stdout.trim(), want, `${node === hard ? 'hard' : 'intr'}: ${signals}`);
  }
});
