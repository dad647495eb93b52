/**
 * A release never gives up the last good data for a copy that is old or has moved, unless a process
 * waits for space. The cases count the containers that are read from the targets.
 */
import t from 'tap';
import { releaseNow } from '../../host/archiver/agent/release_now.js';
import { whyNoObject } from '../../host/archiver/commands/release_check.js';
import { checkPolicyChange } from '../../host/archiver/commands/setup.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { Context } from '../../host/archiver/store/context.js';
import type { FileView } from '../../host/archiver/store/inspect.js';
import { inspect } from '../../host/archiver/store/inspect.js';
import { verifyCatalogue, verifyCopies } from '../../host/archiver/store/verify.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import type { Inode } from '../../host/archiver/volume/volume.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import type { MemoryTarget, Step } from './memory_target.js';
import { ONE, ON_DEMAND, Scene, TAPE, TWO, bytesOf } from './scene.js';

const KIB = 1024;
/** It has three segments. */
const LARGE_BYTES = 150 * KIB;
const IDLE = 'after: 0s\nrelease: {idle: 50d}\n';

const namesOf = (count: number): string[] => Array.from({ length: count }, (_, i) => `f${i}`);
const nearWith = (keys: string): string => `targets: {near: {folder: /n, ${keys}}}\n`;
const moved = (policy: string): string => policy.replace('/n', '/new');

/** The keys of the containers whose read begins from now on. */
function countReads(target: MemoryTarget, onStep?: (step: Step) => Promise<void> | void): string[] {
  const keys: string[] = [];
  target.onStep = (step) => {
    if (step.op === 'get' && step.phase === 'begin' && step.key.startsWith('c/')) {
      keys.push(step.key);
    }
    return onStep?.(step);
  };
  return keys;
}

/** Files that were copied so many days ago, and are online. */
async function copied(policy: string, days: number, names = ['a'], bytes = 5000, isCold = false):
Promise<Scene> {
  const s = await Scene.start(policy, isCold);
  for (const name of names) await s.mount.write(name, bytesOf(name, bytes));
  await s.once();
  await s.clock.advance(days * DAY_MS + SECOND_MS);
  return s;
}

/** `archive release`. @returns the reasons for the files that stay */
async function release(s: Scene, ...names: string[]): Promise<string[]> {
  const reasons: string[] = [];
  const files = names.map((name) => ({ ino: s.mount.find(name).ino }));
  await s.with((ctx) => releaseNow(ctx, new StageService(ctx), files, (_, result) => {
    if ('reason' in result) reasons.push(result.reason);
  }));
  return reasons;
}

const verify = (ctx: Context): Promise<void> =>
  verifyCopies(ctx, ctx.targets.all, [], () => undefined);
const problems = async (s: Scene): Promise<string> => problemsOf(await s.status()).join('\n');

void t.test('these releases read nothing', async (t) => {
  const cases: [title: string, policy: string, days: number, isCold?: true][] = [
    ['copied today', ONE, 0],
    ['read 29 days ago', ONE, 29],
    ['two targets', TWO, 60],
    ['verify: never', nearWith('verify: never'), 60],
    ['a sampled target', nearWith('verify_sample: 10%'), 60],
    ['tape', TAPE, 60],
    ['a cold target', 'targets: {far: {folder: /f}}\n', 60, true],
  ];
  for (const [title, policy, days, isCold] of cases) {
    for (const bytes of [5000, LARGE_BYTES]) {
      const s = await copied(policy + ON_DEMAND, days, ['a'], bytes, isCold);
      const reads = [countReads(s.near), countReads(s.far)];
      t.strictSame([await release(s, 'a'), s.offline('a'), reads.flat()], [[], ['a'], []], title);
    }
  }
});

for (const bytes of [5000, LARGE_BYTES]) {
  void t.test(`a file of ${bytes} bytes outlives its corrupt old copy`, async (t) => {
    const s = await copied(ONE + ON_DEMAND, 60, ['a'], bytes);
    s.near.corrupt(s.containers().at(-1) as string, 3000);
    t.match(await release(s, 'a'), [/has no good copy/]);
    t.strictSame(s.offline('a'), []);

    await s.once();
    t.strictSame([await release(s, 'a'), s.offline('a')], [[], ['a']], 'it gets a new copy');
    s.agent();
    t.strictSame(await s.read('a'), bytesOf('a', bytes));
  });
}

void t.test('an agent replaces the corrupt copy, and then releases the file', async (t) => {
  const s = await copied(ONE + IDLE, 60);
  s.corrupt(s.near, 'a');
  s.agent();
  await s.clock.advance(2 * MINUTE_MS);
  t.strictSame(await s.read('a'), bytesOf('a'));
  t.strictSame([await release(s, 'a'), await s.read('a')], [[], bytesOf('a')]);
});

void t.test('a copy that cannot be read permits no release', async (t) => {
  const s = await copied(ONE + ON_DEMAND, 60);
  countReads(s.near, ({ op, key }) => {
    if (op === 'get' && key.startsWith('c/')) throw new TargetError('down', 'near', 'injected');
  });
  t.strictSame([(await release(s, 'a')).length, s.offline('a')], [1, []]);
});

void t.test('a container is read once for all its files, as its verification', async (t) => {
  const names = namesOf(40);
  const s = await copied(ONE + IDLE, 60, names);
  const reads = countReads(s.near);
  s.tuning = { batchFiles: 7, callInodes: 3 };
  t.strictSame([await s.once(), s.offline(...names), reads], [[], names, s.containers()]);

  await s.clock.advance(60 * DAY_MS);
  await s.once();
  t.strictSame(reads, s.containers());
});

void t.test('two agents read a container at most once each', async (t) => {
  const names = namesOf(40);
  const s = await copied(ONE + IDLE, 60, names);
  const reads = countReads(s.near, ({ op, key }) =>
    (op === 'get' && key.startsWith('c/') ? s.clock.sleep(5 * SECOND_MS) : undefined));
  s.agent();
  s.agent(s.cluster.mount());
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(s.offline(...names), names);
  t.ok(reads.length > 0 && reads.length <= 2 * s.containers().length, `${reads.length} reads`);
});

void t.test('only the containers of online segments are read', async (t) => {
  const s = await copied(ONE + ON_DEMAND, 60, ['a'], LARGE_BYTES);
  const { blocks } = s.mount.find('a');
  for (const [nr, { bytes }] of blocks) if (nr >= 16) blocks.set(nr, { bytes, state: 'offline' });
  const reads = countReads(s.near);
  t.strictSame([await release(s, 'a'), reads.length], [[], 1]);
});

void t.test('a full target stops no release', async (t) => {
  const names = namesOf(10);
  const s = await copied(ONE + IDLE, 60, names);
  s.tuning = { batchFiles: 3 };
  s.near.capacityBytes = 0;
  const reads = countReads(s.near);
  await s.once();
  t.strictSame([s.offline(...names), reads], [names, s.containers()]);
});

/** Eight old files fill the device beyond its high watermark, and an agent begins to read. */
async function draining(policy: string, chunkMs: number): Promise<{ s: Scene; reads: string[] }> {
  const s = await copied(policy + ON_DEMAND, 60, namesOf(8), 60 * KIB);
  s.cluster.capacityBytes = 512 * KIB;
  s.cluster.writersWait = true;
  s.near.chunkBytes = KIB;
  const old = s.containers();
  const reads = countReads(s.near, ({ op, key }) =>
    (op === 'get' && old.includes(key) ? s.clock.sleep(chunkMs) : undefined));
  s.near.wholeReads.clear();
  s.agent();
  await s.clock.advance(20 * SECOND_MS);
  return { s, reads };
}

for (const [title, keys, chunkMs] of [['a slow target', 'parallel: 4', 2 * SECOND_MS],
  ['a slow target with one slot', 'parallel: 1', 2 * SECOND_MS],
  ['a target that stalls', 'parallel: 2', 10 * MINUTE_MS],
  ['a target with one slot that hangs', 'parallel: 1', DAY_MS]] as const) {
  void t.test(`a waiting writer waits for no read of ${title}`, async (t) => {
    const { s, reads } = await draining(nearWith(keys), chunkMs);
    const old = s.containers();
    t.strictSame([reads.length > 0, s.offline(...namesOf(8))], [true, []], 'a read is running');

    // These exceed the device, so they also need copies and catalogue parts.
    const write = async (): Promise<void> => {
      for (let nr = 0; nr < 40; nr++) await s.mount.write(`new${nr}`, bytesOf('new', 16 * KIB));
    };
    t.equal(await s.clock.until(write().then(() => 'ok', String), 30 * MINUTE_MS), 'ok');
    t.strictSame(old.filter((key) => s.near.wholeReads.has(key)), []);
  });
}

void t.test('without a waiting writer, releases wait for a slow target', async (t) => {
  const { s, reads } = await draining(ONE, 2 * SECOND_MS);
  await s.clock.until((async () => {
    while (s.offline(...namesOf(8)).length === 0) await s.clock.sleep(SECOND_MS);
  })(), 30 * MINUTE_MS);
  t.ok(reads.some((key) => s.near.wholeReads.has(key)));
  t.strictSame(reads, [...new Set(reads)]);
});

void t.test('a move reads nothing, and says to keep the old storage', async (t) => {
  const s = await copied(ONE + ON_DEMAND, 0);
  const reads = countReads(s.near);
  const { warnings } = await s.with((ctx) => checkPolicyChange(ctx, moved(ONE) + ON_DEMAND, []));
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  t.match(warnings, [/keep the old storage/]);
  t.match(await problems(s), /near has moved.* 1 unread copy: keep the old storage/);
  t.strictSame(reads, []);

  await s.with(verify);
  await s.with(verifyCatalogue);
  t.equal(await problems(s), '');
  t.notOk(await s.with((ctx) => ctx.state.has(STATE.moved)), 'status reads no more ledgers');
});

for (const [title, policy] of [['one target', ONE], ['two targets', TWO],
  ['a sampled target', nearWith('verify_sample: 1%')],
  ['tape', 'targets: {near: {command: /n, sequential: true}}\n']] as const) {
  void t.test(`after a move, the next run finds a corrupt copy: ${title}`, async (t) => {
    const s = await copied(policy + ON_DEMAND, 0);
    await s.setPolicy(moved(policy) + ON_DEMAND);
    s.corrupt(s.near, 'a');
    await s.once();
    await s.once();
    t.strictSame([await problems(s), await release(s, 'a')], ['', []]);

    s.far.objects.clear();
    s.agent();
    t.strictSame(await s.read('a'), bytesOf('a'));
  });
}

void t.test('after a move, a release reads a copy unless another one has stayed', async (t) => {
  for (const [from, to, isRead] of [[ONE, moved(ONE), true], [TWO, moved(TWO), false],
    [TWO, moved(TWO).replace('/f', '/other'), true]] as const) {
    const s = await copied(from + ON_DEMAND, 0);
    await s.setPolicy(to + ON_DEMAND);
    await s.with(verifyCatalogue);
    s.corrupt(s.near, 'a');
    await release(s, 'a');
    t.strictSame(s.offline('a'), isRead ? [] : ['a'], to);
  }
});

void t.test('a verification that began before the move does not count', async (t) => {
  const s = await copied(ONE + ON_DEMAND, 0);
  await using ctx = await s.clock.until(Context.open(s.effects()));
  await s.setPolicy(moved(ONE) + ON_DEMAND);
  await s.clock.until(verify(ctx));
  t.match(await problems(s), /1 unread copy/);
});

void t.test('the low-level release reads an old copy too', async (t) => {
  for (const days of [0, 60]) {
    const s = await copied(ONE + ON_DEMAND, days);
    s.corrupt(s.near, 'a');
    const reads = countReads(s.near);
    const why = await s.with(async (ctx) => {
      await using file = await ctx.volume.openPath('a') as Inode;
      const view = await inspect(ctx, file) as FileView;
      return await whyNoObject(ctx, file, view, { offset: 0, length: Infinity });
    });
    t.strictSame([why !== null, reads.length], days === 0 ? [false, 0] : [true, 1]);
  }
});
