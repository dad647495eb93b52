/** The promises of docs/reference/archive-purge.md#purge-marks. */
import t from 'tap';
import { forgetTarget, restore } from '../../host/archiver.js';
import { ledgerIds, ledgerPath, readLedgerOf } from '../../host/archiver/state/ledger.js';
import { writeMarks } from '../../host/archiver/state/purge_marks.js';
import { newLedger } from '../../host/archiver/store/objects.js';
import { DAY_MS } from '../../host/archiver/tuning.js';
import { nowMs } from '../../host/observe/archive/stored.js';
import { nightly } from '../lib/mounted.js';
import {
  OTHER, SECRET, assertErased, fill, holders, purgeIn, purged, restored, runAfter, staged,
} from './purge_scene.js';
import { killedAfter } from './purge_steps.js';
import {
  adoptIn, archive, command, discard, rebuildIn, removeTree, restoreIn, takeover,
} from './restore/site.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';
import type { SimMount } from './sim_cluster.js';
import { contentsOf, countBlocks, isFile } from './sim_cluster.js';
import { simFileSystem } from './sim_tree.js';

const LAYOUTS = ['shared', 'own', 'merged'] as const;

/** Archives `x` in such a container, and `xy`. @returns a time at which both existed */
async function fillAs(s: Scene, layout: (typeof LAYOUTS)[number]): Promise<number> {
  if (layout === 'shared') return await fill(s);

  if (layout === 'merged') s.tuning = { mergeCount: 2 };
  await s.mount.write('x', SECRET);
  await archive(s);
  await s.mount.write(OTHER.path, OTHER.bytes);
  const atMs = await archive(s);
  if (layout === 'merged') await runAfter(s, 1, 1);
  return atMs;
}

function dumpOf(s: Scene): SimMount {
  s.cluster.commitAll();
  return s.cluster.clone().mount();
}

/** The target `far` misses the purge, and keeps the data. */
async function purgeWithoutFar(s: Scene, path = 'x'): Promise<void> {
  s.mount.unlink(path);
  s.far.failing = 'down';
  await purged(s, path);
  s.far.failing = null;
  await s.clock.advance(1000);
}

/** The online files with the secret, including those in the quarantine. */
function filesWithSecret({ cluster }: SimMount): string[] {
  return [...cluster.nodes.values()]
    .filter((node) => isFile(node) && countBlocks(node, 'offline') === 0)
    .filter((node) => contentsOf(node).includes('<secret>'))
    .flatMap(({ ino }) => cluster.pathsOf(ino));
}

/** Runs `work` with a wall clock that is an hour ahead. */
async function withFastClock({ clock }: Scene, work: () => Promise<unknown>): Promise<void> {
  const now = clock.now.bind(clock);
  clock.now = () => ({ ...now(), sec: now().sec + 3600 });
  await work();
  clock.now = now;
}

async function continueOn(s: Scene, mount: SimMount): Promise<void> {
  Object.assign(s, { cluster: mount.cluster, mount });
  await takeover(s, mount.volume(), true);
}

void t.test('a change of the rules leaves the purged target clean', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await fill(s);
  await purgeWithoutFar(s);

  await s.setPolicy(TWO.replace('[{', '[{match: "**/*.tmp", copies: []}, {') + ON_DEMAND, true);
  await s.once();
  t.strictSame([await s.once(), await holders(s)], [[], ['far']]);
});

void t.test('a repair from the stale target copies all but the purged file', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  const atMs = await fill(s, 'deleted');
  s.mount.unlink('deleted');
  await purgeWithoutFar(s);

  for (const key of s.containers()) s.near.objects.delete(key);
  await runAfter(s, 8, 0);
  t.strictSame([await s.once(), await holders(s)], [[], ['far']]);

  s.far.failing = 'down';
  t.ok(await restored(s, OTHER.path) === OTHER.bytes.toString());
  t.ok(await restored(s, 'deleted', atMs) === bytesOf('deleted').toString());
});

void t.test('forget does not wait for a copy of a purged version', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await fill(s);
  await purgeWithoutFar(s);

  await s.setPolicy(TWO.replace('[near, far]', '[near]') + AT_ONCE, true);
  await t.resolves(s.with((ctx) => forgetTarget(ctx, 'far')));
});

for (const layout of LAYOUTS) {
  void t.test(`an earlier time does not return a purged file: ${layout} container`, async (t) => {
    const s = await Scene.start(TWO + AT_ONCE);
    const atMs = await fillAs(s, layout);
    await purgeWithoutFar(s);
    // The source of a merge stays while a copy of its successor is unreachable.
    const stale = layout === 'merged' ? ['near', 'far', 'far'] : ['far'];
    t.strictSame(await holders(s), stale);

    t.notOk(await restored(s, 'x', atMs), 'without a volume');
    t.notOk(await restored(s, 'x'), 'as a deleted file');
    for (const released of [false, true]) {
      const { status } = await restoreIn(s, 'x', { atMs, released });
      t.ok(status === 1 && s.mount.lookup('x') === undefined);
    }

    await s.clock.advance(DAY_MS);
    const { mount } = await rebuildIn(s, { atMs });
    t.ok(mount.lookup('x') === undefined, 'in a rebuild');
    await continueOn(s, mount);
    await runAfter(s, 0, 8);
    t.strictSame([await s.once(), await holders(s)], [[], stale], 'its agent copies nothing back');
    t.ok(await staged(s, mount, OTHER.path) === OTHER.bytes.toString());
  });

  for (const [state, release] of [['online', ON_DEMAND], ['released', AT_ONCE]] as const) {
    void t.test(`a roll-forward drops a purged file: ${state}, ${layout} container`, async (t) => {
      const s = await Scene.start(ONE + release);
      await fillAs(s, layout);
      const loaded = dumpOf(s);
      s.mount.unlink('x');
      await assertErased(t, s);
      await runAfter(s, 0, 8);

      for (const run of ['first run', 'second run']) {
        t.hasStrict(await adoptIn(s, loaded, { rollForward: true }),
          { status: 0, missingCopies: 0, quarantined: 0 }, run);
      }
      t.ok(loaded.lookup('x') === undefined);
      t.strictSame([filesWithSecret(loaded), await s.once(loaded.volume())], [[], []]);
      t.ok(await staged(s, loaded, OTHER.path) === OTHER.bytes.toString());
    });
  }
}

void t.test('an object that the purge has not deleted still counts as missing', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await fill(s);
  const loaded = dumpOf(s);
  await purgeWithoutFar(s);

  for (const key of s.containers(s.far)) s.far.objects.delete(key);
  t.hasStrict(await adoptIn(s, loaded, { rollForward: true }), { missingCopies: 1 });
});

void t.test('a purged file does not stand in for a new one without a copy', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await fill(s);
  const loaded = dumpOf(s);
  await purgeWithoutFar(s);
  await s.write('x');
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }));

  const { mount, status } = await rebuildIn(s);
  t.ok(status === 1 && mount.lookup('x') === undefined);
  await adoptIn(s, loaded, { rollForward: true });
  t.ok(loaded.lookup('x') === undefined);
  t.strictSame(filesWithSecret(loaded), []);
});

for (const rebuiltAt of ['before', 'after']) {
  void t.test(`a rebuild from ${rebuiltAt} a purge does not keep the file in a dump`, async (t) => {
    const s = await Scene.start(ONE + ON_DEMAND);
    await fill(s);
    // The last part that the dump shares with the archive lacks this name.
    s.mount.rename('x', 'y');
    const loaded = dumpOf(s);
    const beforeMs = await archive(s);
    s.mount.unlink('y');
    await assertErased(t, s, 'y');
    const afterMs = await archive(s);
    await s.write('late');
    await archive(s);

    const { mount } = await rebuildIn(s, { atMs: rebuiltAt === 'before' ? beforeMs : afterMs });
    await takeover(s, mount.volume());
    await archive(s, mount);

    t.hasStrict(await adoptIn(s, loaded, { rollForward: true }),
      { rolledForward: { isLate: false } });
    t.ok(loaded.lookup('y') === undefined);
    t.strictSame([filesWithSecret(loaded), await holders(s)], [[], []]);
  });
}

void t.test('a directory that is removed after a purge returns without that file', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  s.mount.mkdir('d');
  await fill(s, 'd/purged', 'd/other');
  await purgeWithoutFar(s, 'd/purged');
  removeTree(s.mount, 'd');
  await archive(s);

  await restoreIn(s, 'd');
  t.strictSame([...s.mount.find('d').entries.keys()], ['other']);
});

void t.test('a version whose only copy is cold gets its mark', async (t) => {
  const s = await Scene.start(TWO.replace('[near, far]', '[far]') + ON_DEMAND, true);
  const atMs = await fill(s);
  s.mount.unlink('x');
  t.notOk((await purged(s)).isComplete);

  const { mount } = await rebuildIn(s, { atMs });
  t.strictSame(['x', OTHER.path].filter((path) => mount.lookup(path)), [OTHER.path]);
});

for (const layout of ['shared', 'own'] as const) {
  void t.test(`a file that has returned keeps its data: ${layout} container`, async (t) => {
    const s = await Scene.start(TWO + AT_ONCE);
    await fillAs(s, layout);
    const loaded = dumpOf(s);
    await purgeWithoutFar(s);

    await adoptIn(s, loaded);
    await continueOn(s, loaded);
    await s.write('later');
    await runAfter(s, 0, 1);
    const atMs = await archive(s);
    t.ok((await holders(s)).includes('near'), 'it gets all its copies');
    t.ok(await restored(s, 'x') === SECRET.toString());
    t.ok(await staged(s, (await rebuildIn(s)).mount, 'x') === SECRET.toString());

    await s.write('newest');
    await archive(s);
    t.ok(await restored(s, 'x', atMs) === SECRET.toString(), 'also from an earlier part');

    await discard(s);
    await purgeWithoutFar(s);
    t.notOk(await restored(s, 'x', atMs), 'until it is purged again');
  });

  void t.test(`a killed purge deletes nothing before its mark: ${layout} container`, async (t) => {
    let checks = 0;
    for (let steps = 0; ; steps += nightly() ? 1 : 5) {
      const s = await Scene.start(TWO + ON_DEMAND);
      const atMs = await fillAs(s, layout);
      const loaded = dumpOf(s);
      s.mount.unlink('x');
      const volume = s.mount.volume();
      const result =
        await s.clock.until(killedAfter(steps, { ...s.effects(volume), volume }, purgeIn));
      if (result !== 'killed') break;
      if ((await holders(s)).length === 2) continue;

      checks++;
      t.notOk(await restored(s, 'x', atMs));
      const { missingCopies } = await adoptIn(s, loaded, { rollForward: true });
      t.strictSame([missingCopies, filesWithSecret(loaded)], [0, []], `step ${steps}`);
    }
    t.ok(checks > 0);
  });
}

void t.test('a roll-forward keeps what was written to a restored copy of the file', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await fill(s);
  s.mount.rename('x', 'original');
  const atMs = nowMs(s.clock);
  await archive(s);
  await restoreIn(s, 'x', { atMs, released: true });
  t.strictSame(s.offline('x'), ['x']);
  await archive(s);

  await staged(s, s.mount, 'x');
  await s.mount.write('x', bytesOf('new work'));
  await s.mount.write('original', Buffer.concat([SECRET, SECRET]));
  const loaded = dumpOf(s);
  for (const path of ['x', 'original']) s.mount.unlink(path);
  await assertErased(t, s, 'original');

  t.hasStrict(await adoptIn(s, loaded, { rollForward: true }), { quarantined: 1 });
  t.strictSame(filesWithSecret(loaded), []);
});

void t.test('a purge with a fast clock spares a file that has returned', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await fill(s);
  const loaded = dumpOf(s);
  await withFastClock(s, () => purgeWithoutFar(s));

  await adoptIn(s, loaded);
  await continueOn(s, loaded);
  await s.write('later');
  await archive(s);
  t.ok(await restored(s, 'x') === SECRET.toString());
  t.ok((await rebuildIn(s)).mount.lookup('x') !== undefined);
});

void t.test('a part from a host with a fast clock does not return a purged file', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await withFastClock(s, () => fill(s));
  await purgeWithoutFar(s);
  await s.write('x');
  s.cluster.commitAll();
  await s.with((ctx) => ctx.catalogue.write({ drain: true }));

  t.ok(await restored(s, 'x') === undefined);
});

void t.test('the marks of the volume apply to the catalogue of a stale target', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await fill(s);
  await purgeWithoutFar(s);

  s.near.failing = 'down';
  await restoreIn(s, 'x');
  t.ok(s.mount.lookup('x') === undefined);
});

void t.test('a restore of an earlier time warns if it cannot read later marks', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const atMs = await fill(s);
  await purgeWithoutFar(s);

  const warnings = async (to: string): Promise<string> => {
    const lines: string[] = [];
    await command(s, { atMs, err: (line) => lines.push(line) }, (recovery, _, volume) =>
      restore(recovery, { sources: [{ shown: 'x', names: [Buffer.from('x')], existing: 0 }],
        isList: true, to, overwrite: false, mount: null, fileSystem: simFileSystem(volume) }));
    return lines.join('\n');
  };
  t.notMatch(await warnings('first'), /cannot be read/);

  for (const key of s.near.objects.keys()) {
    if (/^n\/\d/.test(key) && !s.far.objects.has(key)) s.near.corrupt(key, 20);
  }
  t.match(await warnings('second'), /part \d+ cannot be read, so .* purged/);
});

void t.test('the ledger of a deleted container raises no alarm, and expires', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await fillAs(s, 'own');
  s.mount.unlink('x');
  await assertErased(t, s);
  t.strictSame(await s.once(), []);
  t.equal((await rebuildIn(s)).status, 0);

  await runAfter(s, 1, 31);
  const ids: bigint[] = [];
  await s.with(async ({ volume }) => { for await (const id of ledgerIds(volume)) ids.push(id); });
  t.equal(ids.length, 1);
});

void t.test('many marks fit into xattrs, and a repeated purge adds none', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  const offsets = Array.from({ length: 20_000 }, (_, i) => 2 ** 52 + i * 2048);
  await s.with(async (ctx) => {
    const id = await newLedger(ctx);
    await using file = await ctx.volume.openPath(ledgerPath(id));
    if (file === null) throw new Error('the ledger is missing');
    const { xattrs } = s.mount.find(ledgerPath(id));

    await writeMarks(file, [512], 1);
    await writeMarks(file, offsets, 2);
    const count = xattrs.size;
    await writeMarks(file, offsets, 3);
    t.equal(xattrs.size, count);
    t.ok([...xattrs.values()].every(({ length }) => length <= 65_535));

    const { purged: marks } = await readLedgerOf(file, id);
    t.ok(marks?.get(512) === 1 && offsets.every((at) => marks.get(at) === 3));
  });
});
