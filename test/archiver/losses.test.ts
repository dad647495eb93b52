/** A policy needs a permit, and a change whose losses cannot be determined gets none. */
import t from 'tap';
import { checkPolicyChange, forgetTarget, storePolicy } from '../../host/archiver/commands/setup.js';
import { permitWithoutChange } from '../../host/archiver/policy/permit.js';
import type { MemoryTarget } from './memory_target.js';
import { AT_ONCE, ONE, Scene, TWO } from './scene.js';
import { archived } from './scene_steps.js';

const ONLY_FAR = 'targets: {far: {folder: /f}}\n';

void t.test('of two changes that each remove the other copy, only one is stored', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  const { permit } = await s.with((ctx) => checkPolicyChange(ctx, ONLY_FAR, []));
  await s.setPolicy(ONE);
  await t.rejects(s.with((ctx) => storePolicy(ctx, permit, [])), /stored a different policy/);
  t.equal(await s.with(({ state }) => state.policyText()), ONE);
});

void t.test('no call replaces a policy without a survey', async (t) => {
  const s = await Scene.start(TWO);
  const permit = permitWithoutChange(ONE);
  await t.rejects(s.with(({ state }) => state.setPolicy(permit)), /different policy/);
  await t.rejects(s.with((ctx) => ctx.state.initialize(ctx.archive, permit)), /different policy/);
  await t.rejects(s.with(({ state }) => state.set('policy', { text: ONE })), /needs a permit/);
  t.equal(await s.with(({ state }) => state.policyText()), TWO);
});

const ON_NEAR = TWO.replace('[near, far]', '[near]');
const MOVED = ONE.replace('/n', '/m');

/** Copies `near` to the location of `MOVED`. */
function copyNear(s: Scene): MemoryTarget {
  const moved = s.near.frozen();
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
    ('folder' in spec && spec.folder === '/m' ? moved : effects().openTarget(spec)) });
  return moved;
}

function deleteParts({ objects }: MemoryTarget): void {
  for (const key of objects.keys()) if (key.startsWith('n/0')) objects.delete(key);
}

void t.test('a forgotten target that cannot be listed may have the only parts', async (t) => {
  const s = await archived(ON_NEAR + AT_ONCE);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  deleteParts(s.near);
  s.far.failing = 'down';
  await t.rejects(s.setPolicy(ONE), /far cannot be listed.*catalogue part 1.*--confirm/);
  await t.resolves(s.setPolicy(ONE, true));
});

void t.test('a lost target leaves without --confirm if another has everything', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  s.far.failing = 'down';
  await t.resolves(s.setPolicy(ONE));
});

for (const isWhole of [false, true]) {
  void t.test(`the old location cannot be listed; the new one is whole: ${isWhole}`, async (t) => {
    const s = await archived(ONE + AT_ONCE);
    const moved = copyNear(s);
    s.near.failing = 'down';
    if (!isWhole) {
      deleteParts(moved);
      await t.rejects(s.setPolicy(MOVED), /near cannot be listed.*catalogue part 1.*--confirm/);
    }
    await t.resolves(s.setPolicy(MOVED, !isWhole));
  });
}

void t.test('a lost record may be on the leaving target that cannot be listed', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.with(async ({ volume }) => {
    await using file = await volume.openPath('a');
    for (const name of await file?.hiddenXattrNames() ?? []) await file?.removeXattr(name);
  });
  await s.setPolicy(ON_NEAR);
  deleteParts(s.near);
  s.far.failing = 'down';
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'far')), /cannot tell.*--confirm/);
});
