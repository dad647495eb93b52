/** A catalogue that a lifecycle rule has moved to a cold class is thawed, and is never lost. */
import t from 'tap';
import { verifyCatalogue } from '../../host/archiver/store/verify.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { MARKER_KEY } from '../../host/archiver/targets/marker.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { problemsOf } from '../../host/cli/archive/status.js';
import { memoryScratch } from './catalogue/oracle.js';
import { KEYS } from './codec_rig.js';
import type { MemoryTarget } from './memory_target.js';
import type { Scene } from './scene.js';
import { ONE, ON_DEMAND, TWO } from './scene.js';
import { archived, recover, release } from './scene_steps.js';

const PART = /^n\/\d/;
const THAWING = { errno: 'EAGAIN', message: /^target near: .* being thawed(?!.*allow-gaps)/ };
const ENCRYPTED = ONE.replace('/n}', `/n, identity: /id, encrypt: [${
  KEYS[0].recipient}, ${KEYS[1].recipient}]}`);

function freeze({ objects }: MemoryTarget, keys = PART): void {
  for (const [key, object] of objects) if (keys.test(key)) object.state = 'cold';
}

function partStates({ objects }: MemoryTarget): string[] {
  return [...new Set([...objects].filter(([key]) => PART.test(key)).map(([, { state }]) => state))];
}

/** It has several parts. */
async function site(policy: string): Promise<Scene> {
  const s = await archived(policy + ON_DEMAND);
  for (const name of ['b', 'c']) {
    await s.write(name);
    await s.once();
  }
  return s;
}

/** @returns the number of entries that a recovery finds */
function load(s: Scene, allowGaps = false): Promise<number> {
  return s.with(async (ctx) => {
    const effects = { ...ctx.effects, scratch: memoryScratch, err: () => undefined };
    await using recovery = await Recovery.open(effects, ctx.policy, null, { allowGaps });
    await using snapshot = await recovery.load();
    return snapshot.size;
  });
}

void t.test('a recovery thaws all parts at once, and accepts no loss of them', async (t) => {
  for (const policy of [ONE, ENCRYPTED]) {
    for (const cold of [PART, /^n\/0*1\./]) {
      const s = await site(policy);
      const size = await load(s);
      freeze(s.near, cold);
      await t.rejects(load(s), THAWING);
      t.notOk(partStates(s.near).includes('cold'));
      await t.rejects(load(s, true), THAWING);

      s.near.finishThaws();
      t.equal(await load(s), size);
    }
  }
});

void t.test('a recovery thaws nothing that another target has warm', async (t) => {
  const s = await site(TWO);
  const size = await load(s);
  freeze(s.near);
  t.equal(await load(s), size);
  t.strictSame(partStates(s.near), ['cold']);
});

void t.test('a refused thaw is named, and no loss is offered', async (t) => {
  const s = await site(ONE);
  freeze(s.near, /^n\/0*1\./);
  s.near.onStep = ({ op }) => {
    if (op === 'thaw') throw new TargetError('refused', 'near', 'injected');
  };
  await t.rejects(recover(s, (recovery) => recovery.load()),
    { message: /cold storage and cannot be thawed: injected(?!.*allow-gaps)/ });
});

void t.test('a cold marker is thawed', async (t) => {
  const s = await site(ONE);
  freeze(s.near, new RegExp(MARKER_KEY));
  await t.rejects(load(s), /being thawed/);
  s.near.finishThaws();
  await t.resolves(load(s));
});

void t.test('verify loses and thaws no cold part, and releases continue', async (t) => {
  for (const policy of [ONE, ENCRYPTED]) {
    const s = await site(policy);
    freeze(s.near);
    const { corrupt, lost, errors } = await s.with(verifyCatalogue);
    t.strictSame([corrupt, lost, errors, partStates(s.near)], [0, [], [], ['cold']]);
    t.equal((await release(s, 'a')).outcome, 'released');
    t.strictSame(problemsOf(await s.status()), []);
  }
});

void t.test('a part that has failed a verification is not given up while it is cold', async (t) => {
  const s = await site(ONE);
  s.near.onStep = ({ op, key }) => {
    if (op === 'get' && /^n\/0*1\./.test(key)) throw new TargetError('down', 'near', 'injected');
  };
  const { lost: [id = ''] } = await s.with(verifyCatalogue);
  s.near.onStep = null;
  freeze(s.near);

  const verdicts = new Set<boolean>();
  await s.with(async ({ catalogue }) => {
    const store = catalogue.skippingUnreadable(await catalogue.list());
    for (const part of store.parts.filter((each) => each.id === id)) {
      await store.read(part, ({ corrupt }) => verdicts.add(corrupt));
    }
  });
  t.strictSame([...verdicts], [false]);
});

void t.test('a cold part with the wrong size is replaced from another target', async (t) => {
  const s = await site(TWO);
  const key = [...s.near.objects.keys()].find((each) => PART.test(each)) ?? '';
  s.near.objects.set(key, { bytes: Buffer.from('short'), state: 'cold' });
  t.match(await s.with(verifyCatalogue), { filled: 1, lost: [] });
});

void t.test('a target that lacks cold parts gets them after a thaw', async (t) => {
  const s = await site(TWO);
  const keys = [...s.far.objects.keys()].filter((key) => PART.test(key));
  for (const key of keys) s.far.objects.delete(key);
  freeze(s.near);
  t.match(await s.with(verifyCatalogue), { filled: 0, errors: [THAWING.message] });

  s.near.finishThaws();
  t.equal((await s.with(verifyCatalogue)).filled, keys.length);
});

void t.test('a target can leave once the parts of the other are thawed', async (t) => {
  const s = await site(TWO);
  await s.setPolicy(TWO.replace('[near, far]', '[near]') + ON_DEMAND);
  freeze(s.near);
  await t.rejects(s.setPolicy(ONE + ON_DEMAND), /being thawed/);

  s.near.finishThaws();
  await t.resolves(s.setPolicy(ONE + ON_DEMAND));
});
