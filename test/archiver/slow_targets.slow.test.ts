/** Catalogue writers and uploads on slow targets, with the default timeouts. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { HOUR_MS, MINUTE_MS, SECOND_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { Stop } from '../../host/archiver/stop.js';
import { makeLog } from '../../host/observe/log.js';
import { Semaphore } from '../../host/util/semaphore.js';
import { ON_DEMAND, Scene, bytesOf } from './scene.js';
import { archived, release } from './scene_steps.js';

const NEAR = 'near: {folder: /n}';
const TAPE = 'far: {command: /f, sequential: true}';
const REMOTE = 'far: {command: /f}';

const policyOf = (...targets: string[]): string => `targets: {${targets.join()}}\n${ON_DEMAND}`;

/** Uploads to `far` run one at a time. @returns their keys, as they begin */
function delayPuts(s: Scene, delayMs: number): string[] {
  const [drive, keys] = [new Semaphore(1), [] as string[]];
  s.far.onStep = async ({ op, key, phase }) => {
    if (op !== 'put' || phase !== 'begin') return;
    keys.push(key);
    await drive.run(() => s.clock.sleep(delayMs));
  };
  return keys;
}

function logging(s: Scene, warnings: string[], volume = s.cluster.mount().volume()): Effects {
  const effects = s.effects(volume);
  return { ...effects, log: makeLog('warn', (_, text) => warnings.push(text)),
    tuning: { ...effects.tuning, pollMs: 10 * SECOND_MS, waiterIdlePollMs: 10 * SECOND_MS } };
}

/** Changes the file `a`, and writes a part as `archive release` does. */
async function writePart(s: Scene, effects: Effects): Promise<void> {
  s.mount.setXattr('a', 'user.time', String(s.clock.monotonicMs()));
  s.cluster.commitAll();
  await using ctx = await Context.open(effects);
  await ctx.catalogue.write({ drain: true });
}

for (const delaySec of [30, 400]) {
  await t.test(`a command waits ${delaySec} s for its part on a tape`, async (t) => {
    const [s, warnings] = [await archived(policyOf(NEAR, TAPE)), []];
    const puts = delayPuts(s, delaySec * SECOND_MS);
    await s.clock.until(writePart(s, logging(s, warnings)));
    t.strictSame([(await release(s, 'a')).outcome, puts.length, warnings], ['released', 1, []]);
  });
}

await t.test('a command waits for a required target that takes 30 s per request', async (t) => {
  const s = await archived(policyOf(NEAR, REMOTE));
  s.far.onStep = ({ phase }) => (phase === 'begin' ? s.clock.sleep(30 * SECOND_MS) : undefined);
  s.mount.rename('a', 'b');
  s.cluster.commitAll();
  await s.with(async (ctx) => {
    const isCovered = async (): Promise<boolean> =>
      ((await ctx.catalogue.survey()).targets.get('far')?.seq ?? 0n) >= s.mount.find('b').metaSeq;
    t.equal(await isCovered(), false);
    await ctx.targets.get('far').require();
    await ctx.catalogue.write({ drain: true });
    t.equal(await isCovered(), true);
  });
});

for (const [agents, target, delaySec] of [[2, TAPE, 4], [3, TAPE, 200], [3, REMOTE, 30]] as const) {
  await t.test(`${agents} agents free space with ${delaySec} s per part on ${target}`, async (t) => {
    const [s, warnings] = [await Scene.start(policyOf(target)), []];
    Object.assign(s.cluster, { capacityBytes: 128 * 4096, writersWait: true });
    const names = Array.from({ length: 10 }, (_, nr) => `f${nr}`);
    for (const name of names) await s.mount.write(name, bytesOf(name, 10 * 4096));
    await s.once();
    for (let nr = 0; nr < agents; nr++) void runAgent(logging(s, warnings), new Stop(s.clock));
    await s.clock.advance(MINUTE_MS);
    for (const name of names) s.mount.rename(name, `${name}.new`);
    const puts = delayPuts(s, delaySec * SECOND_MS);
    await s.clock.until(s.mount.write('new', bytesOf('new', 30 * 4096)), HOUR_MS);
    t.strictSame(warnings, []);
    t.ok(puts.length >= 1 && puts.length <= 2, `${puts.length} parts`);
  });
}

await t.test('two writers take turns, and neither voids the part of the other', async (t) => {
  const s = await archived(policyOf(TAPE));
  const warnings: string[] = [];
  delayPuts(s, 30 * SECOND_MS);
  const first = writePart(s, logging(s, warnings));
  await s.clock.advance(SECOND_MS);
  const second = writePart(s, logging(s, warnings));

  await t.resolves(s.clock.until(Promise.all([first, second]), 5 * MINUTE_MS));
  t.strictSame(warnings, []);
});

await t.test('a killed writer delays the next one for seconds', async (t) => {
  const [s, warnings] = [await archived(policyOf(TAPE)), []];
  const volume = s.mount.volume();
  delayPuts(s, HOUR_MS);
  void writePart(s, s.effects(volume));
  await s.clock.advance(SECOND_MS);
  const puts = delayPuts(s, 0);
  const second = writePart(s, logging(s, warnings));
  await s.clock.advance(15 * MINUTE_MS);
  t.strictSame(puts, [], 'it waits while the first one is alive');
  volume.kill();
  await s.clock.until(second, 20 * SECOND_MS);
  t.match(warnings, [/no longer waiting for the writer .*"host":"sim".* killed or stopped/]);
  t.equal((await release(s, 'a')).outcome, 'released');
});

await t.test('a hung writer is overtaken, and logs that its part is void', async (t) => {
  const [s, warnings] = [await archived(policyOf(REMOTE)), []];
  delayPuts(s, 10 * MINUTE_MS);
  const first = writePart(s, logging(s, warnings));
  await s.clock.advance(SECOND_MS);
  delayPuts(s, 0);
  await s.clock.until(writePart(s, logging(s, warnings)), 6 * MINUTE_MS);
  await s.clock.until(first);
  t.match(warnings, [/has not finished in 30\d s/, /catalogue part 2 is void/]);
  t.equal((await release(s, 'a')).outcome, 'released');
});

await t.test('a part that is under way is not copied to its target again', async (t) => {
  const s = await archived(policyOf(NEAR, TAPE));
  const puts = delayPuts(s, MINUTE_MS);
  void writePart(s, s.effects());
  await s.clock.advance(SECOND_MS);
  await s.with((ctx) => ctx.catalogue.maintain({ keepMs: null }));
  t.equal(puts.length, 1);
});

await t.test('an agent learns not to drop an always slow target from its uploads', async (t) => {
  const [s, warnings] = [await Scene.start(policyOf(NEAR, REMOTE)), [] as string[]];
  const puts = delayPuts(s, 25 * SECOND_MS);
  void runAgent(logging(s, warnings), new Stop(s.clock));
  for (const name of ['a', 'b', 'c']) {
    warnings.length = puts.length = 0;
    await s.write(name);
    await s.clock.advance(5 * MINUTE_MS);
  }
  t.strictSame([warnings, puts.filter((key) => key.startsWith('c/')).length], [[], 1]);
});

await t.test('a writer waits for a repair whose only source is being thawed', async (t) => {
  const s = await Scene.start(policyOf(NEAR, REMOTE), true);
  Object.assign(s.cluster, { capacityBytes: 16 * 4096, writersWait: true });
  await s.mount.write('a', bytesOf('a', 14 * 4096));
  s.near.failing = 'down';
  await s.once();
  s.near.failing = null;
  // Its tar header no longer fits, so the online file is no source.
  s.mount.setXattr('a', 'security.label', 'x'.repeat(600));
  void runAgent(logging(s, []), new Stop(s.clock));
  await s.clock.advance(MINUTE_MS);
  s.clock.after(12 * MINUTE_MS, () => { s.far.finishThaws(); });
  await t.resolves(s.clock.until(s.mount.write('b', bytesOf('b', 4 * 4096)), HOUR_MS));
});
