/** Verification, repair, merging and expiry under errors of ledgers and objects. */
import t from 'tap';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { copiesOn, unknownObjects, verifyCopy } from '../../host/archiver/store/verify.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { errnoError } from '../../host/observe/errors.js';
import type { StoredObject } from './memory_target.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO } from './scene.js';
import { archived, failing, firstLedger, release, runDays, stage } from './scene_steps.js';
import type { SimVolume } from './sim_volume.js';

function verify(s: Scene, volume?: SimVolume): Promise<string[]> {
  return s.with(async (ctx) => {
    const results: string[] = [];
    for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, results)) {
      results.push(`${copy.target} ${await verifyCopy(ctx, id, copy)}`);
    }
    return results.sort();
  }, volume);
}

function firstObject(s: Scene): StoredObject {
  return s.near.objects.get(s.containers()[0] ?? '') as StoredObject;
}

void t.test('an unreadable ledger is reported, and its container stays', async (t) => {
  const s = await archived(`${ONE}${AT_ONCE}keep: 1d`);
  const volume = failing(s, firstLedger(s), 'getXattr', 'EIO');
  await s.write('b');
  await s.once();
  t.match(await verify(s, volume), [/injected EIO/, 'near good']);
  await runDays(s, 3, volume);
  await s.clock.advance(DAY_MS);
  t.match((await s.once(volume)).join(), /could not be verified/);
  t.equal(await stage(s, 'a'), 'done');
});

void t.test('an unreadable ledger does not stop the repair of other containers', async (t) => {
  const s = await archived(TWO + AT_ONCE);
  await s.write('b');
  await s.once();
  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  await verify(s);
  t.match((await s.once(failing(s, firstLedger(s), 'getXattr', 'EIO'))).join(), /lack a copy/);
  t.equal(s.containers(s.far).length, 1);
});

void t.test('an object of the wrong size is bad, and permits no release', async (t) => {
  for (const [change, state] of [[-512, 'warm'], [512, 'warm'], [-512, 'cold']] as const) {
    const s = await archived(ONE + ON_DEMAND);
    const object = firstObject(s);
    object.bytes = Buffer.concat([object.bytes], object.bytes.length + change);
    object.state = state;
    t.strictSame([(await release(s, 'a')).outcome, await verify(s)], ['refused', ['near bad']]);
  }
});

void t.test('a corrupt copy stays bad when it becomes cold', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  s.corrupt(s.near, 'a');
  await verify(s);
  firstObject(s).state = 'cold';
  t.strictSame(await verify(s), ['near bad']);
});

void t.test('a new target is filled from a copy that a lifecycle rule has made cold', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  firstObject(s).state = 'cold';
  await s.setPolicy(TWO + AT_ONCE);
  for (let run = 0; run < 3; run++) {
    await s.once();
    s.near.finishThaws();
  }
  t.strictSame(await verify(s), ['far good', 'near good']);
});

void t.test('a foreign object is unknown, unless it was deleted since the listing', async (t) => {
  const s = await archived(ONE + AT_ONCE);
  for (const key of ['c/foreign', 'c/gone']) s.near.objects.set(key, firstObject(s));
  s.near.onStep = ({ key }) => { if (key === 'c/gone') s.near.objects.delete(key); };
  const keys: string[] = [];
  await s.with(async (ctx) => {
    for await (const { key } of unknownObjects(ctx, ctx.targets.get('near'))) keys.push(key);
  });
  t.strictSame(keys, ['c/foreign']);
});

void t.test('a corrupt tar header that a repack finds is repaired', async (t) => {
  const s = await Scene.start(`${TWO}${AT_ONCE}keep: 1d`);
  const names = ['b', 'c', 'd', 'e', 'f', 'g'];
  await s.write('a', ...names);
  await s.once();
  for (const name of names) s.mount.unlink(name);
  s.near.corrupt(s.containers()[0] ?? '', 0);
  await runDays(s, 5);
  t.strictSame(await verify(s), ['far good', 'near good']);
});

void t.test('a merge that misses one target leaves the files their copies there', async (t) => {
  const s = await archived(`${TWO}${AT_ONCE}keep: 1d`);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), tuning: { mergeCount: 2 } });
  await s.write('b');
  await s.once();
  s.far.onStep = ({ op, key }) => {
    if (op === 'put' && key.startsWith('c/')) throw new TargetError('down', 'far', 'down');
  };
  await runDays(s, 5);
  t.ok(s.containers().length > 2, 'a merge was tried');
  s.near.failing = 'down';
  t.strictSame([await stage(s, 'a'), await stage(s, 'b')], ['done', 'done']);
});

void t.test('a full target keeps a file that was replaced in a renamed directory', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}keep: 1d`);
  s.mount.mkdir('d');
  await s.write('d/a');
  await s.once();
  const [key = ''] = s.containers();
  s.near.capacityBytes = s.near.usedBytes;
  s.mount.unlink('d/a');
  s.mount.rename('d', 'e');
  await s.write('e/a', 'd');
  const volume = s.mount.volume();
  const openPath = volume.openPath.bind(volume);
  volume.openPath = (path) =>
    (path.toString() === 'd/a' ? Promise.reject(errnoError('ENOTDIR')) : openPath(path));
  await runDays(s, 5, volume);
  t.ok(s.near.objects.has(key));
  s.mount.unlink('e/a');
  await runDays(s, 5, volume);
  t.notOk(s.near.objects.has(key));
});

void t.test('the heartbeat of a killed agent is removed eventually', async (t) => {
  const s = await Scene.start('quotas: on');
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), tuning: { heartbeatMs: 10 } });
  const killed = s.agent(s.cluster.mount());
  s.agent();
  await s.clock.advance(100);
  killed.kill();
  t.equal((await s.status()).agents.length, 2);
  await s.clock.advance(4000);
  t.strictSame((await s.status()).agents.map(({ here }) => here), [true]);
});
