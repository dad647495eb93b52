/**
 * Nothing waits for a pass over the volume or the catalogue, and periodic work follows the amount
 * of change. The limits are shrunk, so that 200 inodes are a large volume.
 */
import t from 'tap';
import { runAgent } from '../../../host/archiver/agent/agent.js';
import { Keeper } from '../../../host/archiver/agent/keeper.js';
import { isBaseDue } from '../../../host/archiver/catalogue/base_schedule.js';
import { InoBitmap, InoSet, InoSetBuilder } from '../../../host/archiver/catalogue/ino_set.js';
import type { CatalogueState } from '../../../host/archiver/catalogue/state.js';
import { StateFiles } from '../../../host/archiver/catalogue/state.js';
import { describePasses } from '../../../host/archiver/passes.js';
import { Stop } from '../../../host/archiver/stop.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { countCalls } from '../call_counts.js';
import type { Step } from '../memory_target.js';
import { adoptIn, rebuildIn, restoreIn, treeOf } from '../restore/site.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from '../scene.js';
import { Site } from './large_site.js';

void t.test('what is released before the first base comes back', async (t) => {
  const s = await Site.filled(ONE + ON_DEMAND);
  const dump = s.cluster.clone();
  t.strictSame(await s.copyAndRelease('data', 'd19/f199'), []);
  t.strictSame([s.offline('data'), (await s.state()).base], [['data'], null]);

  const { mount, status } = await rebuildIn(s);
  const [got, wanted] = [await treeOf(s, mount), await treeOf(s)];
  for (const path of ['data', 'd19/f199']) t.equal(got[path], wanted[path] ?? 'missing', path);
  t.equal(status, 1, 'the rebuild lacks files without a copy');
  s.mount.unlink('data');
  t.equal((await restoreIn(s, 'data')).status, 0);
  t.strictSame(await s.read('data'), bytesOf('data'));
  t.equal((await restoreIn(s, 'd19')).status, 1, 'a directory can lack entries');

  const loaded = dump.mount();
  const { named } = await adoptIn(s, loaded, { rollForward: true });
  t.strictSame(named.filter((line) => line.startsWith('deleted')), []);
  t.ok(s.paths.every((path) => loaded.lookup(path)), 'adopt keeps the files that have no line');
});

void t.test("an agent's first release does not wait for the older inodes", async (t) => {
  const s = await Site.filled(ONE + AT_ONCE);
  const volume = s.mount.volume();
  const [batch, last] = [volume.batch, s.mount.find('d19/f199').ino];
  if (batch === null) throw new Error('no batch calls');
  const describe = batch.describe.bind(batch);
  batch.describe = async (inos, bytes) => {
    if (inos.includes(last)) await s.clock.sleep(HOUR_MS);
    return describe(inos, bytes);
  };
  void runAgent(s.effects(volume), new Stop(s.clock));
  await s.clock.advance(20_000);
  t.strictSame([s.offline('data'), (await s.state()).base], [['data'], null]);
});

void t.test('the first base is complete, also if an earlier release drops the new state', async (t) => {
  for (const isDropped of [false, true]) {
    const s = await Site.filled(ONE + ON_DEMAND);
    await s.copyAndRelease('data');
    for (const path of [s.paths.shift(), s.paths.pop()]) s.mount.unlink(path as string);
    s.mount.setXattr('d0/f100', 'user.x', '1');
    await s.listedByParts();
    await s.with(async ({ volume }) => {
      await using files = await StateFiles.open(volume);
      if (isDropped) await files.update(() => ({ sinceInit: null, tally: null }));
    });
    await s.once();
    t.strictSame(await s.catalogued(), s.paths.toSorted());
    t.equal((await rebuildIn(s)).status, 0);
  }
});

void t.test('releases, commands and a stop do not wait for the upload of a base', async (t) => {
  const s = await Site.archived(TWO + AT_ONCE);
  await s.makeBaseDue();
  await s.listedByParts();
  const { base } = await s.state();
  const isBackground = ({ key }: Step): boolean => s.mount.find('.scoutfs-archive/parts').xattrs
    .get(`scoutfs.hide.arc.part.${parseInt(key.slice(2), 10)}`)?.includes('background') === true;
  const stalled = s.stall((step) => step.op === 'put' && isBackground(step));
  const stop = new Stop(s.clock);
  const agent = runAgent(s.effects(), stop);
  await s.clock.until(stalled);
  const startMs = s.clock.monotonicMs();
  await s.write('first');
  s.cluster.commitAll();
  await s.clock.advance(8000);
  t.strictSame(s.offline('first'), ['first']);
  stop.stop();
  await s.clock.until(agent);
  await s.write('second');
  t.strictSame(await s.copyAndRelease('second'), []);
  t.ok(s.clock.monotonicMs() - startMs < 20_000);
  t.equal((await s.state()).base, base, 'the base is still in progress');
  await s.once();
  t.not((await s.state()).base, base);
  t.strictSame(await s.catalogued(), s.paths.toSorted());
});

void t.test('a base resumes in another process, and reports its progress', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  await s.makeBaseDue();
  await s.listedByParts();
  const volume = s.mount.volume();
  const calls = countCalls(volume, s.paths.map((path) => s.mount.find(path)));
  const step = (isUnderPressure: boolean): Promise<string[]> => s.with(async (ctx) => [
    await new Keeper(ctx).continueBase(() => isUnderPressure),
    ...describePasses(ctx.stats.passes).map(({ name }) => name)], volume);
  t.strictSame([await step(true), calls.described], [['gave way', 'base'], 0]);
  let steps = 0;
  while ((await step(false))[0] === 'advanced') steps++;
  t.ok(steps > 2 && calls.described <= 200, `${steps} steps, ${calls.described} inodes`);
  t.equal((await s.state()).scan, null);
});

void t.test('a part does not wait for an audit, expiry, or the filling of a target', async (t) => {
  const s = await Site.archived(`${TWO}${ON_DEMAND}keep: 1d\n`);
  await s.makeBaseDue();
  await s.once();
  await s.clock.advance(2 * DAY_MS);
  const passes: Record<string, (keeper: Keeper) => Promise<unknown>> = {
    expiry: (keeper) => keeper.expireParts(),
    audit: (keeper) => keeper.maintainCatalogue(true),
    filling(keeper) {
      for (const key of s.parts(s.far)) s.far.objects.delete(key);
      return keeper.fillCatalogue();
    },
  };
  for (const [name, pass] of Object.entries(passes)) {
    await s.with(async (ctx) => {
      const [keeper, stalled] = [new Keeper(ctx), s.stall(({ op }) => op === 'get')];
      const running = pass(keeper).catch(() => undefined);
      await stalled;
      s.mount.create(name);
      const startMs = s.clock.monotonicMs();
      await keeper.writeCatalogue(0);
      t.ok(s.clock.monotonicMs() - startMs < 1000, name);
      await running;
    });
  }
});

void t.test('an idle archive writes no base, but expires history and replaces a part', async (t) => {
  const s = await Site.archived(`${ONE}${ON_DEMAND}keep: 20d\n`);
  const first = s.parts();
  for (const days of [8, 100]) await s.after(days);
  t.equal((await s.state()).base, 1);

  s.mount.unlink(s.paths.pop() as string);
  for (const days of [0, 1, 21]) await s.after(days);
  t.strictSame(s.parts().filter((key) => first.includes(key)), [], 'the deleted name has expired');

  s.near.objects.delete(s.parts()[1] as string);
  await s.after(1);
  t.strictSame(await s.catalogued(), s.paths.toSorted());
});

void t.test('a base of 10^9 lines follows changes, parts, keep and keys', async (t) => {
  const tally = { baseLines: 1e9, lines: 1000, parts: 100, hasHistory: false, keysId: '' };
  const isDue = (days: number, more: object, keepMs: number | null = DAY_MS): boolean => isBaseDue(
    { keepMs }, { baseMs: 0, tally: { ...tally, ...more } } as CatalogueState, days * DAY_MS, 512);
  t.strictSame([isDue(999, {}), isDue(6, { lines: 5e8 }), isDue(100, { hasHistory: true }),
    isDue(999, { hasHistory: true }, null)], [false, false, false, false]);
  t.strictSame([isDue(8, { lines: 5e8 }), isDue(8, { parts: 70_000 }), isDue(8, { keysId: 'old' }),
    isDue(120, { hasHistory: true })], [true, true, true, true]);
});

void t.test('an idle catalogue with more parts is listed less often', async (t) => {
  const s = await Scene.start(ONE);
  await s.with(async (ctx) => {
    await using files = await StateFiles.open(ctx.volume);
    const [keeper, counts] = [new Keeper(ctx), [] as number[]];
    for (const next of [501, 5001]) {
      await files.update(() => ({ next }));
      let checks = 0;
      for (let i = 0; i < 20; i++) {
        await keeper.unlessIdle('parts', async () => ++checks > 0);
        await s.clock.sleep(10 * MINUTE_MS);
      }
      counts.push(checks);
    }
    t.strictSame(counts, [20, 2]);
  });
});

void t.test('a part lists a bounded number of entries, and the keeper lists the rest', async (t) => {
  for (const directories of [20, 1]) {
    const s = await Site.archived(ONE + ON_DEMAND, directories);
    for (const path of s.paths.splice(0, 50)) s.mount.unlink(path);
    s.mount.create('d0/new');
    s.mount.rename('d0/new', 'd0/f100');
    const counts = await s.listedByParts();
    t.ok(Math.max(...counts) < 80, `${directories} directories: ${counts.join()}`);
    await s.once();
    t.strictSame(await s.catalogued(), s.paths.toSorted());
    t.equal((await s.state()).deferred.size, 0);
  }
});

void t.test('sets of inode numbers', async (t) => {
  const inos = Array.from({ length: 70_000 }, (_, i) => (i % 9 === 0 ? i * 2 ** 33 : i) + 1);
  const [bitmap, builder, set] = [new InoBitmap(), new InoSetBuilder(InoSet.EMPTY), InoSet.of(inos)];
  for (const ino of inos) for (const each of [bitmap, bitmap, builder]) each.add(ino);
  t.ok(String(builder.finish()) === String(set));
  t.strictSame([bitmap.size, set.size], [inos.length, inos.length]);
  t.ok(inos.every((ino) => bitmap.has(ino) && bitmap.has(ino + 1) === set.has(ino + 1)));
});
