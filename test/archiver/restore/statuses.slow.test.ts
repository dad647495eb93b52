/**
 * The promise: `restore` exits with 0 only if it has returned what was asked for. A torn file, a
 * file from another time and a directory without the files of a deleted one give 4, and are named.
 */
import t from 'tap';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { DIR, deleted, line } from '../catalogue/crafted.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { PRIVATE_DIR, asBob } from '../users/crafted_access.js';
import { Archive, archived, file, recordOf } from './archive.js';
import { archive, put, removeTree, restoreIn, textsOf, treeOf } from './site.js';

const FILES = { 'case/1': 'one', 'case/2': 'two', 'case/sub/3': 'three' };

/** `case` is deleted, and created again by a restore of one file. */
async function partlyRestored(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, FILES);
  await archive(s);
  removeTree(s.mount, 'case');
  await archive(s);
  await restoreIn(s, 'case/1');
  await archive(s);
  return s;
}

void t.test('a copy that was made during a change', async (t) => {
  const a = new Archive(t);
  const [whole, torn] = await a.pack([a.near], 'aaaa', 'aabb');
  const records = [recordOf(1, whole), recordOf(2, torn, { inconsistentMs: 1 })];
  a.part([archived(2, [[1, 'table']], whole)]);
  a.part([file(2, [[1, 'table']], 2, 4, records)]);

  t.equal((await a.restore('table')).status, 4);
  t.strictSame(a.files(), { table: 'aabb' });
  t.match(a.err, /^table: .*--consistent/m);

  t.equal((await a.restore('table', { onlyConsistent: true })).status, 0);
  t.strictSame(a.files(), { table: 'aaaa' });
});

void t.test('the version of the requested time had no copy', async (t) => {
  const a = new Archive(t);
  const [first] = await a.pack([a.near], 'first');
  a.part([archived(2, [[1, 'a']], first)]);
  a.part([file(2, [[1, 'a']], 2, 9, [recordOf(1, first)])]);

  t.equal((await a.restore('a', { atMs: 1000 })).status, 0);
  t.equal((await a.restore('a', { atMs: 2000 })).status, 4);
  t.match(a.err, /^a: older version/m);
  t.equal((await a.restore('a')).status, 0, 'without a time, it is the last archived version');
});

void t.test('the parts of the requested time may have expired', async (t) => {
  const a = new Archive(t);
  const [first, second] = await a.pack([a.near], 'first', 'second');
  a.part([archived(2, [[1, 'a']], first)]);
  a.parts += 2;
  a.part([archived(2, [[1, 'a']], second)], { base: 4, previous: 0 });

  t.equal((await a.restore('a', { atMs: 3000 })).status, 4);
  t.match(a.err, /may be older than the state at the requested time/);
});

void t.test('a directory that a restore of one file has created again', async (t) => {
  const s = await partlyRestored();
  const { status, report: { exceptions } } = await restoreIn(s, 'case');
  t.match({ status, exceptions }, { status: 4, exceptions: [{ path: 'case', kind: 'omitted' }] });

  const atMs = Math.round(1000 * Number(/--at @([\d.]+)/.exec(exceptions[0]?.reason ?? '')?.[1]));
  t.equal((await restoreIn(s, 'case', { atMs })).status, 0, 'the printed time');
  t.has(textsOf(await treeOf(s)), FILES);

  await archive(s);
  s.mount.unlink('case/2');
  await archive(s);
  await s.clock.advance(10 * DAY_MS);
  t.equal((await restoreIn(s, 'case')).status, 0, 'a file that was deleted after its return');
});

void t.test('such a directory is deleted too, or replaced once more', async (t) => {
  const s = await partlyRestored();
  removeTree(s.mount, 'case');
  await archive(s);
  t.equal((await restoreIn(s, 'case')).status, 4);
  await archive(s);
  t.equal((await restoreIn(s, 'case')).status, 4);
});

void t.test('a directory that was moved away is not lacking', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, FILES);
  await archive(s);
  s.mount.rename('case', 'closed');
  await put(s.mount, { 'case/new': 'new' });
  await archive(s);
  t.equal((await restoreIn(s, 'case')).status, 0);
});

void t.test('files that are named beside the directory are not lacking', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'a']], text)]);
  a.part([2, 3].map(deleted));
  a.part([line(4, DIR, [[1, 'd']], { crtime: 2_000_000_000n })]);

  t.equal((await a.restore('d')).status, 4);
  t.equal((await a.restore(['d', 'd/a'])).status, 0);
  await a.index();
  t.equal((await a.restore('d')).status, 4, 'with the index');
});

void t.test('a user hears only of a deleted directory that the user could list', async (t) => {
  for (const [mode, status] of [[DIR, 4], [PRIVATE_DIR, 0]] as const) {
    const a = new Archive(t);
    const [text] = await a.pack([a.near], 'text');
    a.part([line(2, mode, [[1, 'd']]), archived(3, [[2, 'a']], text)]);
    a.part([2, 3].map(deleted));
    a.part([line(4, DIR, [[1, 'd']], { crtime: 2_000_000_000n })]);

    t.equal((await a.restore('d', asBob())).status, status);
    t.equal(a.err.includes('--at'), status === 4);
  }
});

void t.test('a repeated restore elsewhere has the status of the first', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, FILES);
  await archive(s);
  s.mount.unlink('case/1');
  await archive(s);
  s.mount.mkdir('to');
  for (const run of ['first', 'second']) {
    t.equal((await restoreIn(s, 'case', { to: 'to' })).status, 0, run);
  }
});
