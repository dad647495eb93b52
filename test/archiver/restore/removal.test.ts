/** `restore` of a directory whose removal has spanned several catalogue parts. */
import t from 'tap';
import { copyNow } from '../../../host/archiver/copy/copy_now.js';
import { MINUTE_MS } from '../../../host/archiver/tuning.js';
import { DIR, deleted, keyOf, line } from '../catalogue/crafted.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { runDays } from '../scene_steps.js';
import { Archive, archived } from './archive.js';
import { archive, put, removeTree, restoreIn, treeOf, withKills } from './site.js';

async function project(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, { 'p/1/a': 'a', 'p/1/b': 'b', 'p/2/c': 'c', 'p/3/d': 'd', 'p/old': 'old' });
  s.mount.link('p/1/a', 'p/3/link');
  s.mount.symlink('a', 'p/1/symlink');
  await archive(s);
  return s;
}

/** A part follows each step. */
async function removeSlowly(s: Scene, ...paths: string[]): Promise<void> {
  for (const path of paths) {
    removeTree(s.mount, path);
    await s.clock.advance(40 * MINUTE_MS);
    await archive(s);
  }
}

for (const isCatalogued of [true, false]) {
  void t.test(`it returns whole ${isCatalogued ? 'after' : 'before'} its last part`, async (t) => {
    const s = await project();
    await removeSlowly(s, 'p/old');
    await runDays(s, 2);
    const before = await treeOf(s);
    await removeSlowly(s, 'p/1/a', 'p/1', 'p/2', 'p/3/d');
    removeTree(s.mount, 'p');
    if (isCatalogued) await archive(s);
    t.match(await restoreIn(s, 'p'), { status: 0, removed: [{ leftOut: { deleted: 1 } }] });
    t.strictSame(await treeOf(s), before);
  });
}

void t.test('moved files stay away, and changes during the removal are kept', async (t) => {
  const s = await project();
  s.mount.link('p/1/b', 'outside');
  await removeSlowly(s, 'p/old');
  await put(s.mount, { 'p/new': 'the tree is still in use' });
  await archive(s);
  s.mount.rename('p/2', 'moved');
  await removeSlowly(s, 'p/1');
  await put(s.mount, { 'p/log': 'log', 'p/3/d': 'later' });
  await archive(s);
  s.mount.rename('p/new', 'saved');
  await removeSlowly(s, 'p');
  await restoreIn(s, 'p');
  t.strictSame(Object.keys(await treeOf(s)).filter((path) => path.startsWith('p/')).sort(),
    ['p/1', 'p/1/a', 'p/1/b', 'p/1/symlink', 'p/3', 'p/3/d', 'p/3/link', 'p/log']);
  t.equal(String(await s.read('p/3/d')), 'later');
});

void t.test('files that were copied and deleted between two parts', async (t) => {
  const s = await project();
  const fresh = { 'p/1/fresh': 'fresh', 'q/f': 'f' };
  await put(s.mount, fresh);
  const before = await treeOf(s);
  await s.with((ctx) => copyNow(ctx, Object.keys(fresh).map((path) => s.mount.find(path).ino)));
  removeTree(s.mount, 'q');
  await removeSlowly(s, 'p/1', 'p/2', 'p');
  for (const path of ['p', 'q']) await restoreIn(s, path);
  t.strictSame(await treeOf(s), before);
});

void t.test('an interrupted removal that is finished two days later', async (t) => {
  const s = await project();
  const before = await treeOf(s);
  await removeSlowly(s, 'p/1', 'p/2');
  await runDays(s, 2);
  await removeSlowly(s, 'p');
  await restoreIn(s, 'p');
  t.strictSame(await treeOf(s), before);
});

void t.test('a killed restore resumes after an agent has catalogued its work', async (t) => {
  await withKills(25, async (killAt, survive) => {
    const s = await project();
    const before = await treeOf(s);
    await removeSlowly(s, 'p/1', 'p');
    await survive(restoreIn(s, 'p', { killAt }));
    await archive(s);
    t.strictSame([(await restoreIn(s, 'p')).status, await treeOf(s)], [0, before]);
  });
});

void t.test('a restore from cold storage is completed by the same command', async (t) => {
  const s = await project();
  const before = await treeOf(s);
  await removeSlowly(s, 'p');
  for (const [key, object] of s.near.objects) if (key.startsWith('c/')) object.state = 'cold';
  t.match(await restoreIn(s, 'p'), { status: 1, report: { problems: [{ kind: 'cold' }] } });
  s.near.finishThaws();
  await archive(s);
  t.strictSame([(await restoreIn(s, 'p')).status, await treeOf(s)], [0, before]);
});

void t.test('a directory that exists again is reported as lacking its deleted files', async (t) => {
  const s = await project();
  await removeSlowly(s, 'p');
  t.equal((await restoreIn(s, 'p/old')).omitsDeleted, false);
  const atMs = await archive(s);
  t.equal((await restoreIn(s, 'p')).omitsDeleted, true);
  t.equal((await restoreIn(s, 'p', { atMs })).omitsDeleted, false);
});

void t.test('the index gives the same tree', async (t) => {
  const a = new Archive(t);
  const [f, g] = await a.pack([a.near], 'f', 'g');
  a.part([line(2, DIR, [[1, 'd']]), line(3, DIR, [[2, 'sub']]), archived(4, [[3, 'f']], f),
    archived(5, [[2, 'g']], g)]);
  for (const ino of [4, 3, 5, 2]) a.part([deleted(ino)]);
  await a.index();
  await a.restore('d');
  t.strictSame([a.files(), a.partsRead], [{ 'd/g': 'g', 'd/sub/f': 'f' }, []]);
});

void t.test('a corrupt last part of a removal does not look like a pause', async (t) => {
  const a = new Archive(t);
  const [text] = await a.pack([a.near], 'text');
  const dir = line(2, DIR, [[1, 'd']]);
  a.part([dir, ...['a', 'b', 'c'].map((name, i) => archived(3 + i, [[2, name]], text))]);
  a.part([dir, deleted(3), deleted(4)]);
  a.part([deleted(5), deleted(2)]);
  a.near.objects.get(keyOf(3))?.bytes.fill(0);

  // The number of a part is its time in seconds, so this one is more than four days later.
  a.parts = 399_999;
  a.part([], { previous: 0, base: 400_000 });
  await a.restore('d');
  t.strictSame(a.files(), { 'd/a': 'text', 'd/b': 'text', 'd/c': 'text' });
});

t.test('a directory that only an interim part has comes back with its files', async (t) => {
  const a = new Archive(t);
  const [f] = await a.pack([a.near], 'f');
  a.part([]);
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'f']], f)]);
  a.part([], { previous: 1 });

  await a.restore('d');
  t.strictSame(a.files(), { 'd/f': 'f' });
});
