/**
 * The life of the catalogue's index: what the keeper writes and deletes, and `restore` with tables
 * that are corrupt, stale or foreign.
 */
import t from 'tap';
import type { Test } from 'tap';
import { Excerpt } from '../../../host/archiver/catalogue/index/excerpt.js';
import { TABLE_PREFIX } from '../../../host/archiver/catalogue/index/table.js';
import { PartBuilder, partId, partKey } from '../../../host/archiver/catalogue/part.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { HOUR_MS } from '../../../host/archiver/tuning.js';
import { INDEX_LIMITS } from '../../../host/archiver/catalogue/index/indexer.js';
import { ARCHIVE, DIR, FILE, ROOT, deleted, idOf, keyOf, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { StoredObject } from '../memory_target.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import { Archive, EAGER_INDEX, archived, file, findings } from './archive.js';

/** Part N has the file `fN`; `f1` is deleted in the last one. */
async function archiveOf(t: Test, parts = 8, isFarCold = false): Promise<Archive> {
  const a = new Archive(t, isFarCold);
  for (let n = 1; n <= parts; n++) {
    const [segment] = await a.pack([a.near], `data ${n}`);
    a.part([archived(10 + n, [[1, `f${n}`]], segment), ...n === parts ? [deleted(11)] : []]);
  }
  return a;
}

async function restoresF1(t: Test, a: Archive, why: string): Promise<void> {
  const { status } = await a.restore('f1');
  t.strictSame([status, a.files(), a.err], [0, { f1: 'data 1' }, ''], why);
}

const objectOf = (a: Archive, key = ''): StoredObject => a.near.objects.get(key) as StoredObject;

t.test('restore reads the index and the recent parts', async (t) => {
  const a = await archiveOf(t, 8, true);
  await a.index();
  a.part([]);
  await restoresF1(t, a, 'a deleted file');
  t.strictSame(a.partsRead, [keyOf(9)]);
  t.strictSame(a.tables(a.far).map((key) => a.far.objects.get(key)?.state), ['warm']);
  await a.restore('/');
  t.equal(a.partsRead.length, 9, 'the root is read from the catalogue itself');
});

t.test('the lost files of a rebuild cost no pass with the index, and one without', async (t) => {
  const a = new Archive(t);
  const names = Array.from({ length: 30 }, (_, i) => `f${10 + i}`);
  const segments = await a.pack([a.near, a.far], ...names);
  const plain = Array.from({ length: 600 }, (_, i) => line(1000 + i, FILE, [[1, `p${i}`]]));
  const directory = line(5, DIR, [[1, 'd']]);
  a.part([directory, ...segments.map((segment, i) => archived(10 + i, [[5, `f${10 + i}`]], segment))]);
  a.part([]);

  // Saves by rename have replaced the files, so only the parts before the base have their copies.
  for (const id of a.ledgers.keys()) a.unwritten.add(id);
  const unwritten = { ctime: 9_000_000_000n, crtime: 9_000_000_000n };
  a.part([directory, ...plain, ...names.map((name, i) => file(50 + i, [[5, name]], 9, 9, [], unwritten))],
    { base: 3 });

  const outcome = async (searchFiles: number): Promise<unknown[]> => {
    const rebuilt = await a.rebuild({ effects: { tuning: { searchFiles } } });
    const reads = a.partsRead.filter((key) => key === keyOf(1)).length;
    return [reads, findings(rebuilt), [...rebuilt.leaves.values()].flatMap((leaf) =>
      leaf.contents?.record.segments ?? [])];
  };
  const found = [names.map((name) => `d/${name} older not_copied`), segments];
  t.strictSame(await outcome(100), [1, ...found], 'one batch');
  t.strictSame(await outcome(2), [1, ...found], '15 batches');
  t.strictSame(await outcome(1), [2, ...found], 'two groups of batches');

  await a.index();
  t.strictSame(await outcome(2), [0, ...found], 'with the index');
});

t.test('a small or new catalogue gets no index', async (t) => {
  const a = await archiveOf(t);
  t.equal(await a.index(INDEX_LIMITS, { now: () => HOUR_MS }), 'small');
  await a.index({ ageMs: INDEX_LIMITS.ageMs }, { now: () => 9000 });
  t.strictSame(a.tables(), []);
});

t.test('a corrupt table changes no result, and the keeper replaces it', async (t) => {
  const a = await archiveOf(t);
  a.far.failing = 'down';
  await a.index();
  a.far.failing = null;
  const [key = ''] = a.tables();
  const { bytes } = objectOf(a, key);
  let fallbacks = 0;
  for (let at = 0; at < bytes.length; at += 311) {
    a.near.corrupt(key, at);
    await restoresF1(t, a, `a flipped bit at ${at}`);
    fallbacks += Number(a.partsRead.length > 0);
    objectOf(a, key).bytes = bytes;
  }
  t.ok(fallbacks > 0);
  objectOf(a, key).bytes = bytes.subarray(0, -1);
  await restoresF1(t, a, 'truncated');
  await a.index();
  t.match([a.tables().length, a.tables(a.far).length, a.near.objects.has(key)], [1, 1, false]);

  const [second = ''] = a.tables();
  const intact = objectOf(a, second).bytes;
  a.near.corrupt(second, 20);
  await restoresF1(t, a, 'the other target has it intact');
  t.strictSame(a.partsRead, []);
  await a.index({}, {}, true);
  t.strictSame(a.tables().map((each) => objectOf(a, each).bytes.equals(intact)), [true]);
});

t.test('a merge that meets a corrupt table indexes its parts again', async (t) => {
  const a = await archiveOf(t);
  await a.index({ sortChars: 1, mergeTables: 100 });
  t.equal(a.tables().length, 8);
  for (const target of [a.near, a.far]) target.corrupt(a.tables(target)[0] ?? '', 20);
  await a.index();
  await restoresF1(t, a, 'restored');
  t.strictSame([a.partsRead, a.tables().length < 5], [[], true]);
});

t.test('a table of a fork serves only the common parts', async (t) => {
  const a = await archiveOf(t);
  const [theirs, ours] = await a.pack([a.near], 'theirs', 'ours');
  a.part([]);
  a.part([archived(50, [[1, 'new']], theirs)]);
  await a.index();
  const builder = new PartBuilder();
  for (const each of [ROOT, archived(50, [[1, 'new']], ours)]) builder.add(each);
  const id = partId(10, 10_000, Buffer.alloc(8, 1));
  for (const { objects } of [a.near, a.far]) {
    objects.delete(keyOf(10));
    objects.set(partKey(id), { state: 'warm',
      bytes: builder.finish({ archive: ARCHIVE, id, previous: idOf(9), base: 1 }) });
  }
  await a.restore('new');
  t.strictSame([a.files(), a.partsRead], [{ new: 'ours' }, [partKey(id)]]);
});

t.test('the index hides neither a lost or truncated part nor an invalid line', async (t) => {
  const a = await archiveOf(t);
  await a.index();
  a.far.objects.delete(keyOf(3));
  objectOf(a, keyOf(3)).bytes = objectOf(a, keyOf(3)).bytes.subarray(1);
  await t.rejects(a.restore('f1'), /part 3 is missing or corrupt/);
  t.match(await a.versions('f1'), { isComplete: false, versions: [{ atMs: 1000 }] });
  a.near.objects.delete(keyOf(3));
  await t.rejects(a.restore('f1'), /part 3 is missing or corrupt/);

  const b = await archiveOf(t);
  b.part(['{"ino":99,"mode":"x"}']);
  await b.index();
  t.match([(await b.restore('/')).status, b.err], [1, /^inode 99: /]);
  b.part(['nonsense']);
  await b.index();
  await t.rejects(b.restore('f1'), /1 catalogue lines are invalid/);
});

t.test('versions reports a gap in the newest chain, but not expired parts', async (t) => {
  const a = await archiveOf(t);
  await a.index();
  for (const { objects } of [a.near, a.far]) objects.delete(keyOf(3));
  t.match(await a.versions('f1'), { isComplete: false, versions: [{ atMs: 1000 }] });
  t.match(a.err, /part 3 is missing.*--allow-gaps/);
  await t.rejects(a.versions('f5'), /no version can be restored; .*--allow-gaps/);
  a.part([], { base: 9 });
  t.match([await a.versions('f1'), a.err], [{ isComplete: true }, /^$/]);
});

/** Each part is a base with this many files in the directory `d`, and 300 in `other`. */
function basesOf(t: Test, counts: number[]): Archive {
  const a = new Archive(t);
  const files = (dir: number, length: number): string[] =>
    Array.from({ length }, (_, i) => line(dir * 10_000 + i, FILE, [[dir, `f${i}`]]));
  for (const [i, count] of counts.entries()) {
    a.part([line(20, DIR, [[1, 'd']]), line(21, DIR, [[1, 'other']]), ...files(20, count),
      ...files(21, 300)], { base: i + 1 });
  }
  return a;
}

async function usesIndex(a: Archive, path: string, atMs?: number): Promise<boolean> {
  await using excerpt = await Excerpt.ifFaster(await PartStore.list([a.near], ARCHIVE), { atMs,
    scratch: memoryScratch, withTrees: true, paths: [path.split('/').map((n) => Buffer.from(n))] });
  return excerpt !== null;
}

t.test('the limits of an excerpt are fractions of one chain', async (t) => {
  const a = basesOf(t, Array<number>(12).fill(50));
  await a.index({ blockChars: INDEX_LIMITS.blockChars });
  t.equal(await usesIndex(a, 'd'), false, 'a small tree with many lines in the history');
  t.equal(await usesIndex(a, 'd/f1'), true);

  const b = basesOf(t, [3000, 0]);
  await b.index({ blockChars: INDEX_LIMITS.blockChars });
  t.strictSame([await usesIndex(b, 'other', 1000), await usesIndex(b, 'other')], [true, false]);
});

t.test('an unreachable target has the same effect with the index', async (t) => {
  const a = await archiveOf(t);
  await a.index();
  a.far.failing = 'down';
  t.match([await a.restore('f1'), a.partsRead.length], [{ status: 1 }, 0]);
  t.match(a.err, /an unreachable target may have newer catalogue parts/);
  t.match(await a.versions('f1'), { isComplete: false });
});

t.test('versions leaves out the parts that no time selects', async (t) => {
  const a = new Archive(t);
  let previous: string | null = null;
  // The clock of part 2 is wrong, and parts 4 and 5 have the same time.
  for (const [i, timeMs] of [1000, 9000, 3000, 4000, 4000].entries()) {
    const builder = new PartBuilder();
    for (const each of [ROOT, line(2, FILE, [[1, 'f']], { mtime: BigInt(i) })]) builder.add(each);
    const id = partId(i + 1, timeMs, Buffer.alloc(8));
    await a.near.put(partKey(id), [builder.finish({ archive: ARCHIVE, id, previous, base: 1 })]);
    previous = id;
  }
  await a.clock.advance(10_000);
  const { versions } = await a.versions('f');
  t.strictSame(versions.map(({ part }) => part), [1, 3, 5]);
  for (const { atMs, part } of versions) {
    t.equal((await a.restore('f', { atMs })).chain.head.number, part);
  }
});

t.test('restore survives a merge that deletes its tables', async (t) => {
  const a = await archiveOf(t);
  await a.index({ sortChars: 1, mergeTables: 100 });
  let gets = 0;
  a.near.onStep = async ({ op, key, phase }) => {
    if (op === 'get' && phase === 'begin' && key.startsWith(TABLE_PREFIX) && ++gets === 12) {
      await a.index();
    }
  };
  await restoresF1(t, a, 'restored');
  t.strictSame(a.partsRead, []);
});

t.test('tables are merged, written a few times, and expire with their parts', async (t) => {
  const a = new Archive(t);
  let [puts, most] = [0, 0];
  a.near.onStep = ({ op, phase }) => { puts += Number(op === 'put' && phase === 'done'); };
  for (let n = 1; n <= 54; n++) {
    a.part([], { base: n });
    await a.index();
    most = Math.max(most, a.tables().length);
  }
  t.ok(most <= 8 && puts <= 1.5 * 54, `${most} tables at most, ${puts} written`);
  const bytes = (): number => a.tables().reduce((n, key) => n + objectOf(a, key).bytes.length, 0);
  const before = bytes();
  for (let n = 2; n < 54; n++) for (const { objects } of [a.near, a.far]) objects.delete(keyOf(n));
  a.near.uploads.set('killed', { key: `${TABLE_PREFIX}1`, id: 'killed' });
  await a.index();
  t.ok(bytes() < before / 8, `${bytes()} of ${before} bytes are left`);
  t.strictSame([a.tables(a.far).length, a.near.uploads.size], [a.tables().length, 0]);
});

t.test('only the owner writes and deletes, and a full target has no index', async (t) => {
  const a = await archiveOf(t);
  let isChecked = false;
  a.near.onStep = a.far.onStep = ({ op, phase }) => {
    if (phase !== 'begin' || (op !== 'put' && op !== 'delete')) return;
    if (!isChecked) t.fail(`${op} without a check`);
    isChecked = false;
  };
  const checkOwner = async (): Promise<void> => { isChecked = true; };
  await a.index({ sortChars: 1 }, { checkOwner });
  await a.index({}, { checkOwner, catalogue: { fullTargets: async () => ['far'],
    list: () => PartStore.list([a.near, a.far], ARCHIVE) } });
  t.strictSame([a.tables().length > 0, a.tables(a.far)], [true, []]);
  a.far.corruptPuts = true;
  t.equal(await a.index({}, { checkOwner }), 'failed');
  t.strictSame(a.tables(a.far), [], 'a table that does not read back is deleted');
});

t.test('the agent and run --once keep the index', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const effects = s.effects.bind(s);
  s.effects = (volume) =>
    ({ ...effects(volume), index: { scratch: memoryScratch, limits: EAGER_INDEX } });
  const tables = (): string[] =>
    [...s.far.objects.keys()].filter((key) => key.startsWith(TABLE_PREFIX));
  await s.write('a');
  t.strictSame(await s.once(), []);
  const first = tables();
  t.equal(first.length, 1);
  await s.write('b');
  s.agent();
  await s.clock.advance(HOUR_MS / 2);
  t.strictNotSame(tables(), first);
});
