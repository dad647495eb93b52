/**
 * The agent's behaviour in scripted situations on the simulated cluster: what it does and when.
 * The safety of its steps under faults is the subject of `sim.test.ts`.
 */
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { dryRun } from '../../host/archiver/commands/dry_run.js';
import { LedgerCache, inspect, protectionOf } from '../../host/archiver/store/inspect.js';
import { encodeRecord } from '../../host/archiver/state/record.js';
import { releaseFile } from '../../host/archiver/reclaim/release_all.js';
import { SEGMENTS_MAX, segmentRanges } from '../../host/archiver/format/segments.js';
import { forgetTarget, readPolicy } from '../../host/archiver/commands/setup.js';
import { Evidence } from '../../host/archiver/reclaim/release_evidence.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { errnoError } from '../../host/observe/errors.js';
import { countCalls } from './call_counts.js';
import { AT_ONCE, FLAGS, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

void t.test('a file is copied once it has rested, and status counts it until then', async (t) => {
  const s = await Scene.start(`${ONE}after: 5m\n`);
  await s.write('old');
  await s.clock.advance(6 * MINUTE_MS);
  await s.write('new');
  t.strictSame((await s.status()).uncopied,
    { files: 2, bytes: 10_000, oldestAgeMs: 6 * MINUTE_MS, complete: true });
  t.strictSame(await s.once(), []);
  t.strictSame(s.copied('old', 'new'), ['old'], 'although no agent has run before');
  t.equal((await s.status()).uncopied.files, 1);
  await s.clock.advance(5 * MINUTE_MS);
  await s.once();
  t.strictSame(s.copied('old', 'new'), ['old', 'new']);
  t.equal((await s.status()).uncopied.files, 0);
});

void t.test('release goes from high to low in order of last use', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nrelease: {high: 80%, low: 50%, stay: 10m}\n`);
  s.cluster.capacityBytes = 20 * 4096;
  const names = ['f0', 'f1', 'f2', 'f3', 'f4', 'f5', 'f6', 'f7'];
  for (const name of names.slice(0, 7)) {
    await s.write(name);
    await s.once();
  }
  await s.read('f1');
  await s.once();
  await s.write('f7');
  await s.once();
  t.strictSame(s.offline(...names), [], 'at 80 %, but all were used within `stay`');
  await s.clock.advance(11 * MINUTE_MS);
  await s.once();
  t.strictSame(s.offline(...names), ['f0', 'f2', 'f3']);
});

void t.test('a waiter that needs more than the free space makes room', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  s.cluster.capacityBytes = 20 * 4096;
  await s.mount.write('big', bytesOf('big', 60_000));
  await s.once();
  await s.setPolicy(`${ONE}after: 0s\nrelease: {high: 90%, low: 80%, stay: 0s}\n`);
  await s.write('a', 'b', 'c', 'd', 'e', 'f');
  s.agent();
  t.strictSame(await s.read('big'), bytesOf('big', 60_000));
});

void t.test('a target that is down holds up only its own files', async (t) => {
  const s = await Scene.start(`targets: {near: {folder: /n}, far: {folder: /f}}
rules: [{match: a, copies: [near]}, {match: b, copies: [far]}, {copies: [near, far]}]
${AT_ONCE}`);
  s.near.unmounted = true;
  await s.write('a', 'b', 'both');
  s.agent();
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.copied('a', 'b', 'both'), ['b', 'both']);
  t.strictSame(s.offline('a', 'b', 'both'), ['b']);
  const { targets: [near], uncopied } = await s.status();
  t.strictSame([near?.reachable, near?.missingCopies, near?.problems[0]?.kind, uncopied.files],
    [false, 1, 'down', 1]);
  s.near.unmounted = false;
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('a', 'b', 'both'), ['a', 'b', 'both']);
  t.strictSame((await s.status()).targets.flatMap((target) => target.problems), []);
});

void t.test('a full or lying target is reported, and keeps nothing', async (t) => {
  const faults = { full: { capacityBytes: 0 }, corrupt: { corruptPuts: true } };
  for (const [kind, fault] of Object.entries(faults)) {
    const s = await Scene.start(ONE + AT_ONCE);
    Object.assign(s.near, fault);
    await s.write('a');
    t.match((await s.once()).join('\n'), /files are waiting for a copy on near/);
    t.strictSame([s.copied('a'), s.containers()], [[], []]);
    t.equal((await s.status()).targets[0]?.problems[0]?.kind, kind);
  }
});

void t.test('one unreadable file does not stop the others, and is retried', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a', 'b', 'c');
  const volume = s.mount.volume();
  let reads = 0;
  volume.onStep = (op) => {
    // The second read of the batch call, and the single call that follows it.
    if (op === 'read' && [2, 4].includes(++reads)) throw errnoError('EIO', 'bad sector');
  };
  t.strictSame(await s.once(volume), ['1 files failed']);
  t.strictSame(s.offline('a', 'b', 'c'), ['a', 'c']);
  const { failed, uncopied } = await s.status();
  t.strictSame([failed.examples.map((f) => `${f.path.toString()} ${f.reason}`), uncopied.files],
    [['b bad sector'], 1]);
  t.strictSame(await s.once(), []);
  t.strictSame([s.offline('b'), (await s.status()).failed.files], [['b'], 0]);
});

void t.test('a corrupt copy is bypassed, healed, and deleted after keep', async (t) => {
  const s = await Scene.start(`${TWO + AT_ONCE}keep: 1d\n`);
  await s.write('a');
  await s.once();
  await s.setPolicy(`${TWO + ON_DEMAND}keep: 1d\n`);
  const [bad] = s.containers();
  s.corrupt(s.near, 'a');
  const agent = s.agent();
  t.strictSame(await s.read('a'), bytesOf('a'));
  await s.clock.advance(MINUTE_MS);
  agent.kill();
  t.equal(s.containers().length, 2);
  await s.once();
  await s.clock.advance(DAY_MS / 2);
  await s.once();
  t.equal(s.containers().length, 2, 'not before keep');
  await s.clock.advance(DAY_MS);
  await s.once();
  t.strictSame(s.containers().map((key) => key === bad), [false]);
});

void t.test('without a good copy a read fails, and the other members are rescued', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a', 'b');
  await s.once();
  await s.setPolicy(ONE + ON_DEMAND);
  s.corrupt(s.near, 'a');
  s.agent();
  await t.rejects(s.read('a'), { code: 'EIO' });
  s.mount.setXattr('a', FLAGS, '17');
  await s.clock.advance(MINUTE_MS);
  t.equal(s.flags('a'), '18', 'a gateway request fails too');
  t.strictSame(s.offline('a', 'b'), ['a']);
  t.equal(s.containers().filter((key) => s.near.objects.get(key)?.bytes.includes(bytesOf('b')))
    .length, 2, 'b has a new copy');
  const { lost, failed, targets } = await s.status();
  t.strictSame([lost, failed.files, targets[0]?.badCopies], [{ containers: 1, bytes: 5000 }, 1, 1]);
});

void t.test('verification finds rot in a file that nobody reads', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await s.once();
  s.corrupt(s.far, 'a');
  await s.clock.advance(89 * DAY_MS);
  await s.once();
  t.equal(s.containers(s.far).length, 1);
  await s.clock.advance(2 * DAY_MS);
  await s.once();
  t.strictSame([s.containers(s.far).length, s.offline('a')], [2, ['a']]);
});

void t.test('a sparse container is repacked twice, and its files stay readable', async (t) => {
  const s = await Scene.start(`${ONE + AT_ONCE}keep: 1h\n`);
  const names = Array.from({ length: 30 }, (_, i) => `f${i + 10}`);
  await s.write(...names);
  await s.once();
  const sizes: number[] = [];
  for (const kept of [names.filter((_, i) => i % 3 === 1), ['f14', 'f35']]) {
    for (const name of names) {
      if (!kept.includes(name) && s.mount.lookup(name) !== undefined) s.mount.unlink(name);
    }
    for (let pass = 0; pass < 3; pass++) {
      await s.clock.advance(2 * HOUR_MS);
      t.strictSame(await s.once(), []);
    }
    sizes.push(...s.containers().map((key) => s.near.objects.get(key)?.bytes.length ?? 0));
  }
  t.strictSame(sizes.map((size) => Math.floor(size / 6656)), [10, 2]);
  s.agent();
  for (const name of ['f14', 'f35']) t.strictSame(await s.read(name), bytesOf(name));
});

void t.test('a cold copy is thawed once per container, and only when it is needed', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE, true);
  await s.write('a', 'b', 'c');
  await s.once();
  await s.setPolicy(TWO + ON_DEMAND);
  let thaws = 0;
  s.far.onStep = ({ op, phase }) => { if (op === 'thaw' && phase === 'done') thaws++; };
  s.agent();
  await s.read('a');
  s.near.failing = 'down';
  const reads = Promise.all([s.mount.read('b'), s.mount.read('c')]);
  await s.clock.advance(4 * MINUTE_MS);
  t.equal(thaws, 0, 'a short outage of the warm target costs no restore');
  await s.clock.advance(10 * MINUTE_MS);
  t.strictSame([thaws, s.offline('b', 'c')], [1, ['b', 'c']]);
  s.far.finishThaws();
  t.strictSame(await s.clock.until(reads, 6 * MINUTE_MS), [bytesOf('b'), bytesOf('c')]);
});

void t.test("the gateway's flags", async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  s.mount.mkdir('.sgwtmp');
  await s.write('object', 'part', '.sgwtmp/part');
  s.mount.setXattr('part', FLAGS, '4');
  await s.once();
  t.strictSame(s.copied('object', 'part', '.sgwtmp/part'), ['object']);
  await s.setPolicy(`${ONE}after: 1h\n`);
  await s.write('online');
  s.near.failing = 'down';
  s.mount.setXattr('object', FLAGS, '11');
  s.mount.setXattr('online', FLAGS, '1');
  const first = s.agent();
  await s.clock.advance(20_000);
  t.strictSame([s.flags('object'), s.flags('online'), (await s.status()).queued], ['11', '0', 1]);
  first.kill();
  s.near.failing = null;
  s.agent();
  await s.clock.advance(5000);
  t.strictSame([s.flags('object'), s.offline('object'), (await s.status()).queued], ['8', [], 0],
    'the request survives a restart');
});

void t.test('agents share the work, take over, and serve their own waiters', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const other = s.cluster.mount();
  const first = s.agent();
  s.agent(other, true);
  await s.clock.advance(25_000);
  const shares = async (): Promise<unknown> =>
    (await s.status()).agents.filter((a) => a.alive).map((a) => [a.shares, a.keeper]);
  t.strictSame(await shares(), [[8, true], [8, false]]);
  const names = ['a', 'b', 'c', 'd', 'e', 'f'];
  await s.write(...names);
  await s.clock.advance(40_000);
  t.strictSame(s.offline(...names), names);
  const copied = (await s.status()).agents.map((agent) => agent.counters.copiedFiles);
  t.strictSame([copied.includes(0), (copied[0] ?? 0) + (copied[1] ?? 0)], [false, 6]);
  await t.rejects(s.clock.until(other.read('a')), { code: 'ENODATA' });
  t.strictSame(await s.read('a'), bytesOf('a'));
  first.kill();
  const second = s.agent();
  await s.clock.advance(15_000);
  t.strictSame(await shares(), [[8, true], [8, false]], 'a successor replaces its predecessor');
  second.kill();
  await s.write(...names.map((name) => `${name}2`));
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame(await shares(), [[16, true]]);
  t.equal(s.offline(...names.map((name) => `${name}2`)).length, 6);
});

void t.test("a copy that blocks on a released file is served despite 'parallel: 1'", async (t) => {
  const s = await Scene.start(ONE.replace('/n', '/n, parallel: 1') + ON_DEMAND);
  await s.write('a');
  const volume = s.agent();
  // A batch call never blocks on offline data.
  volume.batch = null;
  let isUploading = false;
  const resume = new Promise<() => void>((found) => {
    volume.onStep = (op) => {
      isUploading ||= op.includes('arc.put.');
      if (op !== 'listxattr' || !isUploading) return undefined;
      volume.onStep = null;
      return new Promise((resolve) => { found(resolve); });
    };
  });
  const proceed = await s.clock.until(resume, MINUTE_MS);
  // While that copy holds the only slot, another process copies and releases the file.
  await s.once();
  await s.with(async (ctx) => releaseFile(ctx, new StageService(ctx), s.mount.find('a').ino,
    await Evidence.gather(ctx)));
  t.strictSame(s.offline('a'), ['a']);
  const read = s.mount.read('a');
  await s.clock.advance(5000);
  t.strictSame(s.offline('a'), ['a'], "the user's stage is queued for the slot");
  proceed();
  t.strictSame(await s.clock.until(read, MINUTE_MS), bytesOf('a'));
});

void t.test('a record that is replaced while its file is inspected is usable', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  await s.write('a');
  const volume = s.mount.volume();
  volume.onStep = async (op) => {
    if (!/^getxattr .*arc\.\d+$/.test(op)) return;
    volume.onStep = null;
    await using other = await Context.open(s.effects());
    await runOnce(other);
  };
  t.match(await s.with(async (ctx) => {
    await using file = await ctx.volume.openPath('a');
    const view = file === null ? null : await inspect(ctx, file);
    return view === null ? null : await protectionOf(ctx, view, new LedgerCache(ctx));
  }, volume), { unusable: null, present: ['near'] });
});

void t.test('the second waiter in a row brings back the next files of its container', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a', 'b', 'c', 'd', 'e');
  await s.once();
  await s.setPolicy(ONE + ON_DEMAND);
  s.agent();
  await s.read('a');
  await s.clock.advance(5000);
  t.strictSame(s.offline('b', 'c', 'd', 'e'), ['b', 'c', 'd', 'e']);
  await s.read('b');
  await s.clock.advance(5000);
  t.strictSame(s.offline('c', 'd', 'e'), []);
});

void t.test('a target leaves only after its files have another copy', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  const farOnly = `targets: {far: {folder: /f}}\nrules: [{copies: [far]}]\n${AT_ONCE}`;
  await s.write('a');
  await s.once();
  await t.rejects(s.setPolicy(farOnly), /near has the last copy of 1 released files, such as "a"/);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'near')), /last copy/);
  t.equal(s.far.objects.size, 0, 'a refused policy writes nothing');
  await s.setPolicy(TWO + AT_ONCE);
  t.strictSame(await s.once(), []);
  t.strictSame([s.containers(s.far).length, s.offline('a')], [1, ['a']]);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'near')), /a rule still requires copies on near/);
  await s.setPolicy(farOnly);
  t.equal(await s.with((ctx) => forgetTarget(ctx, 'near')), 1);
  t.equal(s.containers().length, 1, 'nothing is deleted');
  s.near.failing = 'down';
  s.agent();
  t.strictSame(await s.read('a'), bytesOf('a'));
});

void t.test('an unmounted target gets no new marker from a change of policy', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  s.near.objects.clear();
  await s.setPolicy(ONE + ON_DEMAND);
  await t.rejects(s.setPolicy(ONE.replace('/n', '/empty')), /needs a new target name/);
  t.equal(s.near.objects.size, 0);
});

void t.test('an idle agent makes few calls, writes no object, and reads no file', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write(...Array.from({ length: 200 }, (_, i) => `f${i}`));
  const agent = s.agent();
  await s.clock.advance(12 * MINUTE_MS);
  const objects = s.near.objects.size;
  let calls = 0;
  agent.onStep = (op) => { if (op !== 'waiters') calls++; };
  await s.clock.advance(20 * MINUTE_MS);
  t.equal(s.near.objects.size, objects);
  t.ok(calls / 1200 < 7, `${calls / 1200} calls per second`);
});

void t.test('a new agent opens no file that an earlier one has dealt with', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const names = Array.from({ length: 200 }, (_, i) => `f${i}`);
  await s.write(...names);
  // The second run sees the records that the first has set.
  await s.once();
  await s.once();
  let isFirst = true;
  const agent = s.agent();
  const calls = countCalls(agent, names.map((name) => s.mount.find(name)));
  agent.onStep = async (op) => {
    // The agent's loops load their cursors in any order.
    if (!op.endsWith('cursor.copy') || !isFirst) return;
    isFirst = false;
    await s.clock.sleep(1000);
  };
  await s.clock.advance(MINUTE_MS);
  t.hasStrict(calls, { opens: 0, described: 0 });
});

void t.test('segments skip holes, and the largest record fits into an xattr', (t) => {
  const GIB = 2 ** 30;
  const sizes = { segmentBytes: GIB, smallBytes: 2 ** 20 };
  const data = (offset: number, length: number) => ({ offset, length, state: 'online' as const });
  t.strictSame(segmentRanges(2 ** 50 + 1, [data(0, 4096), data(2 ** 50, 4096)], sizes),
    [{ offset: 0, length: 4096 }, { offset: 2 ** 50, length: 1 }]);
  t.equal(segmentRanges(1000 * GIB, [data(0, 1000 * GIB)], sizes).length, 250);
  const segment = { offset: 2 ** 52, length: 2 ** 52, container: 2n ** 64n - 1n, at: 2 ** 30,
    sha256: 'f'.repeat(64) };
  t.ok(encodeRecord({ version: 1n, generation: 0, size: 2 ** 53, dataSeq: 2n ** 64n,
    segments: Array.from({ length: SEGMENTS_MAX }, () => segment) }).length < 65_535);
  t.end();
});

void t.test('a dry run counts a new file while another mount has an open transaction', async (t) => {
  const s = await Scene.start(ONE);
  s.cluster.mount().mkdir('uncommitted');
  await s.write('new');
  const { policy } = readPolicy(Buffer.from(ONE), 'policy');
  t.match(await s.clock.until(dryRun(s.effects(), policy, () => undefined)), { copy: { files: 1 } });
});

void t.test('one run charges a new file and copies it', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}quotas: on\n`);
  await s.write('a');
  t.strictSame([await s.once(), s.copied('a')], [[], ['a']]);
});
