/**
 * A command can run for days. Once the policy has changed, it ends with an error, and sends no
 * further data to the targets of the earlier rules.
 */
import t from 'tap';
import { runOnce } from '../../host/archiver/agent/once.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { healMarked } from '../../host/archiver/keeper/heal_pass.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { Context } from '../../host/archiver/store/context.js';
import { AT_ONCE, ON_DEMAND, Scene, TWO } from './scene.js';

const NEAR_ONLY = TWO.replace('[near, far]', '[near]');
const CHANGED = /^the policy has changed; run the command again$/;

/** Starts a command, changes the policy, and lets the command continue. */
async function outdated(s: Scene, policy: string, command: (ctx: Context) => Promise<unknown>,
  volume = s.mount.volume()): Promise<string> {
  await using ctx = await s.clock.until(Context.open(s.effects(volume)));
  await s.setPolicy(policy);

  const ended = command(ctx).then(() => 'success', (e: unknown) => (e as Error).message);
  return await s.clock.until(ended);
}

void t.test('a copy', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  s.cluster.commitAll();

  t.match(await outdated(s, NEAR_ONLY, (ctx) => copyNow(ctx, [s.mount.find('a').ino])), CHANGED);
  t.strictSame(s.containers(s.far), []);
});

for (const [source, delays] of [['online data', ON_DEMAND], ['a copy', AT_ONCE]] as const) {
  void t.test(`a repair from ${source}`, async (t) => {
    const s = await Scene.start(NEAR_ONLY + delays);
    await s.write('a');
    await s.once();
    t.strictSame(s.offline('a'), delays === AT_ONCE ? ['a'] : []);

    await s.setPolicy(TWO + delays);
    s.far.failing = 'down';
    await s.once();
    s.far.failing = null;

    const heal = (ctx: Context) => healMarked(ctx, new Healer(ctx, new StageService(ctx)));
    t.match(await outdated(s, NEAR_ONLY + delays, heal), CHANGED);
    t.strictSame(s.containers(s.far), []);
  });
}

void t.test('run --once starts no further task', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  const volume = s.mount.volume();
  const steps: string[] = [];
  volume.onStep = (op) => { steps.push(op); };

  t.match(await outdated(s, NEAR_ONLY, runOnce, volume), CHANGED);
  t.strictSame(steps.filter((op) => op.startsWith('setxattr')), []);
});
