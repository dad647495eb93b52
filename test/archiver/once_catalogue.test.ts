/** `run --once` fails while a target of a rule has not been seen with the current catalogue. */
import t from 'tap';
import type { Scene } from './scene.js';
import { ON_DEMAND, TWO } from './scene.js';
import { archived } from './scene_steps.js';

const LAGS = 'cannot confirm that target far has the current catalogue: target';

const FAULTS: Record<string, (s: Scene) => void> = {
  down: ({ far }) => { far.failing = 'down'; },
  full: ({ far }) => { far.capacityBytes = far.usedBytes; },
};

for (const [fault, inject] of Object.entries(FAULTS)) {
  void t.test(`a change of metadata alone, while one target is ${fault}`, async (t) => {
    const s = await archived(TWO + ON_DEMAND);
    await s.once();

    inject(s);
    s.mount.setXattr('a', 'user.note', Buffer.from('new'));
    t.match((await s.once()).join(), LAGS, 'the run that writes the part');
    t.match((await s.once()).join(), LAGS, 'a run without a new change');

    s.far.failing = null;
    s.far.capacityBytes = Infinity;
    t.strictSame(await s.once(), [], 'the run after the repair');
  });
}

void t.test('a lost target that no rule uses leaves no work', async (t) => {
  const s = await archived(TWO.replace('[near, far]', '[near]') + ON_DEMAND);
  await s.once();

  s.far.failing = 'down';
  s.mount.setXattr('a', 'user.note', Buffer.from('new'));
  t.strictSame(await s.once(), []);
});

void t.test('the only target with a part is lost', async (t) => {
  const s = await archived(TWO + ON_DEMAND);
  await s.once();

  s.far.failing = 'down';
  s.mount.setXattr('a', 'user.note', Buffer.from('new'));
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write());

  s.far.failing = null;
  s.near.failing = 'down';
  t.match((await s.once()).join(), `${LAGS} near`);

  s.far.failing = 'down';
  t.match((await s.once()).join(), `${LAGS} far`, "a target's own error comes first");
});
