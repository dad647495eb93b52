/**
 * No target, file or user holds up the work of the others.
 */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { SEGMENTS_MAX, segmentRanges, totalLength } from '../../host/archiver/format/segments.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { Stop } from '../../host/archiver/stop.js';
import { Semaphore } from '../../host/util/semaphore.js';
import type { MemoryTarget, Step } from './memory_target.js';
import { AT_ONCE, FLAGS, ON_DEMAND, Scene, bytesOf } from './scene.js';

const SEGMENT = 65_536;
const isContainer = ({ key }: Step): boolean => key.startsWith('c/');
const HANGS: Record<string, (step: Step) => boolean> = {
  'every call': () => true,
  'containers': isContainer,
  'writes': ({ op }) => op === 'put',
  'the end of a write': ({ op, phase }) => op === 'put' && phase === 'done',
  'listings': ({ op }) => op === 'list',
};

function policy(parallel: number): string {
  return `targets:
  near: {folder: /n, parallel: ${parallel}}
  far: {command: /f, parallel: ${parallel}}
rules: [{match: "near*", copies: [near]}, {match: "far*", copies: [far]}, {copies: [far, near]}]
`;
}

function hang(s: Scene, target: MemoryTarget, applies: (step: Step) => boolean): void {
  target.onStep = async (step) => {
    if (!applies(step)) return;
    await s.clock.sleep(HOUR_MS);
    throw new TargetError('down', target.name, 'timed out');
  };
}

/** Each container takes this long to write or read. @returns the keys, in order */
function slowDown(s: Scene, op: Step['op'], delayMs: number): string[] {
  const keys: string[] = [];
  s.near.onStep = async (step) => {
    if (step.op !== op || step.phase !== 'begin' || !isContainer(step)) return;
    keys.push(step.key);
    await s.clock.sleep(delayMs);
  };
  return keys;
}

for (const [name, applies] of Object.entries(HANGS)) {
  for (const parallel of [1, 4]) {
    void t.test(`a target hangs in ${name}, parallel ${parallel}`, async (t) => {
      const s = await Scene.start(policy(parallel) + AT_ONCE);
      await s.write('old');
      await s.once();
      s.agent();
      hang(s, s.far, applies);
      for (const nr of [1, 2]) {
        await s.write(`far${nr}`, `both${nr}`, `near${nr}`);
        await s.clock.advance(MINUTE_MS);
        t.strictSame([...s.copied(`both${nr}`), ...s.offline(`near${nr}`)],
          [`both${nr}`, `near${nr}`]);
      }
      const startMs = s.clock.monotonicMs();
      t.strictSame(await s.read('old'), bytesOf('old'));
      await s.status();
      t.ok(s.clock.monotonicMs() - startMs < MINUTE_MS, 'staging fails over, and status returns');
    });
  }
}

void t.test('a target that recovers gets its copies before its hung calls time out', async (t) => {
  const s = await Scene.start(policy(4) + AT_ONCE);
  s.agent();
  hang(s, s.far, () => true);
  await s.write('far', 'both');
  await s.clock.advance(MINUTE_MS);
  s.far.onStep = null;
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(s.offline('far', 'both'), ['far', 'both']);
});

void t.test('a target that is always slow is used', async (t) => {
  const s = await Scene.start(policy(4) + AT_ONCE);
  s.far.onStep = async ({ phase }) => { if (phase === 'begin') await s.clock.sleep(15_000); };
  s.agent();
  await s.write('far', 'both');
  await s.clock.advance(20 * MINUTE_MS);
  t.strictSame(s.offline('far', 'both'), ['far', 'both']);
});

void t.test('a hung target does not stop the repair of another', async (t) => {
  const s = await Scene.start(policy(4) + ON_DEMAND);
  s.far.failing = 'down';
  await s.write('a');
  await s.once();
  [s.far.failing, s.near.failing] = [null, 'down'];
  await s.write('b');
  await s.with(async (ctx) => {
    await ctx.volume.sync();
    await copyNow(ctx, [s.mount.find('b').ino]);
  });
  s.near.failing = null;
  hang(s, s.far, (step) => isContainer(step) && step.op === 'put');
  s.agent();
  await s.clock.advance(MINUTE_MS);
  t.equal(s.containers(s.near).length, 2);
});

void t.test('a stage request that hangs does not delay later ones', async (t) => {
  const s = await Scene.start(policy(1) + AT_ONCE);
  await s.write('far', 'near');
  await s.once();
  await s.setPolicy(policy(1) + ON_DEMAND);
  hang(s, s.far, (step) => isContainer(step) && step.op === 'get');
  s.agent();
  for (const name of ['far', 'near']) {
    await s.with(async ({ volume }) => {
      await using file = await volume.openPath(name);
      await file?.setXattr(FLAGS, Buffer.from('1'));
    });
    await s.clock.advance(MINUTE_MS);
  }
  t.strictSame(s.offline('far', 'near'), ['far']);
});

for (const parallel of [1, 4]) {
  void t.test(`small files pass large ones, parallel ${parallel}`, async (t) => {
    const s = await Scene.start(policy(parallel) + ON_DEMAND);
    slowDown(s, 'put', 8000);
    for (const name of ['near1', 'near2']) await s.mount.write(name, bytesOf(name, 40 * SEGMENT));
    s.agent();
    await s.clock.advance(20_000);
    await s.write('near3');
    await s.mount.write('near4', bytesOf('near4', 2 * SEGMENT));
    await s.clock.advance(MINUTE_MS);
    t.strictSame(s.copied('near1', 'near2', 'near3', 'near4'), ['near3', 'near4']);
  });
}

for (const event of ['kill', 'stop', 'outage', 'kill and change']) {
  void t.test(`the copy of a large file after a ${event}`, async (t) => {
    const segments = 20;
    const parallel = 4;
    const s = await Scene.start(`targets: {near: {folder: /n, parallel: ${parallel}}}\n${AT_ONCE}`);
    const puts = slowDown(s, 'put', 2000);
    let bytes = bytesOf('large', segments * SEGMENT);
    await s.mount.write('large', bytes);
    const [volume, stop] = [s.mount.volume(), new Stop(s.clock)];
    void runAgent(s.effects(volume), stop);
    while (puts.length < 14) await s.clock.advance(500);
    const putsBefore = puts.length;
    if (event === 'outage') s.near.failing = 'down';
    else if (event === 'stop') stop.stop();
    else volume.kill();
    await s.clock.advance(20_000);
    s.near.failing = null;
    if (event.endsWith('change')) {
      bytes = bytesOf('new', bytes.length);
      await s.mount.write('large', bytes);
    }
    if (event !== 'outage') s.agent();
    await s.clock.advance(3 * MINUTE_MS);
    t.strictSame(s.offline('large'), ['large']);
    if (event.endsWith('change')) {
      t.equal(puts.length - putsBefore, segments, 'every segment is copied again');
    } else {
      // The manual: the copy resumes with the missing segments, and `parallel` - 1 are in flight.
      t.ok(puts.length <= segments + parallel - 1, `${puts.length} puts`);
    }
    t.ok((await s.read('large')).equals(bytes));
  });
}

void t.test('a full queue loses no file', async (t) => {
  const s = await Scene.start(policy(1) + ON_DEMAND);
  s.far.onStep = async (step) => { if (isContainer(step)) await s.clock.sleep(20_000); };
  const effects = s.effects();
  void runAgent({ ...effects, tuning: { ...effects.tuning, batchFiles: 3 } }, new Stop(s.clock));
  const names = Array.from({ length: 20 }, (_, i) => `far${i}`);
  await s.write(...names, 'near');
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.copied('near'), ['near']);
  s.far.onStep = null;
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame(s.copied(...names), names);
});

void t.test('the segments of a sparse file follow its data', (t) => {
  const [MIB, GIB] = [2 ** 20, 2 ** 30];
  const rangesOf = (count: number, length: number, step: number) => segmentRanges(count * step,
    Array.from({ length: count }, (_, i) => ({ offset: i * step, length, state: 'online' })),
    { segmentBytes: GIB, smallBytes: MIB });
  t.equal(totalLength(rangesOf(8, 4096, 2 ** 40)), 8 * 4096);
  t.ok(totalLength(rangesOf(SEGMENTS_MAX, 4096, 2 * MIB)) <= 20 * MIB);
  t.equal(rangesOf(1000, MIB, 2 * MIB).length, 2, 'small holes cost no containers');
  t.ok(rangesOf(1000, 3 * GIB, 5 * GIB).length <= SEGMENTS_MAX);
  t.throws(() => rangesOf(1000, 4096, 8 * GIB), /too sparse/);
  t.end();
});

for (const obstacle of ['down', 'thawing']) {
  void t.test(`waiters cost nothing while their target is ${obstacle}`, async (t) => {
    const s = await Scene.start(policy(4).replace('command', 'folder') + AT_ONCE,
      obstacle === 'thawing');
    const names = Array.from({ length: 200 }, (_, i) => `far${i}`);
    await s.write(...names, 'near');
    await s.once();
    await s.setPolicy(policy(4).replace('command', 'folder') + ON_DEMAND);
    if (obstacle === 'down') s.far.failing = 'down';
    const reads = names.map((name) => s.mount.read(name));
    const volume = s.agent();
    await s.clock.advance(30_000);
    let opens = 0;
    volume.onStep = (op) => { if (op === 'open') opens++; };
    await s.clock.advance(30_000);
    t.ok(opens < names.length, `${opens} opens in 30 s`);
    t.strictSame(await s.read('near'), bytesOf('near'));
    s.far.failing = null;
    s.far.finishThaws();
    t.strictSame(await s.clock.until(Promise.all(reads), 2 * MINUTE_MS),
      names.map((name) => bytesOf(name)));
  });
}

void t.test('users take turns on a target', async (t) => {
  const s = await Scene.start(policy(1) + AT_ONCE);
  const names = Array.from({ length: 60 }, (_, i) => `near${i + 10}`);
  await s.write(...names);
  await s.once();
  await s.setPolicy(policy(1) + ON_DEMAND);
  slowDown(s, 'get', 2000);
  for (const name of names.slice(0, -1)) void s.mount.read(name);
  const last = s.mount.find('near69').ino;
  Object.assign(s.agent(), { waitingUsers: () => Promise.resolve(new Map([[last, 1234]])) });
  await s.clock.advance(5000);
  const startMs = s.clock.monotonicMs();
  await s.read('near69');
  t.ok(s.clock.monotonicMs() - startMs < 10_000);
});

void t.test('each user keeps the order of the medium', async (t) => {
  const slots = new Semaphore(1);
  const order: string[] = [];
  await Promise.all(['1m', '1a', '1z', '1p', '2n', '2b'].map((name) => slots.run(
    () => Promise.resolve(order.push(name)), { user: name.charAt(0), place: name.charAt(1) })));
  t.strictSame(order, ['1m', '1p', '2n', '1z', '2b', '1a']);
});
