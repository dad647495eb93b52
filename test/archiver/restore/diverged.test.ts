/** Histories that have diverged: a split brain, a snapshot rollback, and reused directory names. */
import t from 'tap';
import { selectHead } from '../../../host/archiver/catalogue/chain.js';
import { adoptArchive } from '../../../host/archiver/recovery/adopt.js';
import { copyNow } from '../../../host/archiver/copy/copy_now.js';
import { listVersions } from '../../../host/archiver/restore/path_versions.js';
import type { Source } from '../../../host/archiver/restore/restore.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import type { SimCluster } from '../sim_cluster.js';
import { loadDump, simFileSystem, simRoot } from '../sim_tree.js';
import type { Options } from './site.js';
import {
  adoptIn, archive, command, put, removeTree, restoreIn, textsOf, treeOf, withKills,
} from './site.js';

const sourceOf = (name: string): Source =>
  ({ shown: name, names: [Buffer.from(name)], existing: 0 });

async function start(files: Record<string, string>): Promise<{ s: Scene; clone: SimCluster }> {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, files);
  await archive(s);
  s.cluster.commitAll();
  return { s, clone: s.cluster.clone() };
}

void t.test('after a split brain, the versions of both volumes can be selected', async (t) => {
  const { s, clone } = await start({ f: 'v0' });
  const [other, shared] = [clone.mount(), new Set(s.near.objects.keys())];
  for (const f of ['b1', 'b2', 'b3', 'b4']) await put(other, { f }).then(() => archive(s, other));
  const hidden = [...s.near.objects].filter(([key]) => !shared.has(key));
  for (const [key] of hidden) s.near.objects.delete(key);
  for (const f of ['a1', 'a2']) await put(s.mount, { f }).then(() => archive(s));
  for (const [key, object] of hidden) s.near.objects.set(key, object);
  const { versions } = await command(s, {}, (r) => listVersions(r, sourceOf('f'), null));
  const [texts, warnings] = [[] as string[], new Set<string>()];
  for (const { atMs } of versions) {
    await restoreIn(s, 'f', { atMs, overwrite: true });
    texts.push(String(await s.read('f')));
    await command(s, {}, ({ store }) => selectHead(store, { atMs, warn: (m) => warnings.add(m) }));
  }
  t.strictSame(texts, ['v0', 'b1', 'b2', 'b3', 'b4', 'a1', 'a2']);
  t.strictSame([...warnings].map((message) => message.includes('split brain')), [true]);
});

for (const rollForward of [false, true]) {
  void t.test(`writes after a snapshot rollback stay, roll-forward: ${rollForward}`, async (t) => {
    const { s, clone } = await start({ f: 'v1', g: 'v1', h: 'v1', other: 'v1' });
    await put(s.mount, { f: 'v2', g: 'v2', other: 'v2' });
    s.mount.unlink('h');
    await archive(s);
    const [mount, written] = [clone.mount(), { f: 'v3', g: 'longer', h: 'v3' }];
    await put(mount, written);
    mount.find('f').dataSeq = s.mount.find('f').dataSeq;
    t.match(await adoptIn(s, mount, { rollForward }), { quarantined: 0 });
    await s.with((ctx) => copyNow(ctx, [mount.find('f').ino]), mount.volume());
    await archive(s, mount);
    mount.unlink('f');
    await restoreIn(s, 'f', { volume: mount.volume() });
    t.strictSame(textsOf(await treeOf(s, mount)), { ...written, other: rollForward ? 'v2' : 'v1' });
  });
}

void t.test('a roll-forward keeps a new directory, and says how to get the file', async (t) => {
  const { s, clone } = await start({ other: 'v1' });
  await put(s.mount, { name: 'file' });
  await archive(s);
  const mount = clone.mount();
  await put(mount, { 'name/f': 'local' });
  const { rolledForward } = await adoptIn(s, mount, { rollForward: true });
  t.match(rolledForward?.report.problems,
    [{ path: 'name', kind: 'exists', reason: /'scoutfs archive restore PATH --at / }]);
  t.equal(textsOf(await treeOf(s, mount))['name/f'], 'local');
});

void t.test('a killed restore of a directory under a new name resumes', async (t) => {
  let resumed = 0;
  await withKills(7, async (killAt, survive) => {
    const { s } = await start({ 'd/a': 'a', 'd/b': 'b', 'to/x': 'x' });
    const run = (o: Options): Promise<unknown> => command(s, o, (recovery, _, volume) =>
      restore(recovery, { sources: [sourceOf('d')], isList: false, to: 'to/new', overwrite: false,
        mount: null, fileSystem: simFileSystem(volume) }));
    await survive(run({ killAt }));
    const mode = s.mount.lookup('to/new')?.mode;
    const isFinished = mode === s.mount.find('d').mode;
    if (mode !== undefined && !isFinished) resumed++;
    await run({});
    t.equal([...s.mount.find('to/new').entries.keys()].sort().join(), isFinished ? 'a,b,d' : 'a,b');
  });
  t.ok(resumed > 0);
});

for (const isUsed of [false, true]) {
  void t.test(`a directory is created again and removed, with files: ${isUsed}`, async (t) => {
    const { s } = await start({ 'd/a': 'a' });
    removeTree(s.mount, 'd');
    s.mount.mkdir('d');
    await archive(s);
    t.equal((await restoreIn(s, 'd')).omitsDeleted, true);
    if (isUsed) await put(s.mount, { 'd/b': 'b' }).then(() => archive(s));
    removeTree(s.mount, 'd');
    await archive(s);
    await restoreIn(s, 'd');
    t.strictSame([...s.mount.find('d').entries.keys()], [isUsed ? 'b' : 'a']);
  });
}

void t.test('a roll-forward names what it has moved aside, and a complete command', async (t) => {
  const { s, clone } = await start({ 'd/a': 'a', 'e/a': 'a', f: 'v1' });
  for (const path of ['d', 'e']) removeTree(s.mount, path);
  await put(s.mount, { d: 'file', e: 'file', f: 'v2' });
  await archive(s);
  const [mount, lines] = [loadDump(clone).mount(), [] as string[]];
  await put(mount, { 'd/new': 'new', f: 'v3' });
  await command(s, { volume: mount.volume() }, (recovery, ctx, volume) => {
    recovery.effects.err = (line) => lines.push(line);
    return adoptArchive(ctx, recovery,
      { root: simRoot(volume), rollForward: true, keepsUnverified: true, onLoss: () => undefined });
  });
  t.match(lines.sort(), { length: 2, 0: /^d: renamed to d\.before-roll-forward\.\d+,/,
    1: /^f: kept.*restore PATH --at @\d+\.\d{3} --to NEW_PATH'/ });
});
