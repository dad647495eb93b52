/** Release, recovery and the audit while the catalogue is behind, on the scene of `large_site.ts`. */
import { gunzipSync } from 'node:zlib';
import t from 'tap';
import { runAgent } from '../../../host/archiver/agent/agent.js';
import { Keeper } from '../../../host/archiver/agent/keeper.js';
import { Roster } from '../../../host/archiver/agent/roster.js';
import { TASKS } from '../../../host/archiver/agent/tasks.js';
import { Workers } from '../../../host/archiver/agent/workers.js';
import { Excerpt } from '../../../host/archiver/catalogue/index/excerpt.js';
import { WriterQueue } from '../../../host/archiver/catalogue/writer_queue.js';
import { describePasses } from '../../../host/archiver/passes.js';
import { Stop } from '../../../host/archiver/stop.js';
import { Context } from '../../../host/archiver/store/context.js';
import { DAY_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { countCalls } from '../call_counts.js';
import type { MemoryTarget } from '../memory_target.js';
import { adoptIn, archive, rebuildIn, removeTree, restoreIn, takeover } from '../restore/site.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO } from '../scene.js';
import { loadDump } from '../sim_tree.js';
import { Site, isPart } from './large_site.js';
import { memoryScratch } from './oracle.js';

function onPart(target: MemoryTarget, op: 'get' | 'put', run: (key: string) => unknown): void {
  target.onStep = async (step) => {
    if (isPart(step) && step.op === op && step.phase === 'begin') await run(step.key);
  };
}

void t.test('before the first base', async (t) => {
  const s = await Site.filled(ONE + ON_DEMAND, 20, 'unscanned');
  const dump = s.cluster.clone();
  s.mount.find('d19/f199').retention = true;
  t.strictSame(await s.copyAndRelease('data', 'd19/f199'), [], 'an empty file under retention');
  t.ok((await s.catalogued()).includes('d19/f199'));

  const text = gunzipSync(s.near.objects.get(s.parts().at(-1) ?? '')?.bytes ?? '').toString();
  t.hasStrict(JSON.parse(text.split('\n')[0] ?? ''), { base: null, partial: 1 },
    'earlier releases take a chain with a base for complete');

  const loaded = loadDump(dump, { offline: false }).mount();
  const { named } = await adoptIn(s, loaded, { keepsUnverified: true });
  t.strictSame(named.filter((line) => line.endsWith('unscanned')), ['unverified unscanned']);
  t.ok(loaded.lookup('unscanned'), 'adopt does not take a file without a line for deleted');
});

void t.test('a roll-forward after an unfinished first base', async (t) => {
  for (const isRebuilt of [false, true]) {
    const s = await Site.filled(ONE + ON_DEMAND, 20, 'unscanned');
    const dump = s.cluster.clone();
    s.mount.rename('data', 'renamed');
    t.strictSame(await s.copyAndRelease('renamed'), []);
    if (isRebuilt) await archive(s, (await rebuildIn(s)).mount);
    const loaded = loadDump(dump, { offline: false }).mount();
    const { named, status } = await adoptIn(s, loaded,
      { rollForward: true, keepsUnverified: true });
    t.strictSame([...s.paths, 'unscanned', 'renamed'].filter((path) => !loaded.lookup(path)), [],
      `keeps what the catalogue has never had${isRebuilt ? ', even after a rebuild from it' : ''}`);
    t.strictSame([status, named.filter((line) => line.startsWith('deleted'))], [1, []]);
    if (!isRebuilt) t.notOk(loaded.lookup('data'), 'a rename does not become a hard link');
  }
});

/** The first rebuilt volume is lost after one part, before its base is complete. */
async function rebuiltTwice() {
  const s = await Site.archived(ONE + ON_DEMAND);
  const { mount: lost } = await rebuildIn(s);
  await takeover(s, lost.volume());
  await s.with((ctx) => ctx.catalogue.write(), lost.volume());

  const { mount } = await rebuildIn(s);
  await takeover(s, mount.volume());
  return { s, mount };
}

void t.test('adopt enters a timeline without a base again if its entries are lost', async (t) => {
  const { s, mount } = await rebuiltTwice();
  await archive(s, mount);
  mount.find('.scoutfs-archive/parts').xattrs.clear();
  const ownership = () => s.with((ctx) => ctx.catalogue.ownership(), mount.volume());
  t.match(await ownership(), { owned: false, reason: /has never seen: run 'scoutfs archive adopt'/ });

  t.equal((await adoptIn(s, mount)).status, 0);
  t.match(await ownership(), { owned: true });
});

void t.test('the spare directory shows that the last entered part has been seen', async (t) => {
  const { s, mount } = await rebuiltTwice();
  mount.find('.scoutfs-archive/parts').xattrs.clear();

  t.match(await s.with((ctx) => ctx.catalogue.ownership(), mount.volume()), { owned: true });
});

void t.test('writing the changes ends although new ones keep filling parts', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  let rounds = 0;
  const change = (): void => {
    if (++rounds > 6) return;
    for (let i = 0; i < 100; i++) s.mount.create(`d${rounds}/${i}`);
    s.cluster.commitAll();
  };
  change();
  onPart(s.near, 'put', change);
  await s.with((ctx) => new Keeper(ctx).writeCatalogue(0));
  t.ok(rounds <= 4, `${rounds - 1} parts`);
});

void t.test('a release does not wait for the filling of a target that it does not need', async (t) => {
  const s = await Site.archived(TWO.replace('[{', "[{match: 'near*', copies: [near]}, {") + AT_ONCE);
  for (const key of s.parts(s.far)) s.far.objects.delete(key);
  onPart(s.far, 'put', () => s.clock.sleep(8000));
  const startMs = s.clock.monotonicMs();
  await s.write('near1');
  t.strictSame(await s.copyAndRelease('near1'), []);
  s.agent();
  for (const name of ['both', 'near2']) {
    await s.write(name);
    s.cluster.commitAll();
    await s.clock.advance(10_000);
  }
  t.strictSame(s.offline('both', 'near1', 'near2'), ['near1', 'near2']);
  t.ok(s.clock.monotonicMs() - startMs < 25_000);
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(s.offline('both'), ['both']);
});

void t.test('a release writes no part for a target that only awaits its fill', async (t) => {
  const s = await Site.archived(TWO + ON_DEMAND);
  for (const key of s.parts(s.far)) s.far.objects.delete(key);
  onPart(s.far, 'put', () => s.clock.sleep(8000));
  await s.with(async (ctx) => {
    const [w, written] = [new Workers(ctx, await Roster.create(ctx), false), [] as number[]];
    for (const name of ['far', 'far', 'near']) {
      const before = s.parts().length;
      s.mount.create(`empty${written.length}`);
      w.release.lagging.add(name);
      await w.catchUpCatalogue();
      written.push(s.parts().length - before);
    }
    t.strictSame(written, [1, 0, 1]);
    await w.filling;
  }, undefined, 'agent');
});

void t.test('a lagging target catches up with a faster writer', async (t) => {
  const s = await Site.archived(TWO + ON_DEMAND);
  for (const key of s.parts(s.far)) s.far.objects.delete(key);
  onPart(s.far, 'put', () => s.clock.sleep(2000));
  await s.with(async (ctx) => {
    let isFilled = false as boolean;
    const fill = new Keeper(ctx).fillCatalogue().then(() => { isFilled = true; });
    for (let i = 0; i < 40 && !isFilled; i++) {
      await s.clock.sleep(1500);
      s.mount.create(`empty${i}`);
      await new Keeper(ctx).writeCatalogue(0);
    }
    t.ok(isFilled);
    await fill;
  });
  t.equal(s.parts(s.far).length, s.parts().length);
});

void t.test('a new target gets each part once', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  await s.setPolicy(TWO + ON_DEMAND);
  onPart(s.far, 'put', () => s.clock.sleep(5000));
  await s.with((ctx) =>
    Promise.all([new Keeper(ctx).fillCatalogue(), new Keeper(ctx).maintainCatalogue(true)]));
  t.equal(s.parts(s.far).length, s.parts().length, s.parts(s.far).join());

  const queue = new WriterQueue({ ...s.effects(), stop: new Stop(s.clock), heartbeatMs: 10_000,
    turnLimitMs: () => 1000 });
  const startMs = s.clock.monotonicMs();
  await s.clock.until(Promise.all([0, 1].map(() => queue.forFilling().run(() => s.clock.sleep(9000)))));
  t.ok(s.clock.monotonicMs() - startMs >= 18_000, 'a filler keeps its turn');
});

void t.test("an audit resumes with its findings, and editing 'keep' starts none", async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  const audit = (): Promise<unknown> => s.with((ctx) => new Keeper(ctx).auditIfDue());
  await s.setPolicy(`${ONE}${ON_DEMAND}keep: 400d\n`);
  t.ok(await audit() === null);

  await s.clock.advance(8 * DAY_MS);
  const [parts, read] = [s.parts().sort(), new Set<string>()];
  s.near.corrupt(parts[0] as string, 50);
  await t.rejects(s.with((ctx) => {
    onPart(s.near, 'get', async (key) => {
      await s.clock.sleep(11_000);
      if (key === parts[3]) ctx.stop.stop();
    });
    return new Keeper(ctx).auditIfDue();
  }));
  await s.setPolicy(`${ONE}${ON_DEMAND}keep: 500d\n`);
  s.near.onStep = ({ key }) => { read.add(key); };
  await audit();
  t.strictSame(parts.filter((key) => !read.has(key)), parts.slice(1, 3));
  t.notOk(read.has('c/'), 'the containers are not listed again');
  t.not((await s.state()).base, 1, 'a new base replaces the corrupt part');
});

void t.test('a removed tree delays no release, and a stopping agent records it', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND, 1);
  const before = s.parts().length;
  removeTree(s.mount, 'd0');
  await s.write('new');
  t.strictSame(await s.copyAndRelease('new'), []);
  t.ok(s.parts().length - before <= 2, `${s.parts().length - before} parts`);
  const stop = new Stop(s.clock);
  stop.stop();
  await s.clock.until(runAgent(s.effects(), stop));
  t.strictSame([await s.catalogued(), (await s.state()).deferred.size], [[], 0]);
});

/** Writes two parts, a day apart, and lists no deferred directory. */
async function writeDailyParts(s: Site): Promise<void> {
  for (const name of ['first', 'second']) {
    s.mount.create(name);
    await s.listedByParts();
    await s.clock.advance(DAY_MS);
  }
}

for (const where of ['above', 'in'] as const) {
  void t.test(`a deferred directory ${where} a tree is no pause in its removal`, async (t) => {
    const s = await Site.filled(ONE + ON_DEMAND, 1);
    s.mount.mkdir('p');
    s.mount.create('p/file');
    s.mount.rename('d0', 'p/d0');
    await s.once();
    const first = where === 'above' ? ['p'] : ['p/file', 'p/d0/f0'];
    for (const path of first) removeTree(s.mount, path);
    await writeDailyParts(s);
    await s.with(async ({ catalogue }) => {
      await using excerpt = await Excerpt.load(await catalogue.list(),
        { scratch: memoryScratch, paths: [], withTrees: false });
      const last = excerpt.store.parts.at(-1);
      const part = last && await excerpt.store.read(last, () => undefined);
      t.has(part?.header, { deferred: [...(await catalogue.state()).deferred.keys()] }, 'index');
    });
    if (where === 'in') removeTree(s.mount, 'p');
    await s.once();
    await restoreIn(s, 'p');
    t.equal(['file', ...s.paths].filter((path) => !s.mount.lookup(`p/${path}`)).length, 0);
  });
}

void t.test('a deferred directory elsewhere hides no pause in a removal', async (t) => {
  const s = await Site.filled(ONE + ON_DEMAND, 1);
  s.mount.mkdir('p');
  await s.write('p/old', 'p/a', 'p/b');
  await s.once();
  for (const path of ['p/old', 'd0/f0']) s.mount.unlink(path);
  await writeDailyParts(s);
  removeTree(s.mount, 'p');
  await s.once();
  t.match(await restoreIn(s, 'p'), { removed: [{ leftOut: { deleted: 1 } }] });
});

void t.test('adopt keeps an uncopied file whose only line is in a lost part', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  await s.write('uncopied');
  await s.listedByParts();
  const [dump, lost] = [s.cluster.clone(), s.parts().at(-1) as string];
  await writeDailyParts(s);
  s.near.objects.delete(lost);
  const loaded = loadDump(dump, { offline: false }).mount();
  const { named } = await adoptIn(s, loaded, { allowGaps: true, keepsUnverified: true });
  t.ok(named.includes('unverified uncopied'), named.join());
  t.ok(loaded.lookup('uncopied'));
});

void t.test('a stopping agent warns when recording deletions times out', async (t) => {
  for (const putMs of [2000, MINUTE_MS]) {
    const s = await Site.archived(ONE + ON_DEMAND, 1);
    removeTree(s.mount, 'd0');
    await s.listedByParts();
    onPart(s.near, 'put', () => s.clock.sleep(putMs));
    const [stop, effects, warnings] = [new Stop(s.clock), s.effects(), [] as string[]];
    const log = { ...effects.log, warn: (text: string) => { warnings.push(text); } };
    stop.stop();
    await s.clock.until(runAgent({ ...effects, log }, stop));
    t.match(warnings, [/cannot write all deletions .*: it took more than/], warnings.join());
  }
});

void t.test('a roll-forward records its deletions in a large directory', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND, 1);
  const dump = s.cluster.clone();
  s.mount.unlink(s.paths.pop() as string);
  await s.after(1);
  await adoptIn(s, dump.mount(), { rollForward: true });
  t.equal((await s.catalogued()).length, s.paths.length);
});

void t.test('a base that takes longer than a week is reported', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  await s.makeBaseDue();
  await s.listedByParts();
  await s.with(async (ctx) => {
    await new Keeper(ctx).continueBase(() => false);
    t.match(describePasses(ctx.stats.passes), [{ name: 'base', intervalMs: 7 * DAY_MS }]);
  });
});

void t.test('after init, stage requests wait for no walk of the older inodes', async (t) => {
  const s = await Site.filled(ONE + ON_DEMAND);
  const volume = s.mount.volume();
  const calls = countCalls(volume, s.paths.map((path) => s.mount.find(path)));
  await s.with(async (ctx) => {
    const w = new Workers(ctx, await Roster.create(ctx), false);
    await w.seqTimes.tick();
    await TASKS.flags.step(w);
  }, volume);
  t.equal(calls.described, 0);
});

void t.test('copying a backlog starts small, and pauses briefly for a release', async (t) => {
  const s = await Scene.start(`${ONE}${ON_DEMAND}release: {stay: 0s}\n`);
  const names = Array.from({ length: 60 }, (_, i) => `f${i}`);
  await s.write(...names);
  s.cluster.commitAll();
  s.cluster.capacityBytes = s.cluster.usedBytes();
  await using ctx = await Context.open(
    { ...s.effects(), tuning: { batchFiles: 20, firstBatchFiles: 2 } }, { mode: 'agent' });
  const w = new Workers(ctx, await Roster.create(ctx), false);
  const copy = async (): Promise<number[]> => {
    const startMs = s.clock.monotonicMs();
    await w.seqTimes.tick();
    await s.clock.until(TASKS.copy.step(w));
    return [s.copied(...names).length, Math.round((s.clock.monotonicMs() - startMs) / 1000)];
  };
  s.near.onStep = async ({ op, phase }) => {
    if (op === 'put' && phase === 'begin') await s.clock.sleep(3000);
  };
  t.strictSame(await copy(), [2, 3]);
  await w.seqTimes.tick();
  onPart(s.near, 'put', () => s.clock.sleep(30_000));
  const releasing = (async () => { while ((await TASKS.release.step(w)).more === true); })();
  await s.clock.advance(100);
  t.strictSame([await copy(), await copy()], [[6, 10], [14, 0]]);
  await s.clock.until(releasing);
});

void t.test('for a waiting writer, files to copy are also searched from the end', async (t) => {
  const s = await Site.filled(ONE + ON_DEMAND, 20, 'late');
  for (let i = 0; i < 30; i++) {
    s.mount.create(`newer${i}`);
    if (i % 10 === 9) s.cluster.commitAll();
  }
  await s.with(async (ctx) => {
    const w = new Workers(ctx, await Roster.create(ctx), false);
    await w.seqTimes.tick();
    w.pressure.state = 'writers';
    // The copy cursor needs more than 20 steps.
    for (let step = 0; step < 14; step++) await TASKS.copy.step(w);
  }, undefined, 'agent');
  t.strictSame(s.copied('late'), ['late']);
});

void t.test('a part that is confirmed after the listing of an audit is not lost', async (t) => {
  const s = await Site.archived(ONE + ON_DEMAND);
  const { base } = await s.state();
  s.mount.create('d0/new');
  s.cluster.commitAll();
  const uploading = new Promise<void>((resolve) => {
    onPart(s.near, 'put', () => { resolve(); return s.clock.sleep(5000); });
  });
  const { lost } = await s.with(async ({ catalogue }) => {
    const written = catalogue.write();
    await uploading;
    return catalogue.maintain(
      { keepMs: null, verify: true, progress: async () => { await written; } });
  });
  t.strictSame([lost, (await s.state()).base], [[], base], 'releases wait for no new base');
});
