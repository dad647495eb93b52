/** `status` confirms that the targets have objects that the volume records there. */
import t from 'tap';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { recoveryPointSec } from '../../host/archiver/commands/status_recovery_point.js';
import { DEAD } from '../../host/archiver/state/ledger.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { encodeJson } from '../../host/observe/archive/stored.js';
import { KEYS } from './codec_rig.js';
import { MemoryTarget } from './memory_target.js';
import { ONE, ON_DEMAND, Scene, TAPE, TWO } from './scene.js';
import { archived, firstLedger } from './scene_steps.js';

const ENCRYPTED =
  ONE.replace('/n}', `/n, encrypt: [${KEYS[0].recipient}], recipients: 1, identity: /id}`);

/** @returns a function that puts the objects back */
function moveAway({ objects }: MemoryTarget, isMoved: (key: string) => boolean): () => void {
  const moved = [...objects].filter(([key]) => isMoved(key));
  for (const [key] of moved) objects.delete(key);
  return () => { for (const [key, object] of moved) objects.set(key, object); };
}

const targetProblems = async (s: Scene): Promise<string[]> =>
  (await s.status()).targets.flatMap(({ problems }) => problems.map(({ message }) => message));

void t.test('a target without its catalogue or its containers', async (t) => {
  for (const policy of [ENCRYPTED, TWO]) {
    for (const [prefix, what] of [['n/', 'catalogue part'], ['c/', 'container']] as const) {
      const s = await archived(policy + ON_DEMAND);
      const putBack = moveAway(s.near, (key) => key.startsWith(prefix));
      const status = await s.status();
      t.match(problemsOf(status), [`target near: ${what}`]);
      t.equal(recoveryPointSec(status), null);

      putBack();
      t.type(recoveryPointSec(await s.status()), 'number');
    }
  }
});

void t.test('a target without the oldest part of its catalogue', async (t) => {
  const withoutOldestPart = async (policy: string): Promise<Scene> => {
    const s = await archived(policy + ON_DEMAND);
    await s.write('b');
    await s.once();

    const [oldest] = [...s.near.objects.keys()].filter((key) => /^n\/\d/.test(key)).sort();
    moveAway(s.near, (key) => key === oldest);
    return s;
  };
  const reported = [/^target near: catalogue part 1 is missing/];

  t.match(await targetProblems(await withoutOldestPart(TWO)), reported);

  const s = await withoutOldestPart(ONE);
  t.match(await targetProblems(s), reported);
  await s.with((ctx) => ctx.catalogue.survey());
  t.equal(recoveryPointSec(await s.status()), null, 'also after the agent has seen the gap');

  await s.with((ctx) => ctx.catalogue.maintain({ keepMs: null, verify: true }));
  await s.once();
  t.type(recoveryPointSec(await s.status()), 'number', 'a new base repairs it');
});

void t.test('a target without its oldest container', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const [oldest] = s.containers();
  await s.clock.advance(1000);
  await s.write('b');
  await s.once();

  moveAway(s.near, (key) => key === oldest);
  t.match(await targetProblems(s), [`container ${oldest} is missing`]);
});

void t.test('truncated objects', async (t) => {
  for (const [prefix, what] of [['n/', 'catalogue part'], ['c/', 'container']] as const) {
    const s = await archived(ONE + ON_DEMAND);
    for (const [key, object] of s.near.objects) {
      if (key.startsWith(prefix)) object.bytes = object.bytes.subarray(0, -1);
    }

    t.match(await targetProblems(s), [`target near: ${what}`]);
  }
});

void t.test('a target that fails after the read of its marker is not up', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  s.near.onStep = ({ key }) => {
    if (key.startsWith('c/')) throw new TargetError('refused', 'near', 'access denied');
  };

  t.match((await s.status()).targets[0]?.problems, [{ kind: 'refused' }]);
});

void t.test('another host has written to a copy of the target', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const shared = new Set(s.near.objects.keys());
  await s.clock.advance(1000);
  await s.write('split');
  await s.once();

  moveAway(s.near, (key) => !shared.has(key));
  t.match(await targetProblems(s), [/catalogue part \d+ is missing/, /container c\/.* is missing/]);
});

void t.test('a lagging target and a new one are not reported', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  s.far.failing = 'down';
  await s.write('b');
  await s.once();
  s.far.failing = null;
  t.strictSame(await targetProblems(s), [], 'after an outage');

  await s.setPolicy(ONE + ON_DEMAND, true);
  await s.with((ctx) => forgetTarget(ctx, 'far'));
  s.far = new MemoryTarget('far');
  await s.setPolicy(TWO + ON_DEMAND);
  t.strictSame(await targetProblems(s), [], 'an empty target with an earlier name');
});

void t.test('a container that expires during the check is not reported', async (t) => {
  const s = await archived(ONE + ON_DEMAND);
  const ledger = firstLedger(s);
  s.near.onStep = ({ key }) => {
    if (!key.startsWith('c/')) return;
    s.mount.setXattr(ledger, DEAD, encodeJson({ since: 1 }));
    s.near.objects.delete(key);
  };

  t.strictSame(await targetProblems(s), []);
  t.strictSame(s.containers(), []);
});

void t.test('a tape library gets no request for a container', async (t) => {
  const { s, tape } = await Scene.withTape(TAPE + ON_DEMAND);
  await s.write('a');
  await s.once();

  tape.onStep = ({ key }) => { if (key.startsWith('c/')) t.fail(key); };
  t.strictSame(await targetProblems(s), []);
});
