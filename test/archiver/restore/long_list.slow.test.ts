/**
 * `restore` with a list that needs several batches and scratch space. SCOUTFS_SEEDS=N runs more
 * random histories.
 */
import * as fs from 'node:fs';
import t from 'tap';
import { PathHistory } from '../../../host/archiver/catalogue/history.js';
import { SourceList } from '../../../host/archiver/restore/long_list.js';
import type { Restored } from '../../../host/archiver/restore/restore.js';
import { seeded } from '../../lib/core.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { Archive, archived, file, findings, sourceOf, xattr } from './archive.js';
import { History } from './history.js';

const SEEDS = Number(process.env['SCOUTFS_SEEDS'] ?? 8);

async function restoreList(a: Archive, paths: string[], batchPaths: number): Promise<Restored> {
  await using sources = new SourceList({ scratch: memoryScratch, chars: 50 });
  for (const path of paths) await sources.add(sourceOf(path));
  return await a.restore([],
    { args: { sources, batchPaths }, effects: { tuning: { spillChars: 500 } } });
}

t.test('the result does not depend on where the batches end', async (t) => {
  const a = new Archive(t);
  const [f, g, l] = await a.pack([a.near], 'f', 'g', 'l');
  a.part([line(2, DIR, [[1, 'live']]), archived(3, [[2, 'f']], f), archived(4, [[2, 'stays']], g),
    line(5, 0o40750, [[1, 'gone']], { mtime: 7_000_000n }), archived(6, [[5, 'f']], f),
    archived(7, [[5, 'g']], g), archived(8, [[1, 'a-link'], [1, 'z-link']], l),
    line(9, DIR, [[1, 'changed']]), archived(10, [[9, 'below']], f)]);
  a.part([deleted(3), archived(8, [[1, 'a-link']], l)]);
  a.part([...[5, 6, 7, 8, 9, 10].map(deleted), archived(11, [[1, 'changed']], g)]);
  const paths = ['z-link', 'gone/g', 'live/f', 'live', 'changed/below', 'gone', 'gone/f', 'never',
    '../x', 'changed', 'a-link', 'live/f'];
  const reads: number[] = [];
  for (const batchPaths of [1, 2, 5, 100]) {
    const result = await restoreList(a, paths, batchPaths);
    t.strictSame(findings(result), ['../x failed', 'changed/below exists', 'never not_found']);
    t.strictSame(a.files(), { 'a-link': 'l', 'z-link': 'l', changed: 'g', 'gone/f': 'f',
      'gone/g': 'g', 'live/f': 'f', 'live/stays': 'g' });
    t.match(result, { chain: { head: { number: 3 } }, removed: [{ path: 'gone' }],
      report: { counts: { files: 6, hard_links: 1, directories: 2, unchanged: 0 } } });
    t.strictSame([a.stat('gone').mtimeMs, a.stat('a-link').nlink, a.counted['near']?.containerGets],
      [7, 2, 1]);
    reads.push(a.partsRead.length);
  }
  t.equal(new Set(reads.slice(0, -1)).size, 1, 'more batches read no more parts');
  t.equal(Math.max(...reads), reads.at(-1), 'nor do they read more than a single batch');
});

t.test('a deleted hard link is linked to its other name in every batch size', async (t) => {
  const a = new Archive(t);
  const [f] = await a.pack([a.near], 'f');
  const dir = line(2, DIR, [[1, 'd']]);
  a.part([dir, archived(3, [[2, 'a'], [2, 'z']], f)]);
  a.part([dir, archived(3, [[2, 'z']], f)]);
  for (const batchPaths of [1, 100]) {
    for (const paths of [['d', 'd/a'], ['d/a', 'd/z']]) {
      await restoreList(a, paths, batchPaths);
      t.equal(a.stat('d/a').nlink, 2, `${paths.join()} in batches of ${batchPaths}`);
      fs.rmSync(`${a.dir}/to/d/a`);
      const result = await a.restore(paths, { keep: true, args: { batchPaths } });
      t.strictSame([findings(result), a.stat('d/a').nlink], [[], 2], 'also if that name exists');
    }
  }
});

t.test('an older version comes from the directory that had the file', async (t) => {
  const a = new Archive(t);
  const [own, other] = await a.pack([a.near], 'own', 'other');
  a.part([line(2, DIR, [[1, 'x']]), archived(3, [[2, 'f']], own),
    line(4, DIR, [[1, 'y']]), archived(5, [[4, 'f']], other)]);
  // `x` becomes `d`, and its file is saved by rename and never copied. Then `y` replaces `d`.
  a.part([line(2, DIR, [[1, 'd']]), deleted(3), deleted(5), file(6, [[2, 'f']], 2, 9)]);
  a.part([deleted(2), deleted(6), line(4, DIR, [[1, 'd']])]);
  for (const batchPaths of [1, 100]) {
    await restoreList(a, ['d', 'd/f'], batchPaths);
    t.strictSame(a.files(), { 'd/f': 'own' }, `in batches of ${batchPaths}`);
  }
});

/** Each name with its mode, mtime, contents and the first name of its inode. */
function treeOf(dir: string, firstNames = new Map<number, string>()): string[] {
  return fs.readdirSync(Buffer.from(dir, 'latin1'), 'latin1').sort().flatMap((name) => {
    const path = `${dir}/${name}`;
    const bytes = Buffer.from(path, 'latin1');
    const stat = fs.lstatSync(bytes);
    if (!firstNames.has(stat.ino)) firstNames.set(stat.ino, path);
    const contents = stat.isFile() ? fs.readFileSync(bytes, 'utf8') : '';
    return [[path, stat.mode, stat.mtimeMs, contents, firstNames.get(stat.ino)].join(' '),
      ...stat.isDirectory() ? treeOf(path, firstNames) : []];
  });
}

t.test('random histories give the same result with every batch size', async (t) => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const [a, below] = [new Archive(t), seeded(seed)];
    const history = new History(a, below);
    while (history.parts < 25) {
      if (seed % 2 === 1 && history.parts % 7 === 3) await history.interim();
      if (seed % 3 === 0 && history.parts % 7 === 6) await history.diverge();
      await history.step();
    }
    if (seed % 4 === 0) history.expire();
    const paths = [...history.paths].filter(() => below(3) <= seed % 3);
    const results = [];
    for (const batchPaths of [Infinity, 1, 3]) {
      // An array is not sorted.
      const result = await (batchPaths === 3 ? a.restore(paths, { args: { batchPaths } })
        : restoreList(a, paths, batchPaths));
      results.push({ tree: treeOf(`${a.dir}/to`), findings: findings(result).sort(),
        counts: result.report.counts, removed: result.removed.map(({ path }) => path).sort(),
        status: result.status, part: result.chain.head.number });
    }
    for (const result of results.slice(1)) t.strictSame(result, results[0], `seed ${seed}`);
  }
});

/** Restores sibling directories that were deleted in `parts` parts, and counts the scratch I/O. */
async function scratchCost(a: Archive, count: number, parts: number):
Promise<{ files: number; bytesRead: number; directories: number }> {
  const inos = Array.from({ length: count }, (_, i) => 10 + i);
  a.part(inos.map((ino) => line(ino, DIR, [[1, `d${ino}`]],
    { xattrs: [xattr('user.padding', 'x'.repeat(2000))] })));
  for (let i = 0; i < parts; i++) a.part(inos.filter((ino) => ino % parts === i).map(deleted));
  const cost = { files: 0, bytesRead: 0 };
  const scratch: typeof memoryScratch = { async create() {
    const file = await memoryScratch.create();
    cost.files++;
    return { ...file, read(offset, length) {
      cost.bytesRead += length;
      return file.read(offset, length);
    } };
  } };
  const { report } = await a.restore(inos.map((ino) => `d${ino}`), { effects: { scratch } });
  return { ...cost, directories: report.counts.directories };
}

t.test('the cost of deleted directories is linear, whenever they were deleted', async (t) => {
  // Both exceed the cache of a table, in which further lookups would cost nothing.
  const few = await scratchCost(new Archive(t), 120, 12);
  const many = await scratchCost(new Archive(t), 480, 48);
  t.strictSame([few.directories, many.directories], [120, 480]);
  t.equal(many.files, few.files, 'scratch files');
  t.ok(many.bytesRead < 6 * few.bytesRead, `${few.bytesRead} and ${many.bytesRead} bytes read`);
});

t.test('one batch of many deleted paths is not resolved once for each part', async (t) => {
  const a = new Archive(t);
  const [f] = await a.pack([a.near], 'f');
  const names = Array.from({ length: 2500 }, (_, i) => `never${i}`);
  a.part([archived(3, [[1, 'f']], f)]);
  a.part([deleted(3)]);
  for (let i = 0; i < 200; i++) a.part([]);
  const { prototype } = PathHistory;
  const calls = t.capture(prototype, 'entryAt', Reflect.get(prototype, 'entryAt'));
  for (const paths of [['f'], [...names, 'f']]) {
    await a.restore(paths, { args: { batchPaths: Infinity } });
    t.strictSame(a.files(), { f: 'f' });
    t.ok(calls().length < 20, 'states that were resolved');
  }
});
