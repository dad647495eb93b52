/** Combinations of faults in which the simulation (`sim/`) has found a loss of data. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { findEarlier } from '../../host/archiver/catalogue/earlier.js';
import { Lineage } from '../../host/archiver/catalogue/lineage.js';
import { DAY_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { Context } from '../../host/archiver/store/context.js';
import { verifyOnline } from '../../host/archiver/stage/conflict.js';
import { catalogueNeeds } from '../../host/archiver/reclaim/witness.js';
import { forgetTarget } from '../../host/archiver/commands/setup.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { Stop } from '../../host/archiver/stop.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { namespaceOf, snapshotOf } from './catalogue/oracle.js';
import type { MemoryTarget } from './memory_target.js';
import { flipped } from './memory_target.js';
import { S_IFLNK, countBlocks } from './sim_cluster.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene, TWO, bytesOf } from './scene.js';

function has(s: Scene, target: MemoryTarget, name: string): boolean {
  return s.containers(target).some((key) => target.objects.get(key)?.bytes.includes(bytesOf(name)));
}

async function runDaily(s: Scene, days: number): Promise<void> {
  for (let day = 0; day < days; day++) {
    await s.clock.advance(DAY_MS);
    await s.once();
  }
}

async function save(s: Scene, path: string, contents: string): Promise<void> {
  await s.mount.write(`${path}~`, bytesOf(contents));
  s.mount.rename(`${path}~`, path);
}

function writeCatalogue(s: Scene): Promise<unknown> {
  s.cluster.commitAll();
  return s.with((ctx) => ctx.catalogue.write({ drain: true }));
}

void t.test('a part that a target has stored with a flipped bit permits no release', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  s.far.onStep = ({ op, key }) => { s.far.corruptPuts = op === 'put' && key.startsWith('n/'); };
  await s.once();
  t.strictSame([s.copied('a'), s.offline('a')], [['a'], []]);
  s.far.onStep = null;
  s.far.corruptPuts = false;
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('a target that has missed a part keeps a complete catalogue', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  const { id } = await s.status();
  const seenByFar = async (): Promise<unknown[]> => {
    const snapshot = await snapshotOf([s.far], id);
    const paths = [...(await namespaceOf(snapshot)).values()].flatMap((found) => found.paths);
    return [snapshot.chain.gaps, paths.filter((path) => !path.startsWith('.')).sort()];
  };
  await s.write('a');
  await s.once();
  await s.clock.advance(8 * DAY_MS);
  s.far.failing = 'down';
  await writeCatalogue(s);
  s.far.failing = null;
  await s.write('b');
  await writeCatalogue(s);
  t.strictSame(await seenByFar(), [[], ['a']], 'not a part of the new base, which it lacks');
  await s.once();
  t.strictSame(await seenByFar(), [[], ['a', 'b']]);
});

void t.test('a version stays while its replaced successor lacks a copy', async (t) => {
  const s = await Scene.start(`${TWO}after: 0s\nkeep: 2d\n`);
  const refuseContainers = (target: MemoryTarget): void => {
    target.onStep = ({ op, key }) => {
      target.capacityBytes = op === 'put' && key.startsWith('c/') ? 0 : Infinity;
    };
  };
  await save(s, 'doc', 'first');
  await s.once();
  refuseContainers(s.far);
  await save(s, 'doc', 'second');
  await s.once();
  refuseContainers(s.near);
  await save(s, 'doc', 'third');
  await runDaily(s, 6);
  t.strictSame([has(s, s.near, 'second'), has(s, s.far, 'first')], [true, true]);
});

void t.test('an earlier version is not taken from a directory that had the name', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nkeep: 2d\n`);
  for (const dir of ['a', 'b']) {
    s.mount.mkdir(dir);
    await save(s, `${dir}/doc`, `in ${dir}`);
    await s.once();
  }
  const { ino } = s.mount.find('a/doc');
  s.mount.rename('b', 'c');
  s.mount.rename('a', 'b');
  await save(s, 'b/doc', 'new');
  await writeCatalogue(s);
  const node = s.mount.find('b/doc');
  const links = [{ dir: Number(s.mount.find('b').ino), name: Buffer.from('doc') }];
  const wanted = { path: Buffer.from('b/doc'),
    inode: { ino: Number(node.ino), crtime: node.crtimeNs, links } };
  let found = 0;
  await s.with(async (ctx) => findEarlier(
    await Lineage.allTimelines(await ctx.catalogue.list()), [wanted],
    { warn() { t.fail(); } }, (_, { inode }) => (found = inode.ino) > 0));
  t.equal(found, Number(ino));
});

void t.test('the sweep restores a ledger that has lost its xattrs', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a');
  await s.once();
  const ledger = [...s.cluster.nodes.values()]
    .find(({ ino }) => /containers\/..\//.test(s.cluster.pathsOf(ino)[0] ?? ''));
  ledger?.xattrs.clear();
  await runDaily(s, 1);
  t.ok([...ledger?.xattrs.keys() ?? []].some((name) => name.includes('.arc.copy.near:')));
});

void t.test('an agent with an outdated policy does not give a file up', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await using outdated = await Context.open(s.effects());
  await s.setPolicy(TWO.replace('[near, far]', '[far]') + AT_ONCE);
  await s.write('a');
  await s.once();
  t.strictSame(s.offline('a'), ['a']);
  await t.rejects(s.clock.until(new StageService(outdated).stageFiles([s.mount.find('a').ino])));
  t.ok(outdated.stop.stopped, 'it continues with the new policy instead');
});

/** The paths that a rebuild from one target would create. */
async function cataloguedPaths(s: Scene, target = s.near): Promise<string[]> {
  const namespace = await namespaceOf(await snapshotOf([target], (await s.status()).id));
  return [...namespace.values()].flatMap((found) => found.paths)
    .filter((path) => !path.startsWith('.')).sort();
}

void t.test('a save by rename at any step of a part leaves the name in the catalogue', async (t) => {
  for (const kind of ['new file', 'older file', 'symlink']) {
    const isTemporaryOld = kind === 'older file';
    for (let at = 0, steps = Infinity; at < steps; at++) {
      const s = await Scene.start(ONE + ON_DEMAND);
      const other = s.cluster.mount();
      await s.write('doc', 'gone');
      await s.once();
      s.mount.unlink('gone');
      s.mount.setXattr('doc', 'user.note', 'changed');
      if (isTemporaryOld) await s.write('doc~');
      s.cluster.commitAll();
      const volume = s.mount.volume();
      steps = 0;
      volume.onStep = () => {
        if (steps++ !== at) return undefined;
        if (!isTemporaryOld) other.create('doc~', kind === 'symlink' ? S_IFLNK | 0o777 : undefined);
        other.rename('doc~', 'doc');
        return undefined;
      };
      await s.with((ctx) => ctx.catalogue.write(), volume);
      const paths = await cataloguedPaths(s);
      if (!paths.includes('doc')) t.fail(`after a rename at step ${at}: ${paths.join()}`);
    }
    t.pass(`replaced by a ${kind}`);
  }
});

function loseRecords(s: Scene, path: string): void {
  s.cluster.commitAll();
  const { xattrs } = s.mount.find(path);
  for (const name of [...xattrs.keys()]) if (name.includes('.arc.')) xattrs.delete(name);
}

void t.test('a lost record is restored from a line before a fallocate', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  await s.write('a');
  await s.once();
  s.mount.growByFallocate('a', 9000);
  loseRecords(s, 'a');
  s.agent();
  t.strictSame(await s.read('a').catch(String), Buffer.concat([bytesOf('a')], 9000));
});

void t.test('a file that has lost its record and replaced another keeps its container', async (t) => {
  const s = await Scene.start(ONE + AT_ONCE);
  for (const name of ['a', 'b']) {
    await s.write(name);
    await s.once();
  }
  const [container] = [...s.mount.find('a').xattrs.keys()]
    .flatMap((name) => /\.(\d{10,})\.0$/.exec(name)?.[1] ?? []).map(BigInt) as [bigint];
  loseRecords(s, 'a');
  s.mount.rename('a', 'b');
  await writeCatalogue(s);
  const needs = await s.with((ctx) => catalogueNeeds(ctx, new Set([container])));
  t.strictSame((await needs?.of(container))?.map(({ ino }) => ino), [s.mount.find('b').ino]);
});

void t.test('corruption in the bytes that fallocate has added is a conflict', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  s.mount.growByFallocate('a', 6000);
  s.cluster.commitAll();
  const { ino, blocks } = s.mount.find('a');
  blocks.set(1, { bytes: flipped(blocks.get(1)?.bytes as Buffer, 5500 - 4096), state: 'online' });
  t.match(await s.with((ctx) => verifyOnline(ctx, new StageService(ctx), ino)), { outcome: 'conflict' });
});

void t.test('an agent that was stopped while the state was lost reuses no part number', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (const name of ['a', 'b']) {
    await s.write(name);
    await s.once();
  }
  await s.write('c');
  s.cluster.commitAll();
  const volume = s.mount.volume();
  let resume = (): void => undefined;
  const resumed = new Promise<void>((resolve) => { resume = resolve; });
  volume.onStep = (op) => (/^setxattr .*arc\.state\./.test(op) ? resumed : undefined);
  const stopped = Context.open(s.effects(volume)).then((ctx) => ctx.catalogue.write());
  await s.clock.advance(1000);
  await writeCatalogue(s);
  s.mount.find('.scoutfs-archive/catalogue').xattrs.clear();
  resume();
  await s.clock.until(stopped);
  t.strictSame(await s.once(), []);
  t.strictSame(await cataloguedPaths(s), ['a', 'b', 'c']);
});

void t.test('a command starts although the state file is lost at any step of that', async (t) => {
  let steps = Infinity;
  for (let at = 0; at < steps; at++) {
    const s = await Scene.start(ONE + ON_DEMAND);
    const volume = s.mount.volume();
    steps = 0;
    volume.onStep = () => {
      if (steps++ === at) s.mount.unlink('.scoutfs-archive/state');
      return undefined;
    };
    await s.with(() => Promise.resolve(), volume);
  }
  t.ok(steps > 10);
});

void t.test('successors neither make a part too large nor hold the cursor', async (t) => {
  const s = await Scene.start(`${ONE}after: 1d\n`);
  const dirs = Array.from({ length: 12 }, (_, nr) => `d${nr}`);
  for (const dir of dirs) {
    s.mount.mkdir(dir);
    for (let nr = 0; nr < 10; nr++) s.mount.create(`${dir}/f${nr}`);
  }
  await writeCatalogue(s);
  for (const dir of dirs) s.mount.unlink(`${dir}/f0`);
  s.cluster.commitAll();
  for (const dir of dirs) for (let nr = 1; nr < 10; nr++) s.mount.setXattr(`${dir}/f${nr}`, 'user.a', '');
  s.cluster.commitAll();
  await using ctx =
    await Context.open({ ...s.effects(), catalogue: { limits: { inodes: 20, textBytes: 4000 } } });
  const first = await s.clock.until(ctx.catalogue.write());
  t.ok(first.lines < 70 && first.more, `the first part has ${first.lines} lines`);
  const { seq } = await ctx.catalogue.coverage();
  t.ok(seq >= s.mount.find('d0').metaSeq, 'it covers all removals');
  await s.clock.until(ctx.catalogue.write({ drain: true }));
  t.equal((await cataloguedPaths(s)).length, 12 * 10, 'each directory and its nine files');
});

void t.test('an agent survives a policy change during its start', async (t) => {
  const s = await Scene.start(ONE);
  await s.write('a');
  const volume = s.agent();
  volume.onStep = (op) => {
    if (!op.startsWith('setxattr scoutfs.hide.arc.agent.')) return undefined;
    volume.onStep = null;
    return s.clock.sleep(1000);
  };
  await s.clock.advance(0);
  await s.setPolicy(ONE + AT_ONCE);
  await s.clock.advance(MINUTE_MS);
  t.strictSame(s.offline('a'), ['a']);
});

void t.test('every agent releases after the clock is set back', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nrelease: {idle: 1m}\n`);
  let aheadSec = 365 * 86_400;
  const { clock } = s;
  const wrong = { monotonicMs: () => clock.monotonicMs(), after: clock.after.bind(clock),
    sleep: clock.sleep.bind(clock), now: () => ({ sec: clock.now().sec + aheadSec, nsec: 0 }) };
  for (const mount of [s.mount, s.cluster.mount()]) {
    void runAgent({ ...s.effects(mount.volume()), clock: wrong }, new Stop(clock));
  }
  await clock.advance(MINUTE_MS);
  aheadSec = 0;
  const names = ['a', 'b', 'c', 'd', 'e', 'f'];
  await s.write(...names);
  await clock.advance(5 * MINUTE_MS);
  t.strictSame(s.offline(...names), names);
});

void t.test('status counts a moved file whose only copy was on a forgotten target', async (t) => {
  const policy = (targets: string, copies: string): string => `targets: {${targets}}\n`
    + `rules: [{match: "tmp*", copies: []}, {copies: [${copies}]}]\n${ON_DEMAND}`;
  const both = 'near: {folder: /n}, far: {folder: /f}';
  const s = await Scene.start(policy(both, 'near'));
  await s.write('a');
  await s.once();
  s.mount.rename('a', 'tmp');
  await s.setPolicy(policy(both, 'far'));
  await s.with((ctx) => forgetTarget(ctx, 'near'));
  await s.setPolicy(policy('far: {folder: /f}', 'far'));
  await s.once();
  s.mount.rename('tmp', 'a');
  t.match(await s.status(), { uncopied: { files: 1 } });
  await s.once();
  t.ok(has(s, s.far, 'a'));
  t.match(await s.status(), { uncopied: { files: 0 } });
});

void t.test('a target with a last copy cannot leave while that ledger is empty', async (t) => {
  const policy = (copies: string): string => 'targets: {near: {folder: /n}, far: {folder: /f}}\n'
    + `rules: [{match: "tmp*", copies: []}, {copies: [${copies}]}]\n`;
  const s = await Scene.start(policy('far') + AT_ONCE);
  await s.write('a');
  await s.once();
  s.mount.rename('a', 'tmp');
  await s.setPolicy(policy('near') + ON_DEMAND);
  s.cluster.commitAll();
  for (const node of s.cluster.nodes.values()) {
    if (node.xattrs.has('scoutfs.hide.arc.done')) node.xattrs.clear();
  }
  const forget = (): Promise<number> => s.with((ctx) => forgetTarget(ctx, 'far'));
  [s.near.failing, s.far.failing] = ['down', 'down'];
  await t.rejects(forget(), /has lost its ledger/);
  [s.near.failing, s.far.failing] = [null, null];
  await t.rejects(forget(), /far has the last copy of 1 released files/);
});

void t.test('a deletion is catalogued although the known children were lost', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a', 'b');
  await s.once();
  s.mount.unlink('a');
  s.cluster.commitAll();
  s.mount.find('.scoutfs-archive/children').xattrs.clear();
  await s.once();
  const namespace = await namespaceOf(await snapshotOf([s.near], (await s.status()).id));
  const names = [...namespace.values()].flatMap((found) => found.paths);
  t.strictSame(['a', 'b'].filter((name) => names.includes(name)), ['b']);
});

void t.test('a target cannot leave while the others lack its catalogue', async (t) => {
  const s = await Scene.start(TWO + AT_ONCE);
  await s.write('a');
  await s.once();
  for (const key of [...s.near.objects.keys()]) if (key.startsWith('n/')) s.near.objects.delete(key);
  await t.rejects(s.setPolicy(ONE), /target far has catalogue parts that near lacks/);
  await s.once();
  await s.setPolicy(ONE);
  const namespace = await namespaceOf(await snapshotOf([s.near], (await s.status()).id));
  t.ok([...namespace.values()].some(({ paths }) => paths.includes('a')));
});

/** Only `near` has the part with `b`, and only `far` the one with `c`. */
async function afterOutagesInTurn(): Promise<Scene> {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  await s.once();
  for (const [name, down] of [['b', s.far], ['c', s.near]] as const) {
    down.failing = 'down';
    s.mount.mkdir(name);
    await writeCatalogue(s);
    down.failing = null;
  }
  return s;
}

function partsOnlyOnFar(s: Scene): string[] {
  return [...s.far.objects.keys()].filter((key) => /^n\/\d/.test(key) && !s.near.objects.has(key));
}

function failReads(target: MemoryTarget, keys: readonly string[]): void {
  target.onStep = ({ op, key }) => {
    if (op === 'get' && keys.includes(key)) throw new TargetError('down', target.name, 'I/O error');
  };
}

void t.test('a target cannot leave with a needed part, although it lacks another', async (t) => {
  const s = await afterOutagesInTurn();
  await t.rejects(s.setPolicy(ONE, true), /target far has catalogue parts that near lacks/);
  await s.once();
  await s.setPolicy(ONE, true);
  const namespace = await namespaceOf(await snapshotOf([s.near], (await s.status()).id));
  const names = [...namespace.values()].flatMap((found) => found.paths);
  t.strictSame(['a', 'b', 'c'].filter((name) => names.includes(name)), ['a', 'b', 'c']);
});

void t.test('a target cannot leave because one read of a needed part fails', async (t) => {
  const s = await afterOutagesInTurn();
  failReads(s.far, partsOnlyOnFar(s));
  await t.rejects(s.setPolicy(ONE, true), /parts that near lacks.*I\/O error.*make it unreachable/);
});

void t.test('a target cannot leave with a needed part that is truncated elsewhere', async (t) => {
  const s = await afterOutagesInTurn();
  for (const key of partsOnlyOnFar(s)) {
    s.near.objects.set(key, { bytes: Buffer.alloc(0), state: 'warm' });
  }
  await t.rejects(s.setPolicy(ONE, true), /target far has catalogue parts that near lacks/);
  await s.once();
  await t.resolves(s.setPolicy(ONE, true));
});

for (const loss of ['unreachable', 'corrupt', 'unreadable in an audit']) {
  void t.test(`a target can leave with a needed part that is ${loss}`, async (t) => {
    const s = await afterOutagesInTurn();
    if (loss === 'unreachable') {
      s.far.failing = 'down';
    } else if (loss === 'corrupt') {
      for (const key of partsOnlyOnFar(s)) s.far.corrupt(key, 40);
    } else {
      failReads(s.far, partsOnlyOnFar(s));
      await s.with((ctx) => ctx.catalogue.maintain({ keepMs: null, verify: true }));
    }
    await s.setPolicy(ONE, true);
    await s.once();
    const namespace = await namespaceOf(await snapshotOf([s.near], (await s.status()).id));
    t.ok([...namespace.values()].some(({ paths }) => paths.includes('c')), 'a new base has it');
  });
}

void t.test('a target cannot leave with a part that a stalled agent will confirm', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await s.write('a');
  await s.once();
  const before = s.far.objects.size;
  s.near.failing = 'down';
  s.mount.mkdir('b');
  s.cluster.commitAll();
  const stalled = s.mount.volume();
  stalled.onStep = (op) => (op.startsWith('setxattr') && s.far.objects.size > before
    ? new Promise(() => undefined) : undefined);
  void s.with((ctx) => ctx.catalogue.write({ drain: true }), stalled).catch(() => undefined);
  await s.clock.advance(1000);
  t.equal(s.far.objects.size, before + 1);
  s.near.failing = null;
  await t.rejects(s.setPolicy(ONE, true), /target far has catalogue parts that near lacks/);
  await s.once();
  await t.resolves(s.setPolicy(ONE, true));
});

void t.test('a partly staged file is released, although its containers were dead', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\nrelease: {idle: 0s, stay: 0s}\n`);
  const bytes = bytesOf('a', 200_000);
  await s.mount.write('a', bytes);
  await s.once();
  // As in a dump from the time between the loss of the references and their return.
  for (const node of s.cluster.nodes.values()) {
    if (!node.xattrs.has('scoutfs.hide.arc.done')) continue;
    node.xattrs.set('scoutfs.hide.arc.dead', Buffer.from(`{"since":${s.clock.now().sec * 1000}}`));
  }
  await runDaily(s, 1);
  const online = (): number => countBlocks(s.mount.find('a'), 'online');
  s.agent();
  await s.clock.until(s.mount.read('a', 199_000), 10 * MINUTE_MS);
  t.ok(online() > 0 && s.offline('a').length === 1, 'the read has staged a part');
  await s.clock.advance(5 * MINUTE_MS);
  t.equal(online(), 0);
  t.ok((await s.read('a')).equals(bytes));
});

void t.test("rescans continue after another agent's save has moved the cursor back", async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await s.write('a');
  await s.once();
  const effects = s.effects();
  const tuning = { ...effects.tuning, rescanMs: 3 * MINUTE_MS };
  void runAgent({ ...effects, tuning }, new Stop(s.clock));
  const started = (): Promise<unknown> =>
    s.with(async ({ state }) => (await state.get('rescan'))?.['started']);
  await s.clock.advance(MINUTE_MS);
  const first = await started();
  await s.with(async ({ state }) =>
    state.set('cursor.rescan', { ...await state.get('cursor.rescan'), shares: [] }));
  await s.clock.advance(3 * MINUTE_MS);
  t.not(await started(), first);
});

void t.test('a part with the deletion of a hard-linked file has all its successors', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  for (const dir of ['a', 'b']) s.mount.mkdir(dir);
  await s.write('a/doc');
  s.mount.link('a/doc', 'b/doc');
  await s.once();
  await save(s, 'a/doc', 'first');
  s.cluster.commitAll();
  await save(s, 'b/doc', 'second');
  const [{ id }, effects] = [await s.status(), s.effects.bind(s)];
  s.effects = (volume) => ({ ...effects(volume), catalogue: { limits: { inodes: 1 } } });
  for (let more = true; more;) {
    ({ more } = await s.with((ctx) => ctx.catalogue.write()));
    const found = await namespaceOf(await snapshotOf([s.near], id));
    t.strictSame([...found.values()].flatMap(({ paths }) => paths).filter((p) => p.endsWith('doc'))
      .sort(), ['a/doc', 'b/doc']);
  }
});
