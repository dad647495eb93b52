/** The retention flag in a roll-forward on the mount of `recover`, which does not enforce it. */
import t from 'tap';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import type { SimCluster, SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, rebuildIn, takeover, textsOf, treeOf } from './site.js';

const FORWARD = { rollForward: true };

function setFlag(mount: SimMount, path: string, retention: boolean): void {
  mount.dirty(mount.find(path).ino).retention = retention;
}

function dumpOf({ cluster }: SimMount): SimCluster {
  cluster.commitAll();
  return cluster.clone();
}

async function archived(): Promise<Scene> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount,
    { 'dir/immutable': 'I', 'dir/plain': 'P', 'dir/edited': 'old', 'dir/saved': 'old' });
  setFlag(s.mount, 'dir/immutable', true);
  await archive(s);
  return s;
}

void t.test('a flag that was set after the fork protects its file', async (t) => {
  const s = await archived();
  const mount = loadDump(dumpOf(s.mount), { offline: true }).mount();
  setFlag(s.mount, 'dir/immutable', false);
  for (const path of ['dir/immutable', 'dir/plain', 'dir/saved']) s.mount.unlink(path);
  await put(s.mount, { 'dir/edited': 'new', 'dir/saved': 'new' });
  s.mount.rename('dir', 'moved');
  await archive(s);

  for (const name of ['immutable', 'plain', 'edited', 'saved']) setFlag(mount, `dir/${name}`, true);
  const { status, openTips } = await adoptIn(s, mount, FORWARD);

  const texts = textsOf(await treeOf(s, mount));
  t.equal(texts['moved/plain'], 'P', 'the archive has deleted it');
  t.equal(texts['moved/edited'], 'old', 'the archive has changed it');
  t.equal(texts['moved/saved'], 'old', 'the archive has replaced it');
  t.equal(texts['moved/immutable'], undefined, 'an earlier flag protects nothing');
  t.strictSame([status, openTips.length], [1, 1]);
});

void t.test('a kill leaves no flag cleared', async (t) => {
  const s = await archived();
  const dump = dumpOf(s.mount);

  // Across a rebuild, the roll-forward sets the times of unchanged files too.
  const { mount: rebuilt } = await rebuildIn(s);
  await takeover(s, rebuilt.volume(), true);
  await put(rebuilt, { later: 'L' });
  await archive(s, rebuilt);
  await s.clock.advance(3_600_000);

  const mount = loadDump(dump, { offline: true }).mount();
  const hasFlag = (): boolean => mount.find('dir/immutable').retention;
  await t.rejects(adoptIn(s, mount, { ...FORWARD, killIf: () => !hasFlag() }), /killed/);

  t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
  t.ok(hasFlag());
});

void t.test('an immutable file without any copy is removed and reported', async (t) => {
  const s = await archived();
  await put(s.mount, { uncopied: 'U' });
  setFlag(s.mount, 'uncopied', true);
  const mount = loadDump(dumpOf(s.mount), { offline: true }).mount();

  t.match(await adoptIn(s, mount, FORWARD), { status: 1, removed: 1, named: ['lost uncopied'] });
  t.equal(mount.lookup('uncopied'), undefined);
});

void t.test('a flag that only the dump has protects nothing in recover', async (t) => {
  const s = await archived();
  await put(s.mount, { 'dir/new': 'N' });
  s.mount.link('dir/plain', 'dir/second');
  for (const path of ['dir/new', 'dir/plain']) setFlag(s.mount, path, true);
  const dump = dumpOf(s.mount);
  await archive(s);

  for (const path of ['dir/new', 'dir/plain']) setFlag(s.mount, path, false);
  for (const path of ['dir/new', 'dir/plain', 'dir/second']) s.mount.unlink(path);
  await archive(s);

  const mount = loadDump(dump, { offline: true }).mount();
  t.match(await adoptIn(s, mount, { ...FORWARD, isJustLoaded: true }), { status: 0 });
  t.strictSame(textsOf(await treeOf(s, mount)), textsOf(await treeOf(s, s.mount)));
});
