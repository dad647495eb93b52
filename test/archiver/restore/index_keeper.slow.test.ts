/**
 * The keeper of the catalogue's index under failures: busy, full and faulty targets, no scratch
 * space, expired and unknown parts, and a volume that is not the owner.
 */
import { setImmediate } from 'node:timers/promises';
import t from 'tap';
import type { Test } from 'tap';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import { PartBuilder, partId, partKey } from '../../../host/archiver/catalogue/part.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { STATE } from '../../../host/archiver/state/keys.js';
import { HOUR_MS } from '../../../host/archiver/tuning.js';
import { Keeper } from '../../../host/archiver/agent/keeper.js';
import { parsePolicy } from '../../../host/archiver/policy/parser.js';
import { TargetPool, withSlots } from '../../../host/archiver/pool/target_pool.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { ScoutfsError, errnoError } from '../../../host/observe/errors.js';
import { silentLog } from '../../../host/observe/log.js';
import { ARCHIVE, FILE, ROOT, keyOf, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { MemoryTarget } from '../memory_target.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import { Archive, EAGER_INDEX } from './archive.js';
import { indexedOn, tablesOn } from './index_rig.js';

const UNMERGED = { sortChars: 1, mergeTables: 100 };

/** Part N is a base with the file `fN`. */
function archiveOf(t: Test, parts: number): Archive {
  const a = new Archive(t);
  for (let n = 1; n <= parts; n++) a.part([line(10 + n, FILE, [[1, `f${n}`]])], { base: n });
  return a;
}

const countOn = async (target: MemoryTarget): Promise<number> =>
  (await indexedOn(target)).flat().length;

function expire(a: Archive, number: number): void {
  for (const { objects } of [a.near, a.far]) objects.delete(keyOf(number));
}

/** Until the test ends or the result is called, scratch files fail above this size. */
function limitScratch(t: Test, bytesMax: number): () => void {
  const create = memoryScratch.create.bind(memoryScratch);
  memoryScratch.create = async () => {
    const file = await create();
    let size = 0;
    return { ...file, async append(bytes) {
      size += bytes.length;
      if (size > bytesMax) throw errnoError('ENOSPC', 'temporary file');
      await file.append(bytes);
    } };
  };
  const reset = (): void => { memoryScratch.create = create; };
  t.teardown(reset);
  return reset;
}

/** A volume with a catalogue but no index, and a function that runs one update in a new process. */
async function sceneOf(): Promise<{ s: Scene; update: () => Promise<boolean> }> {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  await s.once();
  const effects = s.effects.bind(s);
  const index = { scratch: memoryScratch, limits: EAGER_INDEX };
  s.effects = (volume) => ({ ...effects(volume), index });
  return { s, update: () => s.with((ctx) => new Keeper(ctx).updateIndex()) };
}

t.test('copying a table does not deadlock with tasks that hold slots', async (t) => {
  const a = archiveOf(t, 4);
  await a.index();
  for (const key of a.tables()) a.near.objects.delete(key);
  const { targets } = parsePolicy(Buffer.from('targets: {far: {folder: /far, parallel: 4}, '
    + 'near: {folder: /near, parallel: 1}}\nrules: [{copies: [near, far]}]\n'), 'policy');
  const pool = new TargetPool(targets, ({ name }) => name === 'far' ? a.far : a.near, ARCHIVE,
    a.clock, silentLog);
  let copies = 0;
  a.near.onStep = async ({ op, phase }) => {
    if (op !== 'put' || phase !== 'begin') return;
    for (let i = 0; i < 4; i++) void withSlots(pool.all, async () => { copies++; });
    await setImmediate();
  };
  const outcome = await Promise.race([
    a.index({}, { catalogue: { fullTargets: async () => [],
      list: () => PartStore.list(pool.all.map(({ io }) => io), ARCHIVE) } }),
    (async () => { for (let i = 0; i < 1000; i++) await setImmediate(); })(),
  ]);
  t.strictSame([outcome, copies, a.tables().length], ['done', 4, 1]);
});

t.test('lines of expired parts are not copied, and the weekly pass removes them', async (t) => {
  const a = archiveOf(t, 8);
  a.far.failing = 'down';
  await a.index();
  a.far.failing = null;
  expire(a, 1);
  const reset = limitScratch(t, 0);
  await a.index().catch(() => null);
  t.strictSame(a.tables(a.far), [], 'no copy without a rewrite');
  reset();
  await a.index();
  t.equal(await countOn(a.far), 7);
  expire(a, 2);
  await a.index();
  t.equal(await countOn(a.near), 7, 'other passes do not rewrite');
  await a.index({}, {}, true);
  t.strictSame([await countOn(a.near), await countOn(a.far)], [6, 6]);
  expire(a, 3);
  limitScratch(t, 0);
  await a.index({}, {}, true).catch(() => null);
  t.strictSame([a.tables(), a.tables(a.far)], [[], []], 'deleted if it cannot be rewritten');
});

t.test('parts that the volume does not know are not indexed', async (t) => {
  const { s, update } = await sceneOf();
  // An unknown part among the newest eight would end the ownership.
  for (let i = 0; i < 8; i++) {
    await s.write(`f${i}`);
    await s.with((ctx) => new Keeper(ctx).writeCatalogue(0));
  }
  const { archive, parts } = await s.with((ctx) => ctx.catalogue.list());
  const id = partId(1, 0, Buffer.alloc(8, 7));
  const builder = new PartBuilder();
  builder.add(ROOT);
  await s.near.put(partKey(id), [builder.finish({ archive, id, previous: null, base: 1 })]);
  await update();
  t.strictSame((await indexedOn(s.near, archive)).flat(), parts.map((part) => part.id));
});

t.test('a target that does not list tables accumulates none', async (t) => {
  const a = archiveOf(t, 4);
  const list = a.far.list.bind(a.far);
  a.far.list = async function* (prefix) {
    for await (const entry of list(prefix)) if (!entry.key.startsWith(TABLE_PREFIX)) yield entry;
  };
  // A command target implements `stat` with `list`.
  a.far.stat = (key) => Promise.reject(new TargetError('missing', 'far', `${key} not found`));
  t.strictSame([await a.index(), await a.index()], ['failed', 'failed']);
  t.strictSame([a.tables().length, a.tables(a.far)], [1, []]);
});

t.test('a merge without scratch space stops neither build nor copy', async (t) => {
  const a = archiveOf(t, 8);
  await a.index(UNMERGED);
  const [lost = ''] = a.tables(a.far);
  limitScratch(t, 2 * (a.far.objects.get(lost)?.bytes.length ?? 0));
  a.far.objects.delete(lost);
  a.part([]);
  t.equal(await a.index({ mergeTables: 8, finalBytes: 1 << 30 }).catch(String), 'failed');
  t.strictSame([await countOn(a.near), await countOn(a.far)], [9, 9]);
});

t.test('the weekly verification is recorded before any table is written', async (t) => {
  const { s, update } = await sceneOf();
  s.near.onStep = ({ op }) => { if (op === 'put') throw new Error('unexpected failure'); };
  await update();
  t.match(await s.with((ctx) => ctx.state.get(STATE.index)), { at: Number });
});

t.test('a merge ends at the final size', async (t) => {
  const a = archiveOf(t, 8);
  await a.index(UNMERGED);
  const finalBytes = 2.5 * (a.near.objects.get(keyOf(1))?.bytes.length ?? 0);
  await a.index({ mergeTables: 8, finalBytes });
  t.equal(Math.max(...(await indexedOn(a.near)).map((ids) => ids.length)), 3);
});

t.test('a target with a write problem gets no table, nor a full one for a day', async (t) => {
  const { s, update } = await sceneOf();
  let puts = 0;
  s.far.onStep = ({ op, phase }) => { puts += Number(op === 'put' && phase === 'begin'); };
  await s.with((ctx) => {
    ctx.targets.get('far').failed('write', new TargetError('full', 'far', 'no space left'));
    return new Keeper(ctx).updateIndex();
  });
  t.strictSame([puts, tablesOn(s.near).length], [0, 1]);
  for (const key of tablesOn(s.far)) s.far.objects.delete(key);
  [puts, s.far.capacityBytes] = [0, s.far.usedBytes];
  await update();
  s.far.capacityBytes = Infinity;
  await s.clock.advance(23 * HOUR_MS);
  await update();
  t.strictSame([puts, tablesOn(s.far).length], [1, 0]);
  await s.clock.advance(2 * HOUR_MS);
  await update();
  t.equal(tablesOn(s.far).length, 1);
});

t.test('a table that was never read back does not replace its inputs', async (t) => {
  const a = archiveOf(t, 3);
  a.far.failing = 'down';
  await a.index(UNMERGED);
  const inputs = a.tables();
  a.near.onStep = ({ op, key }) => {
    if (op === 'get' && key.startsWith(TABLE_PREFIX) && !inputs.includes(key)) {
      a.near.failing = 'down';
    }
  };
  t.equal(await a.index(), 'failed');
  [a.near.onStep, a.near.failing] = [null, null];
  a.near.corrupt(a.tables().find((key) => !inputs.includes(key)) ?? '', 20);
  await a.index(UNMERGED);
  t.strictSame(a.tables(), inputs);
});

t.test('a target that fails at any read of a table does not abort the pass', async (t) => {
  for (let failAt = 1; failAt <= 4; failAt++) {
    const a = archiveOf(t, 2);
    a.far.failing = 'down';
    await a.index(UNMERGED);
    a.far.failing = null;
    let gets = 0;
    a.near.onStep = ({ op, phase }) => {
      if (op === 'get' && phase === 'begin' && ++gets === failAt) a.near.failing = 'down';
    };
    t.equal(await a.index(UNMERGED).catch(String), 'failed');
  }
});

t.test('a keeper that is not the owner changes no object', async (t) => {
  // The first check precedes the pass, so ownership is also lost after it.
  for (const passing of [0, 1]) {
    for (const prepare of [
      (a: Archive) => { a.part([]); },
      (a: Archive) => { a.far.objects.delete(a.tables(a.far)[0] ?? ''); },
      (a: Archive) => { a.near.corrupt(a.tables()[0] ?? '', 20); },
      (a: Archive) => { a.near.uploads.set('1', { key: `${TABLE_PREFIX}1`, id: '1' }); },
      (a: Archive) => { expire(a, 1); },
    ]) {
      const a = archiveOf(t, 2);
      await a.index(UNMERGED);
      prepare(a);
      const contents = (): unknown =>
        [a.near, a.far].map(({ objects, uploads }) => [...objects, ...uploads]);
      const before = contents();
      let checks = 0;
      await t.rejects(a.index({}, { async checkOwner() {
        if (++checks > passing) throw new ScoutfsError('NOT_OWNER', 'EPERM', { message: 'fork' });
      } }, true), { code: 'NOT_OWNER' });
      t.strictSame(contents(), before);
    }
  }
});
