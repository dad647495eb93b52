/**
 * The limit and the retries around a target, alone and under the agent.
 */
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { Context } from '../../host/archiver/store/context.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { MARKER_KEY } from '../../host/archiver/targets/marker.js';
import { TargetError, collect } from '../../host/archiver/targets/target.js';
import { CountingTarget } from './restore/counting_target.js';
import { AT_ONCE, Scene } from './scene.js';

const POLICY = 'targets: {near: {folder: /n, parallel: 1}}\nrules: [{copies: [near]}]\n';
const KEY = 'n/object';

async function sceneWithObject(): Promise<Scene> {
  const s = await Scene.start(POLICY);
  await s.near.put(KEY, [Buffer.from('0123456789')]);
  return s;
}

t.test('copies, parts and stages together keep to parallel', async (t) => {
  const s = await Scene.start(POLICY + AT_ONCE);
  const counted = new CountingTarget(s.near, () => s.clock.sleep(100));
  const names = Array.from({ length: 6 }, (_, i) => `f${i}`);
  await s.clock.until((async () => {
    await using ctx = await Context.open({ ...s.effects(), openTarget: () => counted.io });
    for (const name of names) {
      await s.write(name);
      await runOnce(ctx);
    }
    t.strictSame(s.offline(...names), names);
    s.mount.mkdir('d');
    await ctx.volume.sync();
    await Promise.all([new StageService(ctx).stageFiles(names.map((name) => s.mount.find(name).ino)),
      ctx.catalogue.write()]);
  })());
  t.strictSame([s.offline(...names), counted.mostAtOnce], [[], 1]);
});

t.test('a single transfer passes the queue, and needs no slot from a blocked holder', async (t) => {
  const s = await sceneWithObject();
  await s.with(async ({ targets, clock }) => {
    const near = targets.get('near');
    const queued = [1, 2, 3].map(() => near.withSlot(() => clock.sleep(1000)));
    const startMs = clock.monotonicMs();
    await collect(near.io.get(KEY));
    t.equal(clock.monotonicMs() - startMs, 1000);
    await Promise.all(queued);
    const bytes =
      await near.withSlot(() => targets.withBorrowedSlots(() => collect(near.io.get(KEY))));
    t.equal(bytes.length, 10);
  });
});

t.test('a read continues after "try later", for a bounded time', async (t) => {
  const s = await sceneWithObject();
  s.near.chunkBytes = 3;
  await s.with(async ({ targets, clock }) => {
    const { io } = targets.get('near');
    for (const range of [undefined, { offset: 1, length: 8 }]) {
      let steps = 0;
      s.near.onStep = () => {
        if (++steps === 4) throw new TargetError('down', 'near', 'busy');
      };
      t.equal((await collect(io.get(KEY, range))).toString(), range ? '12345678' : '0123456789');
    }
    s.near.failing = 'down';
    const startMs = clock.monotonicMs();
    for (let i = 0; i < 10; i++) await collect(io.get(KEY)).catch(() => null);
    t.equal(clock.monotonicMs() - startMs, 1400, 'a dead target costs one budget');
  });
});

t.test('a transfer does not wait for its own timeout after that of another', async (t) => {
  const s = await sceneWithObject();
  await s.with(async ({ targets, clock }) => {
    const near = targets.get('near');
    s.near.onStep = async ({ key }) => {
      if (key === MARKER_KEY) return;
      await clock.sleep(60_000);
      throw new TargetError('down', 'near', 'timed out');
    };
    const startMs = clock.monotonicMs();
    await Promise.allSettled([near.withSlot(({ io }) => collect(io.get(KEY))),
      near.io.put('n/part', [Buffer.alloc(1)])]);
    t.equal(clock.monotonicMs() - startMs, 60_000);
  });
});
