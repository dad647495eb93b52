/**
 * The index of a large catalogue: tables grow with the base, within the limits of scratch space and
 * targets, and an agent indexes large parts at once.
 */
import { createHash } from 'node:crypto';
import t from 'tap';
import type { Test } from 'tap';
import { Keeper } from '../../../host/archiver/agent/keeper.js';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { Stop } from '../../../host/archiver/stop.js';
import { HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { silentLog } from '../../../host/observe/log.js';
import { ARCHIVE, FILE, ROOT, keyOf, line, part } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { ON_DEMAND, Scene, TAPE, TWO } from '../scene.js';
import { Archive, EAGER_INDEX, xattr } from './archive.js';
import { SMALL_TABLES, addBase, indexedOn, tablesOn } from './index_rig.js';

const BASE_PARTS = 96;

async function archiveOf(t: Test): Promise<Archive> {
  const a = new Archive(t);
  await addBase(a, BASE_PARTS);
  return a;
}

const largestOn = async (a: Archive): Promise<number> =>
  Math.max(...(await indexedOn(a.near)).map((ids) => ids.length));

t.test('tables grow to a sixteenth of the base, however long the history is', async (t) => {
  const a = await archiveOf(t);
  t.equal(await a.index(SMALL_TABLES), 'done');
  const tables = await indexedOn(a.near);
  t.equal(new Set(tables.flat()).size, BASE_PARTS);
  t.ok(tables.length <= 16 + 3, `${tables.length} tables`);
  t.strictSame(await indexedOn(a.far).then((all) => all.sort()), tables.sort());

  for (let bases = 0; bases < 2; bases++) await addBase(a, BASE_PARTS);
  await a.index(SMALL_TABLES);
  t.ok(await largestOn(a) <= BASE_PARTS / 8, 'a table has less than an eighth of one base');

  const before = a.tables();
  await a.index(SMALL_TABLES, {}, true);
  t.strictSame(a.tables(), before, 'the next pass changes nothing');
  await a.restore('f7');
  t.strictSame([a.files(), a.partsRead], [{ f7: 'data 7' }, []]);
});

t.test('tables do not grow beyond the free scratch space', async (t) => {
  const a = await archiveOf(t);
  const bytes = 16 * (a.near.objects.get(keyOf(1))?.bytes.length ?? 0);
  t.equal(await a.index(SMALL_TABLES, { freeScratchBytes: async () => bytes }), 'done');
  t.ok(await largestOn(a) > 1);
  t.ok(a.tables().every((key) => 2 * (a.near.objects.get(key)?.bytes.length ?? 0) < bytes));
});

t.test('a keeper with little scratch space replaces a large table that it cannot rewrite',
  async (t) => {
    const a = await archiveOf(t);
    await a.index(SMALL_TABLES);
    const freeBytes = 4 * (a.near.objects.get(keyOf(1))?.bytes.length ?? 0);
    const warnings: string[] = [];
    const small = { freeScratchBytes: async () => freeBytes,
      log: { ...silentLog, warn: (text: string) => { warnings.push(text); } } };

    for (const { objects } of [a.near, a.far]) objects.delete(keyOf(1));
    t.equal(await a.index(SMALL_TABLES, small, true), 'failed');
    t.match(warnings, [/cannot merge tables: .* temporary space.*TMPDIR/]);
    t.equal(await a.index(SMALL_TABLES, small), 'done');
    t.equal((await indexedOn(a.near)).flat().length, BASE_PARTS - 1);
  });

t.test('a target that refuses large tables still gets all parts indexed', async (t) => {
  const a = await archiveOf(t);
  a.far.failing = 'down';
  const put = a.near.put.bind(a.near);
  const bytesMax = 4 * (a.near.objects.get(keyOf(1))?.bytes.length ?? 0);
  a.near.put = (key, data, options) => {
    a.near.failing = (options?.sizeHint ?? 0) > bytesMax ? 'down' : null;
    return put(key, data, options).finally(() => { a.near.failing = null; });
  };

  t.equal(await a.index(SMALL_TABLES), 'failed');
  t.equal((await indexedOn(a.near)).flat().length, BASE_PARTS);
});

t.test('new parts do not wait until all tables have grown', async (t) => {
  const a = await archiveOf(t);
  await a.index({ ...SMALL_TABLES, grownBytesMax: 0 });
  let [nowMs, putsUntilIndexed] = [0, 0];
  // Each upload takes an hour, and a part arrives during the first.
  a.near.onStep = ({ op, phase }) => {
    if (op !== 'put' || phase !== 'begin') return;
    if (nowMs === 0) a.part([]);
    nowMs += HOUR_MS;
  };
  const knows = async (): Promise<boolean> => {
    putsUntilIndexed = nowMs / HOUR_MS;
    return true;
  };

  await a.index(SMALL_TABLES, { now: () => nowMs, knows });
  t.equal(putsUntilIndexed, 1);
  t.ok(a.tables().length <= 16 + 4, 'the merges continue afterwards');
});

t.test('a stop ends the upload and the verification of a large table', async (t) => {
  const a = new Archive(t);
  const noise = (n: number): Buffer =>
    createHash('shake128', { outputLength: 32 << 10 }).update(String(n)).digest();
  const lines = Array.from({ length: 100 },
    (_, n) => line(10 + n, FILE, [[1, `f${n}`]], { xattrs: [xattr('user.a', noise(n))] }));
  await a.near.put(keyOf(1), [part(1, [ROOT, ...lines])]);
  const catalogue =
    { list: () => PartStore.list([a.near], ARCHIVE), fullTargets: async () => [] };
  const limits = { blockChars: 32 << 10 };

  let stop = new Stop(a.clock);
  a.near.onStep = ({ op }) => { if (op === 'put') stop.stop(); };
  await t.rejects(a.index(limits, { catalogue, stop }));
  t.strictSame(a.tables(), []);

  a.near.onStep = null;
  await a.index(limits, { catalogue });
  let gets = 0;
  stop = new Stop(a.clock);
  // The first request reads the footer.
  a.near.onStep = ({ op, phase }) => {
    if (op === 'get' && phase === 'begin' && ++gets === 2) stop.stop();
  };
  await t.rejects(a.index(limits, { catalogue, stop }, true));
  t.ok(gets <= 3, `${gets} requests`);
});

async function sceneOf(policy: string, limits: object): Promise<Scene> {
  const s = await Scene.start(policy + ON_DEMAND);
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), index: { scratch: memoryScratch, limits } });
  return s;
}

t.test('tables do not grow if their upload would block a target', async (t) => {
  const tablesWith = async (far: string): Promise<number> => {
    const s = await sceneOf(`targets: {near: {folder: /n}, far: {${far}}}\n`
      + 'rules: [{copies: [near]}]\n', { ...EAGER_INDEX, ...SMALL_TABLES });
    // Before the base is complete, all indexed parts count towards it.
    const effects = s.effects.bind(s);
    s.effects = (volume) =>
      ({ ...effects(volume), catalogue: { limits: { inodes: 1, sliceInodes: 1 } } });
    for (let n = 0; n < 48; n++) await s.write(`f${n}`);
    await s.with(async (ctx) => {
      const keeper = new Keeper(ctx);
      await keeper.writeCatalogue(0);
      while (await keeper.continueBase(() => false) !== 'none');
      await keeper.updateIndex();
    });
    return tablesOn(s.near).length;
  };

  t.ok(await tablesWith('folder: /f') < 24);
  t.ok(await tablesWith('command: /tape, sequential: true') < 24, 'a tape gets no tables');
  t.ok(await tablesWith('folder: /f, parallel: 1') >= 48);
});

t.test('large parts are indexed ahead of the schedule, and small ones are not', async (t) => {
  const s = await sceneOf(TWO, { ...EAGER_INDEX, wakeLines: 50 });
  const { archive } = await s.with((ctx) => ctx.catalogue.list());
  const indexedAfter = async (keeper: Keeper, ...files: string[]): Promise<number> => {
    await s.write(...files);
    await keeper.writeCatalogue(0);
    await keeper.updateIndexIfDue();
    return (await indexedOn(s.near, archive)).flat().length;
  };

  await s.with(async (ctx) => {
    const keeper = new Keeper(ctx);
    const scheduled = await indexedAfter(keeper, 'first');
    t.equal(await indexedAfter(keeper, 'small'), scheduled);

    const large = await indexedAfter(keeper, ...Array.from({ length: 60 }, (_, n) => `f${n}`));
    t.equal(large, (await ctx.catalogue.list()).parts.length);
    t.equal(await indexedAfter(keeper, 'last'), large);
  });
});

t.test('an agent indexes parts that it has just written, and run --once does not', async (t) => {
  const s = await sceneOf(TWO, { catalogueBytes: 0, pendingBytes: 1000, wakeLines: 50 });
  await s.write(...Array.from({ length: 60 }, (_, n) => `a${n}`));
  await s.once();
  t.strictSame(tablesOn(s.near), []);

  s.agent();
  await s.clock.advance(HOUR_MS + MINUTE_MS);
  const { archive, parts: earlier } = await s.with((ctx) => ctx.catalogue.list());
  await s.write(...Array.from({ length: 60 }, (_, n) => `b${n}`));
  let parts = earlier;
  while (parts.length === earlier.length) {
    await s.clock.advance(MINUTE_MS / 4);
    ({ parts } = await PartStore.list([s.near], archive));
  }

  await s.clock.advance(MINUTE_MS / 2);
  t.ok((await indexedOn(s.near, archive)).flat().includes(parts.at(-1)?.id ?? ''));
});

t.test('a sequential target gets no index', async (t) => {
  const s = await sceneOf(TAPE, EAGER_INDEX);
  await s.write('a');
  t.strictSame(await s.once(), []);
  const keys = [...s.far.objects.keys()];
  t.ok(keys.some((key) => key.endsWith('.gz')));
  t.strictSame(keys.filter((key) => key.startsWith(TABLE_PREFIX)), []);
});
