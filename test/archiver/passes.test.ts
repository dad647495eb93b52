/** The passes over all files: when they run, how fast, and what `status` says about them. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { Roster } from '../../host/archiver/agent/roster.js';
import { Workers } from '../../host/archiver/agent/workers.js';
import { Places, filesBelow } from '../../host/archiver/copy/places.js';
import type { Passes } from '../../host/archiver/passes.js';
import { describePasses, endPass, reportPass } from '../../host/archiver/passes.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { Stop } from '../../host/archiver/stop.js';
import { Context } from '../../host/archiver/store/context.js';
import type { Tuning } from '../../host/archiver/tuning.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { PLACES_FILE } from '../../host/archiver/volume/state_paths.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { countCalls } from './call_counts.js';
import { ONE, ON_DEMAND, Scene } from './scene.js';

const NAMES = Array.from({ length: 40 }, (_, i) => `tmp/f${i}`);
const EXEMPT = `targets: {near: {folder: /n}}\n${ON_DEMAND
}rules: [{match: 'tmp/**', copies: []}, {copies: [near]}]\n`;
const SLOW = { batchFiles: 5, rescanInodesPerSec: 0.5 };

const lastOf = (nodes: { ino: bigint }[]): { ino: bigint }[] =>
  nodes.sort((a, b) => Number(a.ino - b.ino)).slice(-1);

async function filled(policy: string): Promise<Scene> {
  const s = await Scene.start(policy);
  s.mount.mkdir('tmp');
  await s.write(...NAMES);
  for (let i = 0; i < 2; i++) await s.once();
  return s;
}

function startAgent(s: Scene, tuning: Partial<Tuning>): void {
  const effects = s.effects();
  void runAgent({ ...effects, tuning: { ...effects.tuning, ...tuning } }, new Stop(s.clock));
}

void t.test('progress, remaining time and the interval', async (t) => {
  let nowMs = 0;
  const passes: Passes = new Map();
  const ctx = { clock: { monotonicMs: () => nowMs }, stats: { passes } };
  const after = (ms: number, done: number): unknown => {
    nowMs += ms;
    reportPass(ctx, 'sweep', done, 1000, DAY_MS);
    return describePasses(passes)[0];
  };
  t.hasStrict(after(0, 500), { progress: 0.5, remainingMs: null }, 'resumed');
  t.hasStrict(after(6 * MINUTE_MS, 501), { tooSlow: false }, 'too early to tell');
  t.hasStrict(after(54 * MINUTE_MS, 510), { remainingMs: 49 * HOUR_MS, tooSlow: true });
  endPass(ctx, 'sweep');
  t.hasStrict(describePasses(passes), [{ progress: null, tooSlow: true }]);
  t.hasStrict(after(DAY_MS, 0), { progress: 0, tooSlow: true }, 'until the next has a rate');
  t.hasStrict(after(HOUR_MS, 100), { durationMs: 10 * HOUR_MS, tooSlow: false });
});

void t.test("editing 'keep' visits no inode, and loses no rename", async (t) => {
  const s = await filled(EXEMPT);
  await s.setPolicy(`${EXEMPT.replace('/n', '/n, parallel: 2')}keep: 400d\n`);
  const volume = s.mount.volume();
  const calls = countCalls(volume, NAMES.map((name) => s.mount.find(name)));
  t.strictSame(await s.once(volume), []);
  t.hasStrict(calls, { opens: 0, described: 0 });
  // The copy cursor passes the renamed directory before the task `moves` has seen it.
  s.mount.rename('tmp', 'kept');
  await s.with(async (ctx) => {
    const { copy, seqTimes } = new Workers(ctx, await Roster.create(ctx), false);
    await ctx.state.settle(ctx.clock);
    await seqTimes.tick();
    await copy.run(ALL_SHARES);
  });
  await s.setPolicy(`${EXEMPT}keep: 500d\n`);
  await s.once();
  t.strictSame(s.copied('kept/f0'), ['kept/f0']);
});

void t.test('new rules are applied without pauses', async (t) => {
  const s = await filled(EXEMPT);
  await s.setPolicy(ONE + ON_DEMAND);
  startAgent(s, SLOW);
  await s.clock.advance(3000);
  t.strictSame(s.copied(...NAMES), NAMES);
});

void t.test('the periodic rescan keeps to its rate', async (t) => {
  const s = await filled(`${EXEMPT}rescan: 1m\n`);
  await s.clock.advance(2 * MINUTE_MS);
  startAgent(s, SLOW);
  await s.clock.advance(45_000);
  const status = await s.status();
  const pass = status.agents[0]?.passes?.find(({ name }) => name === 'rescan');
  t.ok(Math.abs((pass?.progress ?? 0) - 0.5) < 0.2 && pass?.remainingMs, JSON.stringify(pass));
  t.match(problemsOf(status), [/rescan pass cannot meet its interval of 60 s.*raise 'rescan'/]);
  t.throws(() => s.setPolicy(`${ONE}rescan: never\n`), /rescan must be an interval above 0/);
});

void t.test('verify_online warns before a pass that cannot meet its interval', async (t) => {
  for (const [rate, problems] of [['100', 1], ['1K', 0]] as const) {
    const s = await filled(`${ONE}${ON_DEMAND}verify_online: {every: 1h, rate: ${rate}}\n`);
    startAgent(s, {});
    await s.clock.advance(15_000);
    t.equal(problemsOf(await s.status()).filter((text) =>
      /verify_online pass cannot meet.*raise 'rate'/.test(text)).length, problems, rate);
  }
});

void t.test('a verify_online pass that outlasts its interval reaches every share', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}verify_online: {every: 1h, rate: 100}\n`);
  const files = NAMES.map((_, i) => s.mount.create(`f${i}`));
  await s.once();
  await s.clock.advance(2 * HOUR_MS);
  const volume = s.mount.volume();
  const calls = countCalls(volume, lastOf(files));
  for (let restart = 0; restart < 40; restart++) {
    await s.with(async (ctx) =>
      new Workers(ctx, await Roster.create(ctx), false).online.run(ALL_SHARES), volume);
  }
  t.ok(calls.described > 0);
});

void t.test('files that have not rested delay a copy step by one batch only', async (t) => {
  const s = await Scene.start(`${ONE}after: 1h\n`);
  s.mount.mkdir('tmp');
  await s.write(...NAMES);
  s.cluster.commitAll();
  const volume = s.mount.volume();
  const calls = countCalls(volume, lastOf(NAMES.map((name) => s.mount.find(name))));
  await using ctx = await Context.open({ ...s.effects(volume), tuning: { batchFiles: 20 } },
    { mode: 'agent' });
  const { copy, seqTimes } = new Workers(ctx, await Roster.create(ctx), false);
  await seqTimes.tick();
  t.strictSame([await s.clock.until(copy.run(ALL_SHARES)), calls.described], [true, 0]);
  while (await s.clock.until(copy.run(ALL_SHARES)));
  t.equal(calls.described, 1);
});

void t.test('many directories', async (t) => {
  const s = await Scene.start(EXEMPT);
  const top = s.mount.mkdir('top');
  const dirs = NAMES.map((_, i) => s.mount.mkdir(`top/${i}`));
  await s.write(...NAMES.map((_, i) => `top/${i}/f`));
  await s.once();
  const volume = s.mount.volume();
  const calls = countCalls(volume, dirs);
  await s.with(async (ctx) => {
    const listed: number[] = [];
    for await (const page of filesBelow(ctx, top.ino, { subdirsMax: 2 })) {
      for (const { item } of page) if (item.isFile) listed.push(calls.described);
    }
    t.equal(listed.length, dirs.length, 'a walk visits each file once');
    t.ok((listed[0] ?? 0) < 20, 'and does not queue all directories first');
    await using places = await Places.open(ctx);
    calls.opens = 0;
    await places?.prune(10);
    t.ok(calls.opens <= 10, 'only a sample is checked while none is deleted');
    for (const i of dirs.keys()) for (const end of ['/f', '']) s.mount.unlink(`top/${i}${end}`);
    await places?.prune(10);
    t.ok(s.mount.find(PLACES_FILE).xattrs.size < 10, 'and then all');
  }, volume);
});
