/**
 * The promise: `restore` of a directory that still exists needs only the newest state, whatever the
 * length and the storage class of the history. It does not exit with 0 after the directory was
 * emptied, but does if some files were deleted long ago.
 */
import t from 'tap';
import type { Test } from 'tap';
import { INDEX_LIMITS } from '../../../host/archiver/catalogue/index/indexer.js';
import type { Restored } from '../../../host/archiver/restore/restore.js';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { DIR, FILE, deleted, keyOf, line } from '../catalogue/crafted.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { PRIVATE_DIR, asBob } from '../users/crafted_access.js';
import { Archive, archived } from './archive.js';
import { archive, put, removeTree, restoreIn, textsOf, treeOf } from './site.js';

const FILES = { 'd/1': 'one', 'd/2': 'two', 'd/3': 'three', 'd/sub/4': 'four' };
const NEAR = { targets: ['near'] };
const OMITTED = { status: 4, report: { exceptions: [{ kind: 'omitted' }] } };

/** Each part is a base, in which `d` has almost all files. Only the first has an earlier `d`. */
async function withBases(t: Test, bases: number, uid = 0): Promise<Archive> {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const files = Array.from({ length: 30 }, (_, i) => line(10 + i, FILE, [[4, `f${i}`]]));
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'gone']], text)]);
  while (a.parts < bases) {
    a.unwritten.add(text.container);
    a.part([line(4, DIR, [[1, 'd']], { crtime: 2_000_000_000n, uid }), ...files],
      { base: a.parts + 1 });
  }
  return a;
}

function freeze({ near }: Archive, number: number): void {
  Object.assign(near.objects.get(keyOf(number)) ?? {}, { state: 'cold' });
}

const isThawing = ({ near }: Archive): boolean =>
  near.objects.values().some(({ state }) => state === 'thawing');

async function site(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, FILES);
  await archive(s);
  return s;
}

/** Each path is deleted in a part of its own. */
async function remove(s: Scene, ...paths: string[]): Promise<void> {
  for (const path of paths) {
    if (path in FILES) s.mount.unlink(path);
    else removeTree(s.mount, path);
    await archive(s);
  }
}

const printedMs = ({ report }: Restored): number =>
  Math.round(1000 * Number(/--at @([\d.]+)/.exec(report.exceptions[0]?.reason ?? '')?.[1]));

void t.test('the index finds an earlier directory, and no old part is read', async (t) => {
  const a = await withBases(t, 20);
  await a.index();
  freeze(a, 1);
  t.match(await a.restore('d', NEAR), OMITTED);
  t.strictSame([[...new Set(a.partsRead)], isThawing(a)], [[keyOf(20)], false]);
});

void t.test('a cold part that the index lacks is not thawed', async (t) => {
  // A user's directory is also searched for a partial restore.
  for (const uid of [0, 1000]) {
    const a = await withBases(t, 5, uid);
    freeze(a, 1);
    t.equal((await a.restore('d', NEAR)).status, 0);
    t.match(a.err, /not searched/);
    await a.index().catch(() => undefined);
    freeze(a, 1);
    await a.restore('d', NEAR);
    t.notOk(isThawing(a));
    await t.rejects(a.withoutIndex(() => a.restore('d/gone', NEAR)), { message: /thaw/ });
  }
});

void t.test('without an index, the search is bounded', async (t) => {
  const a = await withBases(t, INDEX_LIMITS.catalogueParts + 20);
  t.equal((await a.restore('d', NEAR)).status, 0);
  t.notOk(a.partsRead.includes(keyOf(10)));
  t.match(a.err, /not searched/);
});

for (const [title, path, paths, days] of [
  ['rm d/*', 'd', ['d/1', 'd/2', 'd/3'], 0],
  ['rm -r d/*, long ago', 'd', ['d/sub/4', 'd/sub', 'd/1', 'd/2', 'd/3'], 10],
  ['rm d/sub/*', 'd', ['d/sub/4'], 2],
  ['rm -r in the root', '', ['d'], 0],
] as const) {
  void t.test(`${title}: the time that has the files is printed`, async (t) => {
    const s = await site();
    await remove(s, ...paths);
    await s.clock.advance(days * DAY_MS);
    const result = await restoreIn(s, path);
    t.match(result, OMITTED);

    t.equal((await restoreIn(s, path, { atMs: printedMs(result) })).status, 0);
    t.has(textsOf(await treeOf(s)), FILES);
    t.equal((await restoreIn(s, path)).status, 0, 'before the catalogue has them again');
    await archive(s);
    t.equal((await restoreIn(s, path)).status, 0, 'and afterwards');
  });
}

void t.test('the catalogue has only the start of the removal', async (t) => {
  const s = await site();
  await remove(s, 'd/sub/4', 'd/sub', 'd/1', 'd/2');
  s.mount.unlink('d/3');
  const result = await restoreIn(s, 'd');
  t.match(result, OMITTED);
  await restoreIn(s, 'd', { atMs: printedMs(result) });
  t.has(textsOf(await treeOf(s)), FILES);
});

void t.test('an earlier deletion does not return with the printed time', async (t) => {
  const s = await site();
  await remove(s, 'd/1');
  await s.clock.advance(DAY_MS);
  await remove(s, 'd/2', 'd/3');
  await restoreIn(s, 'd', { atMs: printedMs(await restoreIn(s, 'd')) });
  t.strictSame(['d/1', 'd/2', 'd/3'].filter((path) => s.mount.lookup(path)), ['d/2', 'd/3']);
});

void t.test('ordinary deletions and moves leave status 0', async (t) => {
  const s = await site();
  s.mount.rename('d/1', 'moved');
  await archive(s);
  t.equal((await restoreIn(s, 'd')).status, 0, 'a move');

  await remove(s, 'd/2');
  s.mount.unlink('d/3');
  t.equal((await restoreIn(s, 'd')).status, 0, 'it returns a file, and most are there');

  await s.clock.advance(10 * DAY_MS);
  t.equal((await restoreIn(s, 'd')).status, 0, 'long ago');
});

void t.test('only files that the user may restore, and has not named, count', async (t) => {
  for (const [mode, count] of [[DIR, 1], [PRIVATE_DIR, 0]] as const) {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([line(2, DIR, [[1, 'd']]), line(3, mode, [[2, 'sub']]), archived(4, [[3, 'a']], text)]);
    a.part([deleted(4)]);

    t.equal((await a.restore('d', asBob())).report.exceptionCount, count);
    t.equal((await a.restore(['d', 'd/sub/a'])).status, 0);
  }
});
