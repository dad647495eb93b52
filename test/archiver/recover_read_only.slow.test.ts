/**
 * `scoutfs recover` needs only read access to the targets. The agent completes the takeover when a
 * target accepts writes, unless another volume has used the archive in the meantime.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import { readTenure } from '../../host/archiver/state/tenure.js';
import { Context } from '../../host/archiver/store/context.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { HOUR_MS } from '../../host/archiver/tuning.js';
import { runEnding } from './forks/ending.js';
import { KEEP_MS } from './forks/kit.js';
import { readVolume, restored, treeText } from './forks/observe.js';
import { runProcess } from './forks/process.js';
import * as product from './forks/product.js';
import { startWorld } from './forks/starts.js';
import { STEPS } from './forks/steps.js';
import { write } from './forks/users.js';
import type { World } from './forks/world.js';
import { MemoryTarget } from './memory_target.js';
import { countBlocks } from './sim_cluster.js';

const ALL_STEPS: typeof STEPS = { ...STEPS, create: { run: (world) => write(world, 'created') } };

/** For one step. Deletions still succeed, so that a test sees them. */
function denyUploads(world: World, isDenied: (key: string) => boolean = () => true): World {
  for (const storage of ['near', 'far'].map((name) => world.storage(name))) {
    const open = storage.open.bind(storage);
    storage.open = (name, onChange) => {
      const target = open(name, onChange);
      assert(target instanceof MemoryTarget);

      const { onStep } = target;
      target.onStep = async (step) => {
        if (step.op === 'put' && isDenied(step.key)) {
          throw new TargetError('refused', name, 'access denied');
        }
        await onStep?.(step);
      };
      return target;
    };
  }
  return world;
}

async function run(from: World, steps: readonly string[], prepare = (world: World): World => world):
Promise<World> {
  let world = from;
  for (const name of steps) {
    const step = ALL_STEPS[name];
    assert(step !== undefined);

    world = prepare(world.next());
    await step.run(world);
    assert.deepEqual(world.violations, []);
  }
  return world;
}

const keysOf = ({ storages }: World): string[] =>
  [...storages].flatMap(([name, { objects }]) => [...objects.keys()].map((key) => name + key));

async function stateOf(world: World): Promise<object> {
  const tenure = await readTenure(world.mount.volume());
  const { status, tree } = await restored(world);

  return {
    volume: treeText(await readVolume(world)),
    archive: [status, treeText(tree)],
    status: (await product.status(world.probe())).status,
    openTips: tenure?.timeline?.origin.open.length ?? 0,
    mayDelete: tenure?.inheritedMs === 0,
  };
}

const start = await startWorld('archived');

const ROUTES: readonly [title: string, before: string[], recovery: string][] = [
  ['a rebuild', [], 'recover-no-dump'],
  ['a rebuild of an earlier time', [], 'recover-at'],
  ['a dump on two blank devices', [], 'recover-both'],
  ['a dump beside the old data device', [], 'recover-meta'],
  ['a lost data device', [], 'recover-data'],
  ['intact devices', [], 'recover'],
  ['a rollback that catches up', ['rollback-both'], 'recover'],
  ['a rollback that keeps its state', ['rollback-both'], 'recover-keep'],
  ['an owner that catches up late', ['recover-at', 'agent'], 'recover'],
  ['a loaded dump with a file that needs a copy', ['load-offline', 'create'], 'recover'],
  ['a dump beside an open tip', ['rollback-both', 'takeover', 'work'], 'recover-both'],
];

for (const [title, steps, recovery] of ROUTES) {
  void t.test(title, async (t) => {
    const before = await run(start, steps);
    const normal = await run(before, [recovery]);

    const recovered = await run(before, [recovery], denyUploads);
    t.equal(recovered.status, 4);
    t.equal(treeText(recovered.volume.tree), treeText(normal.volume.tree));

    const waiting = await run(recovered, ['agent'], denyUploads);
    const owner = await run(waiting, ['work']);
    t.strictSame(await stateOf(owner), await stateOf(await run(normal, ['work'])));
    t.strictSame(await runEnding(owner), []);
  });
}

for (const recovery of ['recover-no-dump', 'recover-both']) {
  void t.test(`${recovery}: the volume only stages until it is the owner`, async (t) => {
    // This dump knows the newest part, so the catalogue alone would allow a release.
    const before = await run(start, ['dump']);
    let world = await run(before, [recovery, 'agent'], denyUploads);

    await product.stage(world);
    await product.release(world, 'released');
    t.equal(countBlocks(world.mount.find('released'), 'offline'), 0);
    t.match((await product.status(world)).lines.join(), /make a target writable/);

    world = denyUploads(world.next(KEEP_MS + HOUR_MS));
    await product.runOnce(world);
    t.strictSame(keysOf(world), keysOf(before));

    world = await run(world, ['daemon']);
    t.equal((await product.release(world, 'released')).status, 0);
  });

  for (const rival of [['recover-no-dump'], ['recover-both'], ['rebuild', 'agent'], ['daemon']]) {
    void t.test(`${recovery}: the archive stays with another volume's ${rival[0]}`, async (t) => {
      const recovered = await run(start, [recovery], denyUploads);
      const elsewhere = recovered.next();
      elsewhere.switchVolumes();

      const world = (await run(elsewhere, rival)).next(HOUR_MS);
      world.volume = world.copyOf(recovered.volume);
      const keys = keysOf(world);

      await product.runOnce(world);
      await product.runDaemon(world, 20_000);
      t.strictSame(keysOf(world), keys);

      await product.takeover(world, { force: false, allowGaps: false });
      t.equal((await product.runOnce(world)).status, 0, 'until the administrator takes it');
    });
  }
}

void t.test('a new target in the policy completes the takeover', async (t) => {
  let world = await run(start, ['recover-both'], denyUploads);
  world.kit = { ...world.kit, targets: ['near', 'far', 'new'], copies: ['new'] };
  t.equal((await product.storePolicy(world)).status, 0);

  world = await run(world, ['work', 'agent'], denyUploads);
  for (const name of ['near', 'far']) world.storages.delete(name);
  world.kit = { ...world.kit, targets: ['new'] };
  t.equal(treeText((await restored(world)).tree), treeText(world.volume.tree));
});

void t.test('a takeover that is killed before its owner record gives no rights', async (t) => {
  const rebuilt = await run(start, ['rebuild']);
  const pending = await run(start, ['recover-no-dump'], denyUploads);
  const elsewhere = pending.next();
  elsewhere.switchVolumes();
  const displaced = (await run(elsewhere, ['daemon'])).next(HOUR_MS);
  displaced.volume = displaced.copyOf(pending.volume);

  for (const [title, before] of Object.entries({ rebuilt, displaced })) {
    for (let writes = 1, isKilled = true; isKilled; writes++) {
      const world = denyUploads(before.next());
      world.killAfter = writes;
      const { status } = await product.takeover(world, { force: true, allowGaps: false });
      isKilled = status === 'killed';

      await runProcess(world, 'ownership', async (effects) => {
        await using ctx = await Context.open(effects);
        const { owned, interim } = await ctx.catalogue.ownership();
        t.notOk(owned && !interim, `${title}, after ${writes} writes`);
        return 0;
      });
    }
  }
});

void t.test("a takeover does not mistake its adoption's record for a rival's", async (t) => {
  const world = (await run(start, ['rollback-both'])).next();
  // The adoption has epoch 2.
  denyUploads(world, (key) => key.startsWith('n/owner.3.'));

  const { lines } = await product.takeover(world, { force: true, allowGaps: false });
  t.match(lines.join(), /the agent tries again/);

  const later = world.next();
  await product.runOnce(later);
  t.match(keysOf(later).join(), 'n/owner.3.');
});
