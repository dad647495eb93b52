/**
 * For random histories: `restore` gives the same result with and without the index, and `versions`,
 * `ls` and `diff` list exactly what it returns. SCOUTFS_SEEDS=N runs more of them.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import type { HistoryRow } from '../../../host/archiver/restore/browse.js';
import { typeOf } from '../../../host/archiver/volume/file_type.js';
import { decodePath, encodePath } from '../../../host/env/os/path_bytes.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { seeded } from '../../lib/core.js';
import type { Options } from './archive.js';
import { Archive } from './archive.js';
import { diff, listAt, listDeleted, pathOf } from './browsing.js';
import { History } from './history.js';

const SEEDS = Number(process.env['SCOUTFS_SEEDS'] ?? 4);
const PARTS = 20;

/** One line for each name below a directory. Hard links name their first path. */
function treeOf(dir: Buffer, firstPaths = new Map<number, string>()): string[] {
  return fs.readdirSync(dir, 'buffer').sort((a, b) => a.compare(b)).flatMap((name) => {
    const path = Buffer.concat([dir, Buffer.from('/'), name]);
    const stat = fs.lstatSync(path);
    if (!firstPaths.has(stat.ino)) firstPaths.set(stat.ino, path.toString('latin1'));
    const data = stat.isFile() ? fs.readFileSync(path, 'utf8') : '';
    return [[path.toString('latin1'), firstPaths.get(stat.ino), stat.mode, stat.mtimeMs, data]
      .join(' '), ...stat.isDirectory() ? treeOf(path, firstPaths) : []];
  });
}

/** Everything that a user can see of a restore. */
async function outcomeOf(a: Archive, paths: string | string[], o: Options): Promise<object> {
  const result = await a.restore(paths, o).then(({ status, report, chain }) =>
    ({ status, report: report.toJson(), chain: { ...chain, head: chain.head.id } }),
  (e: unknown) => asScoutfsError(e).message);
  return { result, err: a.err.split('\n').sort(), tree: treeOf(Buffer.from(join(a.dir, 'to'))) };
}

/** The last parts are not in the index, and some that are have expired or are lost. */
async function archiveOf(t: Test, seed: number):
Promise<{ a: Archive; history: History; below: (n: number) => number }> {
  const [a, below] = [new Archive(t), seeded(seed)];
  const history = new History(a, below);
  while (history.parts < PARTS) {
    await history.step();
    if (below(3) === 0) await a.index();
    if (seed % 2 === 0 && below(12) === 0) history.expire();
  }
  await a.index();
  for (let n = below(3); n > 0; n--) await history.step();
  if (seed % 3 === 0) history.lose(1 + below(PARTS));
  return { a, history, below };
}

t.test('restore gives the same result with and without the index', async (t) => {
  let [runs, indexed] = [0, 0];
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { a, history, below } = await archiveOf(t, seed);
    const anyPath = (): string => history.pick([...history.paths, 'never'])
      .split('/').slice(0, history.pick([1, 2, Infinity])).join('/');
    for (let i = 0; i < 25; i++, runs++) {
      const paths = below(4) === 0 ? [anyPath(), anyPath(), anyPath()] : anyPath();
      const o = { allowGaps: below(2) === 0,
        atMs: below(2) === 0 ? undefined : 500 * below(2 * history.parts + 4) };
      const found = await outcomeOf(a, paths, o);
      if (a.partsRead.length <= history.parts - PARTS && a.counted['near']?.gets
        .some((key) => a.tables().includes(key)) === true) indexed++;
      const wanted = await a.withoutIndex(() => outcomeOf(a, paths, o));
      if (JSON.stringify(found) === JSON.stringify(wanted)) continue;
      t.strictSame(found, wanted, `seed ${seed}: ${JSON.stringify([paths, o])}`);
      return;
    }
  }
  t.ok(indexed > runs / 2, `${indexed} of ${runs} restores have read only the recent parts`);
});

/** Type, mtime and size of what `restore --at` returns; null if it returns nothing. */
async function restoredAt(a: Archive, path: string, atMs: number): Promise<string | null> {
  await a.restore(path, { atMs }).catch(() => null);
  const to = Buffer.from(join(a.dir, 'to/'));
  const [name] = fs.readdirSync(to, 'buffer');
  if (name === undefined) return null;
  const stat = fs.lstatSync(Buffer.concat([to, name]));
  const type = stat.isFile() ? 'file' : stat.isDirectory() ? 'directory' : 'symlink';
  // In these histories, the mtime identifies the contents.
  return `${type} ${stat.mtimeMs} ${stat.isFile() ? stat.size : 0}`;
}

t.test('versions lists what restore --at returns, and nothing else', async (t) => {
  let count = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { a, history } = await archiveOf(t, 100 + seed);
    for (const path of ['a', history.pick([...history.paths]), history.pick([...history.paths])]) {
      const firstTimes = new Map<string | null, number>();
      for (let atMs = 1000; atMs <= 1000 * (history.parts + 1); atMs += 1000) {
        const version = await a.withoutIndex(() => restoredAt(a, path, atMs));
        if (!firstTimes.has(version)) firstTimes.set(version, atMs);
      }
      firstTimes.delete(null);
      const listed = (): Promise<unknown> => a.versions(path).then(({ versions }) =>
        versions.map(({ atMs, inode }) =>
          [`${typeOf(inode) ?? ''} ${inode.mtime / 1_000_000n} ${inode.size}`, atMs]),
      (e: unknown) => asScoutfsError(e).message.includes('no version') ? [] : e);
      t.strictSame([await listed(), await a.withoutIndex(listed)],
        [[...firstTimes], [...firstTimes]], `seed ${seed}: ${JSON.stringify(path)}`);
      count += firstTimes.size;
    }
  }
  t.ok(count > 3 * SEEDS, `${count} versions`);
});

/** Type, mtime and size of everything that the last `restore` has written, by path. */
function written(a: Archive, below = ''): [path: string, version: string][] {
  const pathIn = (path: string): Buffer => encodePath(join(a.dir, 'to', path));
  return fs.readdirSync(pathIn(below), 'buffer').sort((x, y) => x.compare(y)).flatMap((name) => {
    const path = join(below, decodePath(name));
    const stat = fs.lstatSync(pathIn(path));
    const type = stat.isFile() ? 'file' : stat.isDirectory() ? 'directory' : 'symlink';
    return [[path, `${type} ${stat.mtimeMs} ${stat.isFile() ? stat.size : 0}`],
      ...stat.isDirectory() ? written(a, path) : []];
  });
}

const promised = ({ state, inode }: HistoryRow): string | undefined =>
  (state !== 'restorable' && state !== 'older' ? undefined
    : `${typeOf(inode) ?? ''} ${inode.mtime / 1_000_000n} ${inode.size}`);

t.test('ls --at and diff agree with restore --at', async (t) => {
  const o = { allowGaps: true };
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { a, history, below } = await archiveOf(t, 200 + seed);
    const times: [number, number] = [1000 * (history.parts - below(6)), 1000 * history.parts];
    const names: string[][] = [];
    for (const atMs of times) {
      const isKept = await a.withoutIndex(() => a.restore('/', { ...o, atMs })).then(() => true,
        (e: unknown) => !asScoutfsError(e).message.includes('begins at'));
      if (!isKept) break;
      const { rows } = await listAt(a, '/', atMs, { ...o, depth: 99 });
      t.strictSame(rows.filter(promised).map((row) => [pathOf(row), promised(row)]), written(a),
        `seed ${seed} at ${atMs}`);
      names.push(rows.map((row) => `${pathOf(row)} ${row.inode.mode}`));
    }
    const [before, after] = names;
    if (before === undefined || after === undefined) continue;
    const { rows } = await diff(a, '/', times, { ...o, depth: 99 });
    t.strictSame(['deleted', 'added'].map((kind) => rows.filter(({ change }) => change === kind)
      .map((row) => `${pathOf(row)} ${(row.after ?? row.before)?.mode}`)),
    [before.filter((each) => !after.includes(each)), after.filter((each) => !before.includes(each))]);
  }
});

t.test('ls --deleted lists the absent paths that restore finds, in that version', async (t) => {
  const o = { allowGaps: true };
  let count = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const { a, history } = await archiveOf(t, 300 + seed);
    const present = (await listAt(a, '/', Infinity, o)).rows.map(pathOf);
    const { rows, lines } = await listDeleted(a, '/', o);
    t.strictSame((await listDeleted(a, '/', { ...o, depth: 99 })).lines, lines, 'from the index');
    t.strictSame(rows.map(pathOf).filter((path) => present.includes(path)), []);
    for (const path of [...history.paths].filter((each) => !present.includes(each))) {
      const { report } = await a.restore([path], o);
      const version = new Map(written(a)).get(path);
      const own = rows.find((each) => pathOf(each) === path);
      const isInMoved =
        rows.some((each) => each.removal?.isMoved === true && path.startsWith(`${pathOf(each)}/`));
      const row = own ?? (isInMoved ? (await listDeleted(a, path, o)).rows[0] : undefined);
      const title = `seed ${seed}: ${JSON.stringify(path)}`;
      if (row === undefined) t.match(report.problems, [{ kind: 'not_found' }], title);
      // In place of an empty directory, restore returns an earlier one.
      else if (typeOf(row.inode) === 'directory') t.match(version, /^directory/, title);
      else t.equal(promised(row), version, title);
      if (own !== undefined) count++;
    }
  }
  t.ok(count > 2 * SEEDS, `${count} paths`);
});
