/** The `limit` of a target, in simulated time. */
import t from 'tap';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import type { Context } from '../../host/archiver/store/context.js';
import { collect } from '../../host/archiver/targets/target.js';
import { AT_ONCE, Scene } from './scene.js';
import { archived } from './scene_steps.js';

const RATE = 2048;
const policyOf = (keys: string): string => `targets: {near: {folder: /n, ${keys}}}\n${AT_ONCE}`;

/** Writes one chunk and reads it back, which takes `seconds` at the full rate. */
function roundTrip(ctx: Context, key: string, seconds: number): Promise<boolean> {
  const bytes = Buffer.alloc(RATE * seconds / 2, key);
  return ctx.targets.get('near').withSlot(async ({ io }) => {
    await io.put(key, [bytes]);
    return bytes.equals(await collect(io.get(key)));
  });
}

async function secondsOf({ clock }: Context, work: Promise<unknown>): Promise<number> {
  const startMs = clock.monotonicMs();
  await work;
  return Math.round((clock.monotonicMs() - startMs) / 1000);
}

void t.test('all transfers share the limit, and none counts as stalled', async (t) => {
  const s = await Scene.start(policyOf('limit: 2K/s'));
  await s.clock.advance(60_000);
  await s.with(async (ctx) => {
    let stalls = 0;
    ctx.targets.onStall(() => { stalls++; });
    const all = Promise.all([roundTrip(ctx, 'c/a', 60), roundTrip(ctx, 'c/b', 60),
      ctx.targets.get('near').io.put('n/part', [Buffer.alloc(30 * RATE)])]);
    t.strictSame([await secondsOf(ctx, all), await all, stalls], [150, [true, true, undefined], 0]);
  }, undefined, 'agent');
});

void t.test('a reader gets 7/8 of the limit, although uploads hold all slots', async (t) => {
  const s = await archived(policyOf('limit: 2K, parallel: 2'), 28 * RATE);
  s.near.chunkBytes = 50;
  await s.with(async (ctx) => {
    const uploads = Promise.all([roundTrip(ctx, 'c/a', 50), roundTrip(ctx, 'c/b', 50)]);
    const read = new StageService(ctx).stageFiles([s.mount.find('a').ino], { purpose: 'waiter' });
    t.strictSame(await Promise.all([secondsOf(ctx, read), secondsOf(ctx, uploads)]), [32, 128]);
  }, undefined, 'agent');
});

void t.test('throttled transfers end when their target is closed', async (t) => {
  const s = await Scene.start(policyOf('limit: 2K'));
  await s.with(async (ctx) => {
    const failed = t.rejects(roundTrip(ctx, 'c/a', 600), /near: closed/);
    await s.clock.sleep(5000);
    ctx.targets.close();
    t.equal(await secondsOf(ctx, failed), 0);
  }, undefined, 'agent');
});

void t.test('invalid limits are refused', async (t) => {
  for (const value of ['0', '100', 'fast', '-1M', '10Mbit', '100Mb/s']) {
    t.throws(() => parsePolicy(Buffer.from(policyOf(`limit: ${value}`)), 'policy'),
      /limit must be bytes per second/);
  }
});
