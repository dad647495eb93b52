/** Cold storage: online data is not thawed, no thaw is repeated, and none waits for another. */
import t from 'tap';
import type { NamedFile } from '../../host/archiver/commands/stage_named.js';
import { StageJob, stagingAsRoot } from '../../host/archiver/commands/stage_named.js';
import { scanContainer, storedRange } from '../../host/archiver/format/container_repack.js';
import { Healer } from '../../host/archiver/keeper/heal.js';
import { healMarked } from '../../host/archiver/keeper/heal_pass.js';
import { parsePolicy } from '../../host/archiver/policy/parser.js';
import { StageService } from '../../host/archiver/stage/stage.js';
import { ALL_SHARES } from '../../host/archiver/state/cursor.js';
import { ledgerIds, readLedger } from '../../host/archiver/state/ledger.js';
import { updateCopy } from '../../host/archiver/store/objects.js';
import { copiesOn, verifyCopy } from '../../host/archiver/store/verify.js';
import { TargetError } from '../../host/archiver/targets/target.js';
import { DAY_MS, HOUR_MS } from '../../host/archiver/tuning.js';
import type { MemoryTarget } from './memory_target.js';
import { rebuildIn, takeover } from './restore/site.js';
import { AT_ONCE, ON_DEMAND, Scene, bytesOf } from './scene.js';
import { corruptBlock, release, stage } from './scene_steps.js';

const SEGMENT_BYTES = 65_536;
const NEAR = 'near: {folder: /n, parallel: 1}';
const far = (thaw = 'bulk'): string => `far: {s3: "http://127.0.0.1/b", keys: /k, thaw: ${thaw}}`;
const BOTH = `targets: {${NEAR}, ${far()}}\n`;

/** @returns the containers for which `op` is called from now on */
function watch(target: MemoryTarget, op: string, then?: (key: string) => void): string[] {
  const keys: string[] = [];
  target.onStep = (step) => {
    if (step.op !== op || step.phase !== 'begin' || !step.key.startsWith('c/')) return;
    keys.push(step.key);
    then?.(step.key);
  };
  return keys;
}

/** Three packed files and one with two segments are copied while `near` is down. */
async function afterOutage(isCold = true): Promise<Scene> {
  const s = await Scene.start(BOTH + ON_DEMAND, isCold);
  for (const name of ['a', 'b', 'c']) await s.mount.write(name, bytesOf(name, 500));
  await s.mount.write('large', bytesOf('large', SEGMENT_BYTES + 100));
  s.mount.setXattr('a', 'user.note', 'n'.repeat(600));
  s.near.failing = 'down';
  await s.once();
  s.near.failing = null;
  return s;
}

/** For each member on `far`: whether each copy on `near` that claims it really has it. */
function claims(s: Scene): Promise<string[]> {
  return s.with(async ({ volume }) => {
    const found = new Set<string>();
    for await (const id of ledgerIds(volume)) {
      const copies = (await readLedger(volume, id))?.copies ?? [];
      const original = copies.find(({ target }) => target === 'far')?.key ?? '';
      for (const member of (await scanContainer(s.far.frozen().get(original))).members) {
        const verdicts: boolean[] = [];
        for (const { key, gaps } of copies.filter(({ target }) => target === 'near')) {
          const range = storedRange(gaps, member);
          if (range === null) continue;
          verdicts.push((await scanContainer(s.near.get(key))).members.some(({ offset, sha256 }) =>
            offset === range.offset && sha256 === member.sha256));
        }
        found.add(verdicts.join());
      }
    }
    return [...found];
  });
}

const CHANGES: [what: string, thaws: number, change: (s: Scene) => unknown][] = [
  ['unchanged files', 0, () => undefined],
  ['headers that have grown and shrunk', 0, (s) => {
    s.mount.setXattr('a', 'user.note', 'n');
    s.mount.setXattr('b', 'user.note', 'n'.repeat(3000));
    s.mount.rename('c', 'c'.repeat(200));
  }],
  ['ledgers without the number of members', 0, (s) => s.with(async (ctx) => {
    for await (const id of ledgerIds(ctx.volume)) {
      for (const copy of (await readLedger(ctx.volume, id))?.copies ?? []) {
        await updateCopy(ctx, id, copy, { members: undefined });
      }
    }
  })],
  ['a deleted last file', 1, (s) => { s.mount.unlink('c'); }],
  ['a header that would cover a deleted file', 1, (s) => {
    s.mount.unlink('b');
    s.mount.setXattr('c', 'user.note', 'n'.repeat(2000));
  }],
  ['a corrupt block on the data device', 1, (s) => { corruptBlock(s, 'b'); }],
];

for (const [what, count, change] of CHANGES) {
  void t.test(`a target is filled from online data: ${what}`, async (t) => {
    const s = await afterOutage();
    await change(s);
    const thaws = watch(s.far, 'thaw');
    await s.once();
    for (const name of ['a', 'large']) {
      t.strictSame([(await release(s, name)).outcome, await stage(s, name)], ['released', 'done']);
    }
    s.far.finishThaws();
    if (count > 0) await s.once();
    t.strictSame([thaws.length, await claims(s)], [count, ['true']], 'near has each member once');
  });
}

void t.test('a warm copy is read only to keep the name of a renamed segment', async (t) => {
  const s = await afterOutage(false);
  s.mount.rename('large', 'moved');
  const gets = watch(s.far, 'get');
  await s.once();
  t.strictSame([new Set(gets).size, await claims(s)], [2, ['true']]);
  t.notOk(s.containers().some((key) => s.near.objects.get(key)?.bytes.includes('moved')));
});

for (const hasNames of [true, false]) {
  void t.test(`a renamed file keeps its name for tar, ${hasNames ? 'with' : 'without'} a hash of the `
    + 'names in its ledger', async (t) => {
    const s = await afterOutage(false);
    await s.with(async (ctx) => {
      for await (const id of hasNames ? [] : ledgerIds(ctx.volume)) {
        for (const copy of (await readLedger(ctx.volume, id))?.copies ?? []) {
          await updateCopy(ctx, id, copy, { names: undefined });
        }
      }
    });
    s.mount.rename('b', 'moved');
    const gets = watch(s.far, 'get');
    await s.once();
    t.strictSame(await claims(s), ['true']);
    t.notOk(s.containers().some((key) => s.near.objects.get(key)?.bytes.includes('moved')));
    t.equal(gets.length, hasNames ? 1 : 4, 'one container, and else also three checksum members');
  });
}

void t.test('a failed upload of online data causes no thaw', async (t) => {
  const s = await afterOutage();
  const thaws = watch(s.far, 'thaw');
  s.near.corruptPuts = true;
  await s.once();
  t.strictSame(thaws, []);
});

for (const [reader, isCorrupt] of [['repair', false], ['repair', true], ['verify', false]] as const) {
  void t.test(`${reader} reads ${isCorrupt ? 'a corrupt' : 'an intact'} cold object from online data `
    + 'that rebuild has discovered', async (t) => {
    const s = await Scene.start(BOTH + ON_DEMAND, true);
    await s.write('a', 'b');
    s.far.failing = 'down';
    await s.once();
    s.far.failing = null;
    await s.clock.advance(HOUR_MS);
    await s.with((ctx) => healMarked(ctx, new Healer(ctx, new StageService(ctx))));
    const [original = ''] = s.containers();
    s.near.objects.delete(original);
    if (isCorrupt) s.corrupt(s.far, 'b');
    const { mount } = await rebuildIn(s);
    await takeover(s, mount.volume());
    for (const object of s.far.objects.values()) object.state = 'warm';
    if (reader === 'verify') Object.assign(s.far, { cold: false });
    await s.with(async (ctx) => {
      if (reader === 'repair') await healMarked(ctx, new Healer(ctx, new StageService(ctx)));
      const good: string[] = [];
      for await (const { id, copy } of copiesOn(ctx, ctx.targets.all, [])) {
        // The files of a bad copy are rescued into another container.
        if (!original.startsWith(`c/${id}.`)) continue;
        if (await verifyCopy(ctx, id, copy) === 'good') good.push(copy.target);
      }
      t.strictSame(good.sort(), isCorrupt ? [] : reader === 'repair' ? ['far', 'near'] : ['far']);
    }, mount.volume());
  });
}

/** Released files with two cold containers each. */
async function frozen(names: readonly string[], thaw?: string): Promise<Scene> {
  const s = await Scene.start(`targets: {${far(thaw)}}\n${AT_ONCE}`, true);
  for (const name of names) await s.mount.write(name, bytesOf(name, 2 * SEGMENT_BYTES));
  await s.once();
  return s;
}

for (const agents of [1, 2]) {
  void t.test(`a slow refill thaws each container once: ${agents} restarting agents`, async (t) => {
    const s = await frozen(['a', 'b', 'c', 'd', 'e', 'f', 'g']);
    await s.setPolicy(`targets: {${NEAR}, ${far('{window: 210K}')}}\n${AT_ONCE}`);
    const set = (key: string, state: string) => (): void => {
      Object.assign(s.far.objects.get(key) ?? {}, { state });
    };
    const thaws = watch(s.far, 'thaw', (key) => {
      s.clock.after(12 * HOUR_MS, set(key, 'warm'));
      s.clock.after(7.5 * DAY_MS, set(key, 'cold'));
    });
    s.near.onStep = async ({ op, key, phase }) => {
      if (op === 'put' && phase === 'begin' && key.startsWith('c/')) await s.clock.sleep(DAY_MS);
    };
    await s.once();
    await s.once();
    t.equal(thaws.length, 3, 'a restart does not open a second window');
    for (let run = 0; run < 12; run++) {
      await s.clock.advance(13 * HOUR_MS);
      s.cluster.commitAll();
      await s.with((ctx) => healMarked(ctx, new Healer(ctx, new StageService(ctx)),
        () => ALL_SHARES.filter((share) => share % agents === run % agents)));
    }
    t.strictSame([thaws.length, s.containers().length], [14, 14]);
  });
}

for (const failure of ['down', 'full'] as const) {
  void t.test(`a window is not thawed again while uploads fail as ${failure}`, async (t) => {
    const s = await frozen(['a', 'b']);
    await s.setPolicy(BOTH + AT_ONCE);
    await s.once();
    s.far.finishThaws();
    s.near.onStep = ({ op }) => { if (op === 'put') throw new TargetError(failure, 'near', 'no'); };
    const thaws = watch(s.far, 'thaw');
    await s.with(async (ctx) => {
      const healer = new Healer(ctx, new StageService(ctx));
      await healMarked(ctx, healer);
      await s.clock.sleep(8 * DAY_MS);
      for (const [key, object] of s.far.objects) if (key.startsWith('c/')) object.state = 'cold';
      await healMarked(ctx, healer);
      t.equal(thaws.length, 1);
      s.near.onStep = null;
      for (let pass = 0; pass < 3; pass++) {
        s.far.finishThaws();
        await s.clock.sleep(HOUR_MS);
        await healMarked(ctx, healer);
      }
    });
    t.strictSame([thaws.length, s.containers().length], [4, 4]);
  });
}

void t.test('the default window follows the measured throughput', async (t) => {
  const s = await frozen(['a']);
  await s.with(async (ctx) => {
    const { window } = new Healer(ctx, new StageService(ctx));
    const id = (await ledgerIds(ctx.volume).next()).value ?? 0n;
    const [copy] = (await readLedger(ctx.volume, id))?.copies ?? [];
    await using file = await ctx.volume.openPath('a');
    if (copy === undefined || file === null) throw new Error('the file has no copy');
    const fits = (...gib: number[]): boolean[] =>
      gib.map((n) => window.hasRoom(0n, { ...copy, size: n * 2 ** 30 }));
    await window.enter(file, id, copy, 1);
    t.strictSame(fits(190, 200), [true, false]);
    const startMs = s.clock.monotonicMs();
    await s.clock.sleep(HOUR_MS);
    for (let i = 0; i < 2; i++) window.noteCopied({ ...copy, size: 50 * 2 ** 30 }, startMs);
    t.strictSame(fits(5400, 5700), [true, false], '100 GiB per hour for a third of 7 days');
  });
});

for (const [thaw, rounds] of [['bulk', [8]], ['{window: 256K}', [4, 8]]] as const) {
  void t.test(`stage requests later batches before it waits, with thaw: ${thaw}`, async (t) => {
    const names = ['a', 'b', 'c', 'd'];
    const s = await frozen(names, thaw);
    const thaws = watch(s.far, 'thaw');
    async function* walk(): AsyncGenerator<NamedFile[]> {
      for (const name of names) {
        const { ino, size } = s.mount.find(name);
        yield [{ path: Buffer.from(name), ino, size, nlink: 1, argument: 0 }];
      }
    }
    await s.with(async (ctx) => {
      const job = new StageJob({ failed: 0, fail: (_, why) => t.fail(why) },
        { ...stagingAsRoot(ctx, false), batchFiles: 1 }, Infinity).run(walk);
      for (const count of rounds) {
        await s.clock.sleep(20_000);
        t.equal(thaws.length, count);
        s.far.finishThaws();
      }
      await Promise.race([job, s.clock.sleep(60_000)]);
    });
    t.strictSame([thaws.length, s.offline(...names)], [8, []]);
  });
}

void t.test('invalid thaw settings are refused', async (t) => {
  for (const [thaw, message] of [['fast', /standard, bulk or expedited/], ['{days: 0}', /1 to 365/],
    ['{window: 0}', /above 0/], ['expedited, class: deep_archive', /no expedited tier/]] as const) {
    t.throws(() => parsePolicy(Buffer.from(`targets: {${far(thaw)}}`), 'policy'), message);
  }
});

void t.test('a reader thaws only one of two cold copies', async (t) => {
  const s = await Scene.start(BOTH + AT_ONCE, true);
  await s.write('a');
  await s.once();
  for (const [key, object] of s.near.objects) if (key.startsWith('c/')) object.state = 'cold';
  const thaws = [watch(s.near, 'thaw'), watch(s.far, 'thaw')];
  t.strictSame([await stage(s, 'a'), await stage(s, 'a'), thaws.flat().length],
    ['retry', 'retry', 1]);
});
