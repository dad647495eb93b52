/**
 * The view's catalogue while the archive changes and fails: gaps, expiry, replaced and corrupt
 * tables, targets that come and go, and what a refresh costs.
 */
import assert from 'node:assert/strict';
import t from 'tap';
import type { Test } from 'tap';
import { PartBuilder, partId, partKey } from '../../../host/archiver/catalogue/part.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { Directories } from '../../../host/archiver/view/directories.js';
import type { HistoryOptions } from '../../../host/archiver/view/history.js';
import { History } from '../../../host/archiver/view/history.js';
import { childOf, generationOf, nodeOf, treeIdOf } from '../../../host/archiver/view/nodes.js';
import { listedTimes, namesOf } from '../../../host/archiver/view/times.js';
import { Slots } from '../../../host/archiver/view/times_slots.js';
import type { Scratch } from '../../../host/env/scratch.js';
import { WeightedCache } from '../../../host/util/weighted_cache.js';
import { ARCHIVE, DIR, FILE, ROOT, deleted, idOf, keyOf, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import type { Options } from '../restore/archive.js';
import { Archive } from '../restore/archive.js';
import { compareAll, entriesOf, shownAt } from './trees.js';

const DAY_MS = 86_400_000;
const fileNr = (nr: number): string => line(100 + nr, FILE, [[1, `f${nr}`]]);
const range = (count: number): number[] => Array.from({ length: count }, (_, i) => i + 1);

/** Part N adds the file fN. */
function archiveOf(t: Test, parts: number): Archive {
  const a = new Archive(t);
  for (const nr of range(parts)) a.part([fileNr(nr)]);
  return a;
}

async function open(t: Test, a: Archive, o: Options & HistoryOptions = {}): Promise<History> {
  const history = await History.open(await a.open(o), o);
  t.teardown(() => history[Symbol.asyncDispose]());
  return history;
}

/** The paths at a second, or the errno. */
async function pathsAt(history: History, second?: number): Promise<string> {
  const shown = await shownAt(history, second === undefined ? undefined : 1000 * second);
  if (typeof shown === 'string') return shown;
  return shown.slice(2).map((each) => each.slice('./'.length, each.indexOf(' ')))
    .filter((path) => !path.startsWith('.scoutfs')).join(' ');
}

function lose(a: Archive, ...numbers: number[]): void {
  for (const { objects } of [a.near, a.far]) for (const nr of numbers) objects.delete(keyOf(nr));
}

/** Stores a part with any time. @returns its id */
function putPart(a: Archive, number: number, timeMs: number, previous: string | null,
  lines: string[], partial = false): string {
  const id = partId(number, timeMs, new Uint8Array(8));
  const builder = new PartBuilder();
  for (const each of lines) builder.add(each);
  const bytes =
    builder.finish({ archive: ARCHIVE, id, previous, base: 1, ...partial && { partial } });
  for (const { objects } of [a.near, a.far]) objects.set(partKey(id), { bytes, state: 'warm' });
  return id;
}

/** Its files fail once they are closed. */
function strictScratch(): Scratch & { open: number } {
  return { open: 0, async create() {
    const file = await memoryScratch.create();
    let isOpen = true;
    this.open++;
    return { ...file,
      read: (...args) => (isOpen ? file.read(...args) : Promise.reject(new Error('closed'))),
      close: async () => {
        if (isOpen) this.open--;
        isOpen = false;
      } };
  } };
}

void t.test('a gap gives EIO and an expired time ESTALE, although both are cached', async (t) => {
  const a = archiveOf(t, 2);
  a.part(range(3).map(fileNr), { base: 3 });
  for (const nr of [4, 5]) a.part([fileNr(nr)], { base: 3 });
  await a.index();
  const history = await open(t, a);
  const all = (): Promise<string[]> => Promise.all(range(5).map((s) => pathsAt(history, s)));
  t.strictSame(await all(), ['f1', 'f1 f2', 'f1 f2 f3', 'f1 f2 f3 f4', 'f1 f2 f3 f4 f5']);
  const slot = history.listing.slotOf({ id: idOf(1) });

  lose(a, 1, 4);
  const listing = await history.refresh();
  t.strictSame(await all(), ['ENOENT', 'ESTALE', 'f1 f2 f3', 'EIO', 'EIO']);
  t.throws(() => listing.partAt(slot), { code: 'ESTALE' });
  t.strictSame(listing.times.map(({ number }) => number), [3]);
});

void t.test('a part that is corrupt, has invalid lines or is partial has no tree', async (t) => {
  const corrupt = archiveOf(t, 2);
  corrupt.part([fileNr(3)], { base: 3 });
  for (const target of [corrupt.near, corrupt.far]) target.corrupt(keyOf(1), 40);
  const history = await open(t, corrupt);
  t.strictSame([await pathsAt(history, 2), await pathsAt(history)], ['EIO', 'f3']);
  t.ok(history.listing.isCorrupt(idOf(1)));
  const reads = corrupt.partsRead.length;
  await history.refresh();
  t.equal(corrupt.partsRead.length, reads, 'the corrupt part is not read at each refresh');

  for (const invalid of ['{"ino":101,"mode":"x"}', line(101, FILE, [[1, '../f1']])]) {
    const a = archiveOf(t, 1);
    a.part([invalid]);
    a.part([fileNr(3)]);
    const flawed = await open(t, a);
    t.strictSame([await pathsAt(flawed, 1), await pathsAt(flawed)], ['f1', 'EIO']);
  }

  const a = new Archive(t);
  putPart(a, 1, 1000, null, [ROOT, fileNr(1)], true);
  t.equal(await pathsAt(await open(t, a)), 'EIO');
});

void t.test('strays are not shown, and the later line gets a name', async (t) => {
  const a = new Archive(t);
  a.part([line(3, FILE, [[1, 'twice']]), line(4, FILE, [[99, 'orphan']]),
    line(5, DIR, [[6, 'loop']]), line(6, DIR, [[5, 'loop']]),
    line(7, DIR, [[1, 'dir'], [1, 'alias']]), line(1, DIR, [[7, 'root']])]);
  a.part([line(2, FILE, [[1, 'twice'], [1, 'twice']]), line(1, DIR, [[7, 'root']])]);
  const history = await open(t, a);
  t.equal(await pathsAt(history), 'dir twice');
  t.equal(await compareAll(history, await a.open({})), 6);
});

void t.test('a large directory is read in pages, and a lookup reads a few blocks', async (t) => {
  const name = (nr: number): string => String(nr).padStart(4, '0');
  const a = new Archive(t);
  a.part([line(2, DIR, [[1, 'd']]), ...range(2500).map((i) => line(9 + i, FILE, [[2, name(i)]]))]);
  a.part(range(1200).map((i) => deleted(9 + i)));
  await a.index({ blockChars: 4000 });
  const { listing } = await open(t, a);
  const tree = await listing.tree(await listing.select());

  t.equal((await tree.lookup(2, Buffer.from('2000')))?.ino, 2009);
  t.equal(await tree.lookup(2, Buffer.from('1000')), null);
  t.strictSame((await tree.page(2)).entries, [], 'the first page has only deleted names');
  t.strictSame((await entriesOf(tree, 2)).map((entry) => entry.name.toString()),
    range(1300).map((i) => name(1200 + i)));
  t.strictSame(a.partsRead, []);
  t.ok((a.counted['near']?.gets.length ?? 0) < 10, 'the blocks are read in chunks, and once');
});

void t.test('both branches of a split brain have trees, slots and names', async (t) => {
  const a = archiveOf(t, 3);
  const history = await open(t, a);
  const before = history.listing;

  const twin = putPart(a, 2, 2500, idOf(1), [ROOT, line(102, FILE, [[1, 'other']])]);
  const listing = await history.refresh();
  t.strictSame(await Promise.all([2, 2.5, 3].map((second) => pathsAt(history, second))),
    ['f1 f2', 'f1 other', 'f1 f2 f3']);
  await compareAll(history, await a.open({}));
  t.equal(listing.partAt(before.slotOf({ id: idOf(2) })).id, idOf(2));
  t.equal(listing.partAt(listing.slotOf({ id: twin })).id, twin);
  t.strictSame([listing.names.get(idOf(2)), listing.names.get(twin)],
    ['@GMT-1970.01.01-00.00.02', '@GMT-1970.01.01-00.00.02.2']);
});

void t.test('a slot follows from the number, and never passes to another part', (t) => {
  const part = (number: number, id = String(number)) => ({ id, number, timeMs: 0 });
  const slots = new Slots();
  const parts = [part(7), part(7, 'twin'), part(7 + 2 ** 22 - 1), part(8)];
  const claimed = parts.map((each) => slots.claim(each));
  t.equal(new Set(claimed).size, parts.length);
  t.strictSame(parts.map((each) => slots.claim(each)), claimed);
  t.equal(new Slots().claim(part(8)), claimed[3], 'after a restart');
  t.end();
});

void t.test('any inode number has a node id, which outlasts a restart', async (t) => {
  // Each recovery continues at the time in microseconds. Some of these share their lower 42 bits.
  const inos = [7, 2 ** 42 - 1, 2 ** 42, 2 ** 42 + 1, 2 ** 42 + 7, Number.MAX_SAFE_INTEGER,
    ...range(40).map((nr) => 1.8e15 + nr * 30 * DAY_MS * 1000)];
  const a = new Archive(t);
  a.part(inos.map((ino) => line(ino, FILE, [[1, `i${ino}`]])));
  for (const nr of range(2)) a.part([fileNr(nr)]);

  const { listing } = await open(t, a);
  const handles = new Map<bigint, unknown[]>();
  for (const part of listing.store.parts) {
    const root = await nodeOf(listing, treeIdOf(listing, part));
    const listed = Buffer.from(await new Directories().read(root, 0, 1 << 16));
    for (const ino of inos) {
      const id = await childOf(root, Buffer.from(`i${ino}`)) as bigint;
      handles.set(id, [part.id, ino, generationOf(await nodeOf(listing, id))]);
      assert(listed.includes(Buffer.from(BigUint64Array.of(id).buffer)), 'readdir has that id');
    }
  }
  t.equal(handles.size, 3 * inos.length, 'no two share an id');
  t.equal([...handles.keys()][0], (2n << 42n) + 7n, 'a low number has the id of release 0.6.0');

  a.part([fileNr(3)]);
  const restarted = (await open(t, a)).listing;
  const resolved = new Map<bigint, unknown[]>();
  for (const id of [...handles.keys()].reverse()) {
    const node = await nodeOf(restarted, id);
    resolved.set(id, [node.part.id, node.line.ino, generationOf(node)]);
  }
  t.strictSame(resolved, handles, 'without a lookup, as for NFS');

  const last = [...handles.keys()].at(-1) as bigint;
  await t.rejects(nodeOf((await open(t, a)).listing, last + 1n), { code: 'ESTALE' });
});

void t.test('stamps from before the volume was made select nothing, as in restore', async (t) => {
  const a = new Archive(t);
  const nowMs = 1000 * a.clock.now().sec;
  const root = line(1, DIR, [], { crtime: BigInt(nowMs - 9000) * 1_000_000n });
  let previous: string | null = null;
  for (const [i, timeMs] of [nowMs - 8000, 1000, 2000, 3000, nowMs - 4000].entries()) {
    previous = putPart(a, i + 1, timeMs, previous, [root, fileNr(i + 1)]);
  }
  const history = await open(t, a);
  t.equal(await pathsAt(history, nowMs / 1000 - 6), 'f1');
  await compareAll(history, await a.open({}));
});

void t.test('the list of times is thinned, and has no interim parts', async (t) => {
  const endMs = Date.UTC(2027, 5, 30, 23, 50);
  const parts = range(200 * 144).reverse()
    .map((age, number) => ({ id: String(number), number, timeMs: endMs - (age - 1) * 600_000 }));
  const names = namesOf(parts);
  const listed = (keepMs: number): string[] =>
    listedTimes(parts, names, keepMs).map(({ id }) => names.get(id) ?? '');
  // The newest 12 cover two hours. The days are May 2 to June 29, the months December to April.
  t.equal(listed(Infinity).length, 12 + 22 + 59 + 5);
  t.strictSame([listed(Infinity)[0], listed(Infinity).at(-1)],
    ['@GMT-2026.12.31-23.50.00', '@GMT-2027.06.30-23.50.00']);
  t.equal(listed(3 * DAY_MS)[0], '@GMT-2027.06.27-23.50.00');

  const a = archiveOf(t, 3);
  a.part([fileNr(4)], { previous: 1 });
  const history = await open(t, a);
  t.strictSame(history.listing.times.map(({ number }) => number), [1, 4]);
  t.strictSame([await pathsAt(history, 3), await pathsAt(history)], ['f1 f2 f3', 'f1 f4']);
});

/** Its table has blocks besides the footer. */
async function indexedArchive(t: Test): Promise<{ a: Archive; table: string }> {
  const a = archiveOf(t, 3);
  await a.index();
  t.equal(a.tables().length, 1);
  return { a, table: a.tables()[0] ?? '' };
}

async function replaceTable(a: Archive, table: string): Promise<void> {
  while (a.tables().includes(table)) {
    a.part([]);
    await a.index({ mergeTables: 2 });
  }
}

void t.test('a replaced table costs a listing, and no part is read', async (t) => {
  const { a, table } = await indexedArchive(t);
  const history = await open(t, a);
  await replaceTable(a, table);
  t.equal(await pathsAt(history, 3), 'f1 f2 f3');
  t.strictSame([a.partsRead, a.err], [[], '']);

  const recovery = await a.open({});
  await replaceTable(a, a.tables()[0] ?? '');
  await using late = await History.open(recovery);
  t.equal(await pathsAt(late, 3), 'f1 f2 f3', 'between the listing and the read of its footer');
  t.strictSame([a.partsRead, a.err], [[], '']);
});

void t.test('a corrupt table is read from the other target, then from its parts', async (t) => {
  for (const isFooter of [false, true]) {
    const { a, table } = await indexedArchive(t);
    const offset = isFooter ? (a.near.objects.get(table)?.bytes.length ?? 0) - 20 : 20;
    a.near.corrupt(table, offset);
    t.equal(await pathsAt(await open(t, a), 1), 'f1');
    t.strictSame(a.partsRead, []);

    a.far.corrupt(a.tables(a.far)[0] ?? '', offset);
    t.equal(await pathsAt(await open(t, a), 1), 'f1');
    t.equal(a.partsRead.length, 3);
    t.match(a.err, /index table .* is corrupt/);
  }
});

void t.test('a table that its only target refuses is replaced by its parts', async (t) => {
  const { a, table } = await indexedArchive(t);
  a.far.objects.delete(a.tables(a.far)[0] ?? '');
  const history = await open(t, a);
  a.near.onStep = ({ key }) => {
    if (key === table) throw new TargetError('refused', 'near', 'access denied');
  };
  t.equal(await pathsAt(history), 'f1 f2 f3');
});

void t.test('targets fail and return, and the newest state never goes back', async (t) => {
  const { a } = await indexedArchive(t);
  a.part([fileNr(4)], { targets: [a.near] });
  const history = await open(t, a);

  a.near.failing = 'down';
  a.far.failing = 'down';
  await t.rejects(history.attempt(async (listing) =>
    (await listing.tree(listing.latest.head)).page(1)), { code: 'EIO' });

  a.far.failing = null;
  for (const round of ['at once', 'after another listing']) {
    await history.refresh();
    t.strictSame(await Promise.all([3, 4, undefined].map((second) => pathsAt(history, second))),
      ['f1 f2 f3', 'EIO', 'EIO'], round);
    a.far.objects.delete(a.tables(a.far)[0] ?? '');
  }
  t.strictSame(history.listing.latest.gaps, [idOf(4)]);

  a.near.failing = null;
  await history.refresh();
  t.equal(await pathsAt(history), 'f1 f2 f3 f4');
});

for (const fault of ['is down', 'fails its reads'] as const) {
  void t.test(`the parts are read only while the target with the index ${fault}`, async (t) => {
    const a = archiveOf(t, 200);
    await a.index();
    for (const table of a.tables(a.far)) a.far.objects.delete(table);
    const scratch = strictScratch();
    const history = await open(t, a, { effects: { scratch }, failsOverEarly: true });

    let [isFailing, reads] = [true, 0];
    a.near.onStep = ({ op, key }) => {
      const isHit = fault === 'is down' || (op === 'get' && key.startsWith('n/'));
      if (isFailing && isHit) throw new TargetError('refused', 'near', 'access denied');
    };
    for (const target of [a.near, a.far]) {
      const get = target.get.bind(target);
      target.get = async function* (key, range) {
        yield* get(key, range);
        if (!key.endsWith('.gz')) return;
        isFailing = ++reads < 30;
        await a.clock.advance(1000);
      };
    }

    t.equal(await pathsAt(history, 2), 'f1 f2');
    t.ok(reads >= 30 && reads < 70, `${reads} parts were read`);
    t.strictSame([history.listing.store.unreachable, scratch.open], [[], 0]);
  });
}

void t.test('the view follows the targets of a new policy', async (t) => {
  const { a } = await indexedArchive(t);
  let [isChanged, closes] = [false, 0];
  a.near.close = () => { closes++; };
  const history = await open(t, a, { targets: ['near'],
    reopen: async () => (isChanged ? a.open({ targets: ['far'] }) : null) });

  a.part([fileNr(4)], { targets: [a.far] });
  await history.attempt(async (listing) => {
    isChanged = true;
    await history.refresh();
    t.equal(closes, 0, 'a running task keeps its target');
    t.equal((await (await listing.tree(listing.latest.head)).line(101))?.ino, 101);
  });
  t.equal(closes, 1);

  a.near.failing = 'down';
  t.equal(await pathsAt(history), 'f1 f2 f3 f4');
});

void t.test('a refresh reads only new parts, writes nothing and frees scratch space', async (t) => {
  const a = archiveOf(t, 1);
  const scratch = strictScratch();
  const ops = new Set<string>();
  a.near.onStep = ({ op }) => { ops.add(op); };
  const progress = new Set<string>();
  const history =
    await open(t, a, { effects: { scratch }, progress: (what) => progress.add(what) });
  t.strictSame([...progress], ['reading the catalogue', 'sorting the catalogue']);
  const first = history.listing;
  t.equal(await history.refresh(), first, 'an unchanged catalogue keeps its listing');

  await history.attempt(async (listing) => {
    for (const nr of range(30)) {
      a.part([fileNr(1 + nr)]);
      await history.refresh();
    }
    t.equal((await (await listing.tree(listing.latest.head)).line(101))?.ino, 101);
  });
  t.strictSame(a.partsRead, range(31).map(keyOf));
  t.ok(scratch.open < 8, `${scratch.open} scratch files`);
  t.equal((await pathsAt(history)).split(' ').length, 31);
  t.strictSame([...ops].sort(), ['get', 'list']);

  await history[Symbol.asyncDispose]();
  t.equal(scratch.open, 0);
  await t.rejects(history.refresh(), { code: 'ESHUTDOWN' });
});

void t.test('of a long history, a refresh lists the end, and all of it each minute', async (t) => {
  const a = new Archive(t);
  for (const base of range(600)) a.part([], { base });
  const starts: (string | undefined)[] = [];
  Object.assign(a.counted['near']?.io ?? {}, { list(prefix: string, after?: string) {
    starts.push(after);
    return a.near.list(prefix, after);
  } });
  const history = await open(t, a, { targets: ['near'] });

  a.part([fileNr(1)], { base: 601 });
  lose(a, 1);
  await a.clock.advance(2000);
  await Promise.all(range(5).map(() => history.refresh(1000)));
  t.strictSame(starts, [undefined, 'n/000000000101']);
  t.strictSame([await pathsAt(history, 2), await pathsAt(history)], ['', 'f1']);

  await a.clock.advance(60_000);
  await history.refresh(1000);
  t.equal(await pathsAt(history, 1), 'ENOENT');
});

void t.test('a weighted cache is bounded, expires, and keeps no rejection', async (t) => {
  let nowMs = 0;
  const cache = new WeightedCache<number, Promise<number>>(100,
    { clock: { monotonicMs: () => nowMs }, lifeMs: 10 });
  for (const key of range(50)) {
    await cache.set(key, Promise.resolve(10), (weight) => weight);
    t.ok(await cache.get(1), 'an entry in use stays');
  }
  t.ok(range(50).filter((key) => cache.get(key) !== undefined).length <= 10);

  await t.rejects(cache.getOrCompute(0, () => Promise.reject(new Error('failed'))));
  t.equal(await cache.getOrCompute(0, () => Promise.resolve(5)), 5);
  nowMs = 9;
  t.equal(await cache.getOrCompute(0, () => Promise.resolve(6)), 5);
  nowMs = 10;
  t.equal(cache.get(0), undefined);
});
