/** What depends on reading the catalogue, while that fails. */
import t from 'tap';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Keeper } from '../../host/archiver/agent/keeper.js';
import { containerOfKey, ledgerPath } from '../../host/archiver/state/ledger.js';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { errnoError } from '../../host/observe/errors.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene } from './scene.js';

await t.test('a failed search does not show that a ledger is restored or absent', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  for (const name of ['a', 'b']) {
    await s.write(name);
    await s.once();
  }
  const ids = s.containers().map((key) => containerOfKey(key) as bigint);
  for (const id of ids) s.mount.unlink(ledgerPath(id));
  const volume = s.mount.volume();
  const outcomes = await s.with((ctx) => {
    volume.create = () => Promise.reject(errnoError('ENOSPC'));
    // The searches that queue behind the first one share the next.
    return Promise.all([...ids, ...ids].map((id) =>
      ctx.mender.restoreLedgers([id]).then((found) => found.get(id), () => 'unknown')));
  }, volume);
  t.strictSame(outcomes, ['unknown', 'unknown', 'unknown', 'unknown']);
});

await t.test('forget keeps the last copy of a released file that lost its record', async (t) => {
  const targets = 'targets: {near: {folder: /n}, far: {folder: /f}}\n';
  const s = await Scene.start(`${targets}rules: [{copies: [far]}]\n${AT_ONCE}`);
  await s.write('a');
  await s.once();
  await s.setPolicy(`${targets}rules: [{copies: [near]}]\n${AT_ONCE}`);
  s.mount.setXattr('a', `scoutfs.hide.arc.${s.mount.find('a').dataVersion}`, null);
  await t.rejects(s.with((ctx) => forgetTarget(ctx, 'far')), /last copy of 1 released files/);
  await s.once();
  await s.once();
  t.strictSame(await s.with((ctx) => forgetTarget(ctx, 'far')), 1);
});

await t.test('a corrupt part does not make the keeper read the catalogue in a loop', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}keep: 1d\n`);
  await s.write('a');
  await s.once();
  await s.clock.advance(8 * DAY_MS);
  await s.once();
  await s.write('b');
  await s.once();
  const parts = (): string[] => [...s.near.objects.keys()].filter((key) => key.startsWith('n/0'));
  const [before, newest] = [parts().length, parts().at(-1) as string];
  const intact = structuredClone(s.near.objects.get(newest)?.bytes) as Uint8Array;
  s.near.corrupt(newest, 40);
  let reads = 0;
  s.near.onStep = ({ op, key, phase }) => {
    if (op === 'get' && key === newest && phase === 'begin') reads++;
  };
  await s.with(async (ctx) => {
    const keeper = new Keeper(ctx);
    await ctx.catalogue.tick();
    await s.clock.sleep(2 * DAY_MS);
    await t.rejects(keeper.maintainCatalogue(false));
    reads = 0;
    await s.clock.sleep(MINUTE_MS);
    await keeper.maintainCatalogue(false).catch(() => undefined);
    t.strictSame([reads, parts().length], [0, before]);
    s.near.objects.set(newest, { bytes: Buffer.from(intact), state: 'warm' });
    await s.clock.sleep(HOUR_MS);
    await keeper.maintainCatalogue(false);
    t.ok(parts().length < before, 'expired parts are deleted an hour later');
  });
});
