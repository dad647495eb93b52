/** A recovery of an earlier state tells the objects that have expired since from lost ones. */
import t from 'tap';
import { checkCopies } from '../../host/archiver.js';
import { runAfter } from './purge_scene.js';
import { adoptIn, archive, rebuildIn } from './restore/site.js';
import { ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import type { SimMount } from './sim_cluster.js';

/** The targets of the copies that the verification of `recover` reports. */
async function failures(s: Scene, mount: SimMount): Promise<string[]> {
  const targets: string[] = [];
  await s.with((ctx) => checkCopies(ctx, null, ['near', 'far'], ({ target }, verdict) => {
    if (verdict !== 'good') targets.push(target);
    return Promise.resolve();
  }), mount.volume());
  return targets;
}

/** The objects `keys` have a deleted file, and expire in ten days. */
async function beforeExpiry(kind: 'deleted' | 'repacked') {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.mount.write('deleted', bytesOf('deleted', 40_000));
  if (kind === 'repacked') await s.write('kept');
  await archive(s);
  const keys = s.containers();

  s.mount.unlink('deleted');
  if (kind === 'repacked') await runAfter(s, 0, 31);
  await runAfter(s, 0, 1, 19);
  await s.write('later');
  const atMs = await archive(s);
  s.cluster.commitAll();
  return { s, keys, atMs, loaded: s.cluster.clone().mount() };
}

for (const kind of ['deleted', 'repacked'] as const) {
  void t.test(`an object that has expired is no failure: ${kind} container`, async (t) => {
    const { s, keys, atMs, loaded } = await beforeExpiry(kind);
    t.ok(keys.every((key) => s.near.objects.has(key)));
    await runAfter(s, 15, 1);
    t.notOk(keys.some((key) => s.near.objects.has(key)));

    const { mount, status, missingCopies } = await rebuildIn(s, { atMs });
    t.strictSame([status, missingCopies, await failures(s, mount)], [0, 0, []], 'rebuild --at');

    const adopted = await adoptIn(s, loaded, { rollForward: true });
    t.strictSame([adopted.missingCopies, await failures(s, loaded)], [0, []], 'an earlier dump');
    t.strictSame(await s.once(loaded.volume()), []);
  });
}

void t.test('an object that is lost within keep is a failure', async (t) => {
  const { s, keys, atMs } = await beforeExpiry('deleted');
  await s.write('newest');
  await archive(s);
  for (const key of keys) s.near.objects.delete(key);

  const { mount, missingCopies } = await rebuildIn(s, { atMs });
  t.strictSame([missingCopies, await failures(s, mount)], [1, ['near']]);
});

void t.test('an expired object that a file of a dump needs is a failure', async (t) => {
  const { s, loaded } = await beforeExpiry('deleted');
  s.mount.unlink('later');
  await runAfter(s, 0, 1, 31, 1);

  const { missingCopies } = await adoptIn(s, loaded);
  t.strictSame([missingCopies, (await failures(s, loaded)).sort()], [2, ['far', 'near']]);
});
