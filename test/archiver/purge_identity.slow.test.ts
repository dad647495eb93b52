/**
 * Which versions `archive purge` takes for the history of a path, after renames, rebuilds, loaded
 * dumps and lost catalogue parts, and when a name or an inode number is reused.
 */
import t from 'tap';
import type { Test } from 'tap';
import { adoptArchive, rebuild, takeOverArchive } from '../../host/archiver.js';
import { catalogueNow } from '../../host/archiver/copy/catalogue_now.js';
import { copyNow } from '../../host/archiver/copy/copy_now.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { errnoError } from '../../host/observe/errors.js';
import {
  SECRET, assertErased, fill, holders, purged, recoveryOf, runAfter, staged,
} from './purge_scene.js';
import { adoptIn, discard, put, removeTree } from './restore/site.js';
import { ONE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import { SimCluster } from './sim_cluster.js';
import { simRoot, simRootOf } from './sim_tree.js';
import type { SimVolume } from './sim_volume.js';

/** The warnings of a purge, which must erase all known versions. */
async function warningsOf(t: Test, s: Scene, path: string): Promise<string[]> {
  const { isComplete, warnings } = await purged(s, path);
  t.ok(isComplete);
  return warnings;
}

async function assertKept(t: Test, s: Scene, path: string, keptAs: string): Promise<void> {
  const { isComplete, lines } = await purged(s, path);
  const kept = new Set(lines.flatMap((line) => (line.action === 'keep' ? line.path : [])));
  t.strictSame([isComplete, [...kept], await holders(s)], [false, [keptAs], ['near']]);
}

/** Continues the scene on a rebuilt volume. */
async function rebuildAndTakeOver(s: Scene): Promise<void> {
  await s.clock.advance(DAY_MS);
  const cluster = new SimCluster(s.clock, 2n);
  const mount = cluster.mount();
  await s.with(async (ctx) => {
    await using recovery = await recoveryOf(ctx);
    const volume = mount.volume();
    await rebuild(recovery, volume, ctx.policyText, simRoot(volume), { drill: false });
  });
  Object.assign(s, { cluster, mount });
  await takeOver(s);
}

async function takeOver(s: Scene): Promise<void> {
  await s.with(async (ctx) => {
    await using recovery = await recoveryOf(ctx);
    await takeOverArchive(ctx, recovery,
      { root: simRootOf(ctx), onLoss: () => undefined, force: true });
  });
}

for (const how of ['link', 'rename']) {
  void t.test(`a file with a ${how} keeps its identity in a rebuild`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await fill(s);
    if (how === 'link') s.mount.link('x', 'y');
    await s.write('x');
    await s.once();
    await rebuildAndTakeOver(s);
    if (how === 'link') {
      s.mount.unlink('x');
      t.notOk((await purged(s)).isComplete);
    } else {
      s.mount.rename('x', 'y');
    }
    await s.once();
    s.mount.unlink('y');
    await assertErased(t, s, 'y');
  });
}

async function losePart(s: Scene): Promise<void> {
  const before = new Set(s.near.objects.keys());
  await s.write('unrelated');
  await s.once();
  for (const key of s.near.objects.keys()) {
    if (key.startsWith('n/') && !before.has(key)) s.near.objects.delete(key);
  }
}

for (const startBranch of [rebuildAndTakeOver, losePart]) {
  void t.test(`identity: a file takes the name of another after ${startBranch.name}`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await fill(s, 'b');
    await s.write('x');
    await s.once();
    await startBranch(s);
    s.mount.rename('x', 'kept');
    s.mount.rename('b', 'x');
    await s.once();
    s.mount.unlink('x');
    await assertKept(t, s, 'x', 'kept');
  });
}

void t.test('identity: a file is renamed and rewritten after a rebuild', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('z1', 'z2', 'z3');
  await fill(s);
  await rebuildAndTakeOver(s);
  await staged(s, s.mount, 'x');
  s.mount.rename('x', 'y');
  await s.write('y');
  await s.once();
  await assertKept(t, s, 'x', 'y');
  s.mount.unlink('y');
  await assertKept(t, s, 'y', 'x');
  await assertErased(t, s);
  t.ok((await purged(s, 'y')).isComplete);
});

void t.test('identity: a rename before a rebuild has left the catalogue', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await fill(s);
  s.mount.rename('x', 'later');
  await s.write('later');
  await s.once();
  await rebuildAndTakeOver(s);
  await runAfter(s, 0, 8, 31, 31);
  s.mount.unlink('later');
  t.match(await warningsOf(t, s, 'later'), [/earlier name \(x\)/]);
  await assertErased(t, s);
  t.strictSame(await warningsOf(t, s, 'later'), []);
});

void t.test('identity: a version is newer than the loaded dump', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const firstSegment = bytesOf('start', 65_536);
  await s.mount.write('x', firstSegment);
  await s.once();
  s.cluster.commitAll();
  const cluster = s.cluster.clone();
  s.mount.rename('x', 'y');
  await s.mount.write('y', Buffer.concat([firstSegment, SECRET]));
  await s.once();

  Object.assign(s, { cluster, mount: cluster.mount() });
  await s.clock.advance(DAY_MS);
  await s.with(async (ctx) => {
    await using recovery = await recoveryOf(ctx);
    await adoptArchive(ctx, recovery, { root: simRootOf(ctx), onLoss: () => undefined });
  });
  await takeOver(s);
  await discard(s);
  await s.once();
  s.mount.unlink('x');
  await assertKept(t, s, 'x', 'y');
  await assertErased(t, s, 'y');
});

void t.test('identity: a roll-forward gives a file another inode number', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('early');
  await s.once();
  s.cluster.commitAll();
  const cluster = s.cluster.clone();
  for (const bytes of [SECRET, bytesOf('second')]) {
    await s.clock.advance(MINUTE_MS);
    await s.mount.write('x', bytes);
    await s.once();
  }
  const { ino } = s.mount.find('x');

  Object.assign(s, { cluster, mount: cluster.mount() });
  await s.clock.advance(DAY_MS);
  await adoptIn(s, s.mount, { rollForward: true });
  await takeOver(s);
  await s.once();
  t.not(s.mount.find('x').ino, ino);

  s.mount.rename('x', 'y');
  await assertKept(t, s, 'x', 'y');
  s.mount.unlink('y');
  await assertErased(t, s, 'y');
});

void t.test('identity: no part has recorded a move into the path', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await fill(s);
  s.mount.rename('x', 'd/x');
  for (const name of ['d/x', 'd']) s.mount.unlink(name);
  t.match(await warningsOf(t, s, 'd'), [/same catalogue interval: 1 \(x\)/]);
});

void t.test('identity: a file was saved by rename under an earlier name', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await fill(s);
  for (const name of ['unrelated', 'x']) {
    await s.write('tmp.part');
    await s.once();
    s.mount.rename('tmp.part', name);
  }
  await s.once();
  s.mount.rename('x', 'y');
  await s.once();
  s.mount.unlink('y');
  await assertKept(t, s, 'y', 'x');
  await assertErased(t, s);
  t.ok((await purged(s, 'y')).isComplete);
});

void t.test('what was deleted before its directory was renamed is reported', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  s.mount.mkdir('d');
  await fill(s, 'd/f');
  s.mount.unlink('d/f');
  s.mount.rename('d', 'e');
  await s.once();
  s.mount.unlink('e');
  t.match(await purged(s, 'e'), { isComplete: false, lines: [{ action: 'keep', path: 'd/f' }] });
  t.ok((await purged(s, 'd')).isComplete && (await purged(s, 'e')).isComplete);
});

for (const reused of ['name', 'inode number']) {
  void t.test(`an expired file is not erased for its reused ${reused}`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    const names = Array.from({ length: 30 }, (_, i) => `d/${i}`);
    s.mount.mkdir('d');
    await s.write(...names.slice(0, 20));
    await fill(s, ...names.slice(20));
    const { ino } = s.mount.find('x');
    s.mount.unlink('x');
    await runAfter(s, 0, 8, 31, 31);

    let path = 'y';
    if (reused === 'name') {
      await s.write('x');
      await s.once();
      s.mount.rename('x', path);
    } else {
      await rebuildAndTakeOver(s);
      path = names.find((name) => s.mount.find(name).ino === ino) ?? 'no file has the number';
    }
    await s.once();
    s.mount.unlink(path);
    t.ok((await purged(s, path)).isComplete);
    t.strictSame(await holders(s), ['near']);
  });
}

/** Writes and copies a version that no regular part has yet. */
async function copyVersion(s: Scene, path: string): Promise<void> {
  await s.clock.advance(MINUTE_MS);
  await s.mount.write(path, Buffer.concat([SECRET, bytesOf(`${s.clock.monotonicMs()}`)]));
  s.cluster.commitAll();
  await s.with((ctx) => copyNow(ctx, [s.mount.find(path).ino]));
}

/** Writes the next regular part, and its interim parts. */
function writePart(s: Scene, volume?: SimVolume): Promise<unknown> {
  return s.with(async (ctx) => {
    await ctx.state.settle(ctx.clock);
    await catalogueNow(ctx);
  }, volume);
}

async function plannedActions(s: Scene, path: string): Promise<string[]> {
  const { lines } = await purged(s, path, false);
  return [...new Set(lines.map(({ action }) => action))];
}

for (const isDeferred of [false, true]) {
  for (const [from, to, copied] of [['x', 'y', 'y'], ['d', 'e', 'e/new']] as const) {
    const deletion = isDeferred ? 'a later' : 'the next';
    void t.test(`only an interim part has ${to}, and ${deletion} part its deletion`, async (t) => {
      const s = await Scene.start(ONE + ON_DEMAND);
      await put(s.mount, { [from === 'd' ? 'd/old' : from]: SECRET.toString() });
      await s.once();

      s.mount.rename(from, to);
      await copyVersion(s, copied);
      removeTree(s.mount, to);
      const effects = s.effects.bind(s);
      const limits = isDeferred ? { smallDirectoryBytes: 0, listedBytes: 1 } : {};
      s.effects = (volume) => ({ ...effects(volume), catalogue: { limits } });
      await writePart(s);
      s.effects = effects;
      await s.once();

      t.strictSame(await plannedActions(s, from), ['keep'], 'an earlier name purges nothing');
      await assertErased(t, s, to);
    });
  }
}

void t.test('a leased file that only an interim part has is not taken for deleted', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.once();
  await copyVersion(s, 'x');
  await copyVersion(s, 'x');
  s.mount.rename('x', 'y');

  const { ino } = s.mount.find('y');
  const leased = s.mount.volume();
  const open = leased.open.bind(leased);
  leased.batch = null;
  leased.open = async (wanted) => {
    const file = await open(wanted);
    if (file !== null && wanted === ino) file.stat = () => Promise.reject(errnoError('EAGAIN'));
    return file;
  };
  await writePart(s, leased);

  t.strictSame(await plannedActions(s, 'x'), ['keep']);
});
