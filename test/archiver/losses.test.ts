/** A policy needs a permit, and a change whose losses cannot be determined gets none. */
import t from 'tap';
import { checkPolicyChange, storePolicy } from '../../host/archiver/commands/setup.js';
import { permitWithoutChange } from '../../host/archiver/policy/permit.js';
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
