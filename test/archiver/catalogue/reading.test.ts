/**
 * The stored format of the catalogue, and reading it: corruption, gaps and invalid links.
 */
import { gunzipSync } from 'node:zlib';
import t from 'tap';
import { History } from '../../../host/archiver/catalogue/history.js';
import { InoSet } from '../../../host/archiver/catalogue/ino_set.js';
import { LINE_BYTES_MAX, decodeLine, encodeLine } from '../../../host/archiver/catalogue/line.js';
import { Part, PartBuilder } from '../../../host/archiver/catalogue/part.js';
import type { PartHeader } from '../../../host/archiver/catalogue/part.js';
import { PartStore } from '../../../host/archiver/catalogue/part_store.js';
import { Lineage } from '../../../host/archiver/catalogue/lineage.js';
import type { UnreadablePart } from '../../../host/archiver/catalogue/replay.js';
import { NO_GAP, replay } from '../../../host/archiver/catalogue/replay.js';
import { Snapshot } from '../../../host/archiver/catalogue/snapshot.js';
import { Sorter } from '../../../host/archiver/spill/sorter.js';
import { SparseIndex } from '../../../host/archiver/spill/sparse_index.js';
import { realScratch } from '../../../host/env/scratch.js';
import { MemoryTarget } from '../memory_target.js';
import { ARCHIVE, DIR, FILE, ROOT, deleted, idOf, inode, keyOf, line, part } from './crafted.js';
import { memoryScratch, namespaceOf, snapshotOf } from './oracle.js';

function generator(seed: number): (n: number) => number {
  let state = seed;
  return (n) => (state = state * 48271 % 0x7fffffff) % n;
}

function targetWith(parts: Record<number, Buffer>, name = 'near'): MemoryTarget {
  const target = new MemoryTarget(name);
  for (const [number, bytes] of Object.entries(parts)) {
    target.objects.set(keyOf(Number(number)), { bytes, state: 'warm' });
  }
  return target;
}

async function pathsOf(snapshot: Snapshot): Promise<string[]> {
  return [...(await namespaceOf(snapshot)).values()].flatMap((found) => found.paths).sort();
}

t.test('a line keeps every byte and the extremes of every number', async (t) => {
  const bytes = Buffer.from(Array.from({ length: 256 }, (_, i) => i));
  const links: [number, string][] = [[2, '\xff\xfe\n'], [3, '\xef\xbb\xbf"\\']];
  const original = inode(Number.MAX_SAFE_INTEGER, FILE, links, {
    uid: 0xfffffffe, size: 2n ** 63n - 1n, mtime: -1n, ctime: 2n ** 80n, project: 2n ** 64n - 1n,
    retention: true, target: Buffer.from('\u2028'), holes: [[0n, 4096n]],
    xattrs: [{ name: bytes.subarray(1), value: bytes },
      { name: Buffer.from('a'), value: Buffer.of() }],
  });
  t.strictSame(decodeLine(encodeLine(original)), original);
  for (const bad of ['"mode":1', '"mode":33188,"uid":-1', '"mode":33188,"uid":0,"gid":0,"size":"x"',
    '"mode":33188,"uid":0,"gid":0,"links":[7]', '"ino":3', '"mode":',
    ...['"size":"-1"', '"links":7', '"links":[[1,null]]']
      .map((field) => `"mode":33188,"uid":0,"gid":0,${field}`)]) {
    t.throws(() => decodeLine(`{"ino":2,${bad}}`), { code: 'BAD_CATALOGUE' }, bad);
  }
});

t.test('a part is plain gzip, and any changed or missing byte is detected', async (t) => {
  const bytes = part(1, [ROOT, deleted(5)]);
  t.strictSame(gunzipSync(bytes).toString().split('\n').slice(1, 3), [ROOT, deleted(5)]);
  const read = (b: Buffer): string => {
    try {
      return [...new Part(b, ARCHIVE, idOf(1)).batches()].join();
    } catch (e) {
      return (e as { code: string }).code;
    }
  };
  const outcomes = new Set([...bytes.keys()].flatMap((at) => {
    const changed = Buffer.from(bytes);
    changed.writeUInt8(changed.readUInt8(at) ^ 1, at);
    return [read(changed), read(bytes.subarray(0, at))];
  }));
  // The padding bits of the last deflate stream carry no information.
  outcomes.delete(read(bytes));
  t.strictSame([...outcomes], ['BAD_CATALOGUE']);
  t.throws(() => new Part(bytes, ARCHIVE, idOf(2)), { message: 'it is another part' });
  t.throws(() => new Part(bytes, 'other', idOf(1)), { message: 'it is another part' });
  const later = new PartBuilder().finish({ catalogue: 2 } as unknown as PartHeader);
  t.throws(() => new Part(later, ARCHIVE, idOf(1)), { message: /format 2 .* upgrade scoutfs/ });
});

t.test('the external sort equals the sort in memory', async (t) => {
  const below = generator(1);
  for (const runChars of [200, 50_000, Infinity]) {
    const lines = Array.from({ length: 3000 }, (_, i) =>
      `${below(500)}é${'x'.repeat(i % 700 === 0 ? 100_000 : below(30))}`);
    const sorter = new Sorter(realScratch, runChars, 8);
    for (const each of lines) if (sorter.add(each)) await sorter.spill();
    const sorted: string[] = [];
    for await (const batch of sorter.sorted()) sorted.push(...batch);
    await sorter.close();
    t.ok(sorted.join('\n') === lines.sort().join('\n'), `runs of ${runChars} characters`);
  }
});

t.test('a sparse index leads to less than a step before each key', async (t) => {
  const index = new SparseIndex(memoryScratch, 100);
  t.equal(await new SparseIndex(memoryScratch).offsetBefore('any'), 0);
  const keyOfLine = (n: number): string => `key ${String(n).padStart(5, '0')} `;
  for (let n = 0; n < 5000; n++) if (index.add(keyOfLine(n), 10 * n)) await index.flush();
  await index.flush();
  const distances = new Set<number>();
  for (let n = 1; n < 5000; n++) distances.add(10 * n - await index.offsetBefore(keyOfLine(n)));
  t.strictSame([Math.min(...distances), Math.max(...distances)], [10, 100]);
});

t.test('sets of inode numbers behave like sets', async (t) => {
  const below = generator(2);
  const sorted = (numbers: number[]): number[] => [...new Set(numbers)].sort((a, b) => a - b);
  for (let round = 0; round < 30; round++) {
    const [a = [], b = []] = [0, 1].map(() =>
      Array.from({ length: below(40) }, () => 1 + below(40) + below(2) * 2 ** 52));
    const [x, y] = [InoSet.of(a), InoSet.of(b)];
    const coarse = InoSet.of(a.filter((n) => n < 99)).coarsened(3);
    t.strictSame([[...x.union(y)], [...x.minus(y)], [...InoSet.parse(String(x)) ?? []],
      [...x.from(20)], [...x.minus(coarse)], String(coarse).split(',').length <= 6],
    [sorted([...a, ...b]), sorted(a.filter((n) => !b.includes(n))), sorted(a),
      sorted(a.filter((n) => n >= 20)), sorted(a.filter((n) => n > 99)), true]);
  }
});

const HISTORY = {
  1: part(1, [ROOT, line(2, DIR, [[1, 'd']]), line(3, FILE, [[2, 'a']]),
    line(4, FILE, [[2, 'b']])]),
  2: part(2, [line(3, FILE, [[1, 'moved'], [2, 'link']])]),
  3: part(3, [line(9, FILE, [[1, 'unconfirmed']])]),
  5: part(5, [deleted(4), line(5, FILE, [[2, 'c']])], { previous: 2 }),
};

t.test('the latest line counts, at any time', async (t) => {
  const targets = [targetWith(HISTORY)];
  const at = async (ms?: number): Promise<string[]> =>
    pathsOf(await snapshotOf(targets, ARCHIVE, ms));
  t.strictSame(await at(), ['d', 'd/c', 'd/link', 'moved']);
  t.strictSame((await snapshotOf(targets, ARCHIVE)).chain.gaps, [], 'unused numbers are no gap');
  t.strictSame(await at(1999), ['d', 'd/a', 'd/b']);
  t.strictSame(await at(2000), ['d', 'd/b', 'd/link', 'moved']);
  await t.rejects(at(999), { code: 'NO_CATALOGUE' });

  const store = await PartStore.list(targets, ARCHIVE);
  const paths = ['d/a', 'd/b', 'b'].map((path) => path.split('/').map((name) => Buffer.from(name)));
  const lineage = await Lineage.allTimelines(store);
  await using history =
    await History.load(lineage, memoryScratch, { warn: () => undefined, only: paths });
  const states = await history.lastStates(paths, () => false);
  t.strictSame(paths.map((path) => states.get(path)?.part.id), [idOf(1), idOf(3), undefined]);
});

t.test('the history skips an invalid line, and returns a name to an earlier claim', async (t) => {
  const store = await PartStore.list([targetWith({
    1: part(1, [ROOT, line(10, FILE, [[1, 'a']])]),
    2: part(2, [line(11, FILE, [[1, 'a']])]),
    3: part(3, [line(11, FILE, [[1, 'b']])]),
    4: part(4, ['{"ino":10,"mode":1}']),
    5: part(5, [deleted(10)]),
  })], ARCHIVE);
  await using history =
    await History.load(await Lineage.allTimelines(store), memoryScratch, { warn: () => undefined });

  const spans = (await history.lookup([Buffer.from('a')]))?.spans;
  t.strictSame(spans?.map(({ ino, from, to }) => [ino, from, to]), [[10, 0, 1], [11, 1, 2], [10, 2, 4]]);
  t.notOk(history.isComplete);
});

t.test('a name of an interim part ends as the next line of its inode says', async (t) => {
  const store = await PartStore.list([targetWith({
    1: part(1, [ROOT, line(10, FILE, [[1, 'a']])]),
    2: part(2, [line(10, FILE, [[1, 'b']])]),
    3: part(3, [], { previous: 1 }),
    4: part(4, [deleted(10)]),
  })], ARCHIVE);
  await using history =
    await History.load(await Lineage.allTimelines(store), memoryScratch, { warn: () => undefined });

  t.equal((await history.lookup([Buffer.from('b')]))?.last.ending, 'deleted');
});

t.test('the history of one path stores no other name of its inode', async (t) => {
  const links = Array.from({ length: 100 }, (_, i): [number, string] => [1, `link${i}`]);
  const store =
    await PartStore.list([targetWith({ 1: part(1, [ROOT, line(10, FILE, links)]) })], ARCHIVE);
  await using history = await History.load(await Lineage.allTimelines(store), memoryScratch,
    { warn: () => undefined, only: [[Buffer.from('link7')]] });

  const linkCounts: number[] = [];
  for await (const { nlink } of history.spansIn(1)) linkCounts.push(nlink);
  t.strictSame(linkCounts, [100]);
});

t.test('a replay yields or reports each part, with its chain, branch and gap', async (t) => {
  // Part 3 is missing, 4 is an interim part, 6 follows a rebuild, and 7 is corrupt.
  const target = targetWith({ 1: part(1, []), 2: part(2, []), 4: part(4, []),
    5: part(5, [], { previous: 3 }), 6: part(6, [], { previous: 0 }), 7: Buffer.from('corrupt'),
    8: part(8, []), 9: part(9, []) });
  const lineage = await Lineage.allTimelines(await PartStore.list([target], ARCHIVE));
  const seen: unknown[] = [];
  const onUnreadable = ({ listed, mayBeIntact }: UnreadablePart): void => {
    seen.push([listed.number, mayBeIntact]);
  };

  for await (const each of replay(lineage, { order: 'oldestFirst', onUnreadable })) {
    seen.push([each.listed.number, each.chain, each.branch, each.gap]);
  }
  t.strictSame(seen.splice(0), [[1, 1, 0, NO_GAP], [2, 1, 0, NO_GAP], [4, 1, 1, 3], [5, 1, 1, 3],
    [6, 6, 2, NO_GAP], [7, false], [8, 6, 3, 7], [9, 6, 3, 7]]);

  for await (const { listed } of replay(lineage, { order: 'newestFirst', onUnreadable })) {
    seen.push(listed.number);
  }
  t.strictSame(seen, [9, 8, [7, false], 6, 5, 4, 2, 1]);
});

t.test('a corrupt or missing part comes from another target, or is a gap', async (t) => {
  const [near, far] = [targetWith(HISTORY), targetWith(HISTORY, 'far')];
  near.corrupt(keyOf(2), 150);
  near.objects.delete(keyOf(5));
  far.objects.delete(keyOf(1));
  const warnings: string[] = [];
  const load = async (): Promise<Snapshot> =>
    Snapshot.load(await PartStore.list([near, far], ARCHIVE),
      { scratch: memoryScratch, warn: (message) => warnings.push(message) });
  t.strictSame(await pathsOf(await load()), ['d', 'd/c', 'd/link', 'moved']);
  t.match(warnings, [/^target near: n\/0+2\..* is corrupt/]);

  far.objects.delete(keyOf(2));
  t.strictSame((await load()).chain.gaps, [idOf(2)]);
  t.strictSame(await pathsOf(await load()), ['d', 'd/a', 'd/c'], 'the parts around it are used');
  near.objects.delete(keyOf(2));
  t.strictSame((await load()).chain.gaps, [idOf(2)]);
  near.objects.delete(keyOf(1));
  t.strictSame((await load()).chain.gaps, [idOf(2)], 'also when nothing is left before it');
  far.corrupt(keyOf(5), 30);
  t.strictSame((await load()).chain.gaps, [idOf(5), idOf(2)], 'also the newest');
});

t.test('an unfinished first scan does not hide the complete catalogue before it', async (t) => {
  const unfinished = part(6, [ROOT, line(7, FILE, [[1, 'new']])], { previous: 0, base: null });
  const { chain } = await snapshotOf([targetWith({ ...HISTORY, 6: unfinished })], ARCHIVE);
  t.equal(chain.head.number, 5);
  t.equal((await snapshotOf([targetWith({ 6: unfinished })], ARCHIVE)).chain.complete, false);
});

t.test('inodes without a valid path become strays', async (t) => {
  const snapshot = await snapshotOf([targetWith({
    1: part(1, [line(1, DIR, [[2, 'root']]), line(2, DIR, [[1, 'd'], [2, 'self']]),
      line(3, FILE, [[1, '..']]), line(4, FILE, [[1, '../x']]), line(5, FILE, [[1, '']]),
      line(6, FILE, [[1, 'a\0b']]), line(7, FILE, [[1, 'x'.repeat(256)]]), line(8, FILE, []),
      line(10, DIR, [[11, 'egg']]), line(11, DIR, [[10, 'hen']]), line(12, FILE, [[11, 'f']]),
      line(13, FILE, [[99, 'orphan']]), line(14, FILE, [[2, 'taken']]),
      line(16, FILE, [[14, 'below a file']]), 'nonsense', '{"ino":17,"mode":"?"}']),
    2: part(2, [line(15, FILE, [[2, 'taken']])]),
    3: part(3, [`{"ino":18,"x":"${'x'.repeat(LINE_BYTES_MAX + (5 << 20))}"}`]),
  })], ARCHIVE);
  t.strictSame(await pathsOf(snapshot), ['d', 'd/taken', ...['11-hen', '11-hen/egg', '11-hen/f',
    '13-orphan', '14-taken', '16-below a file', '3', '4', '5', '6', '7', '8']
    .map((name) => `lost+found/${name}`)]);
  t.equal((await snapshot.lookup([Buffer.from('d'), Buffer.from('taken')]))?.inode.ino, 15);
  t.equal(snapshot.invalidLines, 2);
  t.match(snapshot.invalidInodes.messages, [/^inode 17: /]);
});

t.test('every directory of a large tree is found through the index', async (t) => {
  const lines = Array.from({ length: 6000 }, (_, i) =>
    line(i + 2, i < 600 ? DIR : FILE,
      [[i < 600 || i % 2 === 0 ? 1 + (i >> 4) % 40 : 2 + i % 600, `n${i}`]]));
  const snapshot = await snapshotOf([targetWith({ 1: part(1, [ROOT, ...lines]) })], ARCHIVE);
  const paths = await pathsOf(snapshot);
  t.equal(paths.filter((path) => !path.startsWith('lost+found')).length, 6000);
});
