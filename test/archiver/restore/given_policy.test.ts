/** `adopt KIT` on a dump with the target `near`, where the kit has only the later target `far`. */
import t from 'tap';
import { NO_CHAIN, StateFiles } from '../../../host/archiver/catalogue/state.js';
import { forgetTarget, readPolicy } from '../../../host/archiver/commands/setup.js';
import { applyGivenPolicy } from '../../../host/archiver/recovery/adopt_policy.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { STATE } from '../../../host/archiver/state/keys.js';
import { DEAD } from '../../../host/archiver/state/ledger.js';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { SPARE_DIR } from '../../../host/archiver/volume/state_paths.js';
import { makeLog } from '../../../host/observe/log.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { ONE, ON_DEMAND, Scene, TWO } from '../scene.js';
import { firstLedger, runDays } from '../scene_steps.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, restoreIn, textsOf, treeOf } from './site.js';

const KEEP = `${ON_DEMAND}keep: 3d\n`;
const KIT = `targets: {far: {folder: /f}}\n${KEEP}`;
/** Only files named `x` stay on `near`. */
const BOTH =
  TWO.replace('{copies: [near, far]}', '{match: x, copies: [near]}, {copies: [far]}') + KEEP;

async function apply(s: Scene, dump: SimMount, text: string, allowGaps = false,
  rollForward = false): Promise<{ hasLosses: boolean; log: string }> {
  let log = '';
  const effects = { ...s.effects(dump.volume()), scratch: memoryScratch, err: () => undefined,
    log: makeLog('warn', (_, line) => { log += `${line}\n`; }) };
  const file = readPolicy(Buffer.from(text), 'kit');
  const { losses } = await s.clock.until(applyGivenPolicy(effects, {
    ...file,
    archiveId: null,
    matches: (other) => other === text,
    checkHost: () => Promise.resolve(),
    installKeys: () => undefined,
    openTargets: (id) => Recovery.open(effects, file.policy, id, { allowGaps }),
    publishing: (store) => store(),
  }, { allowGaps, rollForward }));
  return { hasLosses: losses.length > 0, log };
}

const policyOf = (s: Scene, dump: SimMount): Promise<string> =>
  s.with(({ state }) => state.policyText(), dump.volume());

/** Archives the files and a deleted one, dumps the volume, and then adds `far`. */
async function dumped(files: Record<string, string>, offline = true):
Promise<{ s: Scene; dump: SimMount }> {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, { deleted: 'd' });
  await archive(s);
  s.mount.unlink('deleted');
  await put(s.mount, files);
  await archive(s);
  s.cluster.commitAll();
  const dump = loadDump(s.cluster.clone(), { offline }).mount();
  await s.setPolicy(BOTH);
  await put(s.mount, { later: 'l' });
  await archive(s);
  await archive(s);
  return { s, dump };
}

for (const failing of [null, 'down'] as const) {
  for (const days of [0, 20]) {
    void t.test(`near was retired ${days} days ago, and is ${failing ?? 'up'}`, async (t) => {
      const { s, dump } = await dumped({ a: 'a' });
      await s.setPolicy(TWO.replace('[near, far]', '[far]') + KEEP);
      await s.with((ctx) => forgetTarget(ctx, 'near'));
      await s.setPolicy(KIT);
      for (let day = 0; day <= days; day += 5) {
        if (day > 0) await s.clock.advance(5 * DAY_MS);
        await put(s.mount, { later: `day${day}` });
        await archive(s);
      }
      s.near.failing = failing;

      t.equal((await apply(s, dump, KIT)).hasLosses, false);
      t.equal(await policyOf(s, dump), KIT);
      t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
      t.strictSame(textsOf(await treeOf(s, dump)), { a: 'a', later: `day${days}` });
    });
  }

  void t.test(`near has the last copy of a released file, and is ${failing ?? 'up'}`, async (t) => {
    const { s, dump } = await dumped({ a: 'a', x: 'x' });
    s.near.failing = failing;
    await t.rejects(apply(s, dump, KIT), /near has the last copy of 1 .*"x".*--allow-gaps/);
    await t.rejects(apply(s, dump, KIT, false, true), /near has the last copy of 1 .*"x"/);
    t.equal(await policyOf(s, dump), ONE + KEEP);

    const isLost = failing !== null;
    if (isLost) t.match(await apply(s, dump, KIT, true), { hasLosses: true, log: /last.*"x"/ });
    else await apply(s, dump, BOTH);
    t.equal((await adoptIn(s, dump, { rollForward: true })).status, isLost ? 1 : 0);
    t.strictSame(textsOf(await treeOf(s, dump)), { a: 'a', later: 'l', x: isLost ? 'EIO' : 'x' });
  });

  void t.test(`near has the only copy of a part, and is ${failing ?? 'up'}`, async (t) => {
    const { s, dump } = await dumped({ a: 'a' });
    await s.with(async ({ volume }) => {
      await using files = await StateFiles.open(volume);
      await files.update(() => NO_CHAIN);
    });
    await archive(s);
    for (const key of s.far.objects.keys()) if (/^n\/0+1\./.test(key)) s.far.objects.delete(key);
    s.near.failing = failing;
    await t.rejects(apply(s, dump, KIT), /target near .* part 1:.*--allow-gaps/);
  });
}

void t.test('near has the only copy of a file from after the dump', async (t) => {
  const { s, dump } = await dumped({ a: 'a' });
  await put(s.mount, { x: 'x' });
  await archive(s);
  await t.rejects(apply(s, dump, KIT), /near has the only copy of 1 version.*"x"/);
});

void t.test("a dump's online data is no evidence, and is not marked as a conflict", async (t) => {
  const { s, dump } = await dumped({ x: 'x' }, false);
  const { blocks, xattrs } = dump.find('x');
  const before = [...xattrs];
  blocks.set(0, { state: 'online', bytes: Buffer.alloc(4096, '!') });
  await t.rejects(apply(s, dump, KIT), /near has the only copy of 1 version.*"x"/);
  t.strictSame([...dump.find('x').xattrs], before);
});

void t.test('an error in the survey does not end a recovery', async (t) => {
  const { s, dump } = await dumped({ a: 'a' });
  dump.find(firstLedger(s)).xattrs.set(DEAD, Buffer.from('{'));
  await t.rejects(apply(s, dump, KIT), /cannot tell what only target near has.*--allow-gaps/);
  t.equal((await apply(s, dump, KIT, true)).hasLosses, true);
  t.equal(await policyOf(s, dump), KIT);
});

void t.test('a moved target needs no option once its new location is complete', async (t) => {
  const { s, dump } = await dumped({ x: 'x' });
  const moved = s.near.frozen();
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
    ('folder' in spec && spec.folder === '/m' ? moved : effects().openTarget(spec)) });
  const kit = BOTH.replace('/n', '/m');
  s.near.failing = 'down';

  for (const key of s.containers(moved)) moved.objects.delete(key);
  await t.rejects(apply(s, dump, kit), /near has the last copy of 1 .*"x".*its new location/);

  for (const [key, object] of s.near.objects) moved.objects.set(key, object);
  t.equal((await apply(s, dump, kit)).hasLosses, false);
  t.equal((await adoptIn(s, dump, { rollForward: true })).status, 0);
  t.strictSame(textsOf(await treeOf(s, dump)), { later: 'l', x: 'x' });
});

void t.test('a renamed target leaves, because the ledgers have its old name', async (t) => {
  const { s, dump } = await dumped({ x: 'x' });
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
    effects().openTarget(spec.name === 'renamed' ? { ...spec, name: 'near' } : spec) });
  await t.rejects(apply(s, dump, BOTH.replaceAll('near', 'renamed')),
    /near has the last copy of 1 .*"x".*under the same name/);
});

void t.test('a loss that cannot be determined is reported with its cause', async (t) => {
  const { s, dump } = await dumped({ x: 'x' });
  const effects = s.effects.bind(s);
  s.effects = (volume) => ({ ...effects(volume), openTarget: (spec) =>
    effects().openTarget(spec.name === 'other' ? { ...spec, name: 'near' } : spec) });
  s.near.failing = 'down';
  const { log } = await apply(s, dump, BOTH.replaceAll('near', 'other'), true);
  t.match(log, /cannot tell which earlier versions only target near has: .*injected failure/);
});

for (const change of ['deleted', 'overwritten']) {
  for (const failing of [null, 'down'] as const) {
    void t.test(`x was ${change} and has expired, and near is ${failing ?? 'up'}`, async (t) => {
      const { s, dump } = await dumped({ x: 'x' });
      if (change === 'deleted') s.mount.unlink('x');
      else await put(s.mount, { x: 'new' });
      await archive(s);
      await runDays(s, 12);
      await s.setPolicy(TWO.replace('[near, far]', '[far]') + KEEP);
      await archive(s);
      await archive(s);
      await s.with((ctx) => forgetTarget(ctx, 'near'));
      await s.setPolicy(KIT);
      await archive(s);
      s.near.failing = failing;

      const needsRollForward = failing !== null;
      if (needsRollForward) await t.rejects(apply(s, dump, KIT), /near has the last copy/);
      t.equal((await apply(s, dump, KIT, false, needsRollForward)).hasLosses, false);
      await adoptIn(s, dump, { rollForward: true });
      t.strictSame(textsOf(await treeOf(s, dump)),
        { later: 'l', ...change === 'overwritten' && { x: 'new' } });
    });
  }
}

for (const name of ['x', 'copied']) {
  void t.test(`the volume has lost its policy, and has a deleted file "${name}"`, async (t) => {
    const { s } = await dumped({ [name]: 'data' });
    s.mount.unlink(name);
    await archive(s);
    await s.with(async ({ state }) => {
      s.mount.find(SPARE_DIR).xattrs.clear();
      await state.remove(STATE.id);
      await state.remove(STATE.policy);
    });

    const { hasLosses, log } = await apply(s, s.mount, KIT);
    t.equal(hasLosses, name === 'x');
    t.equal(/lacks target near.* 1 container:/.test(log), name === 'x');

    await adoptIn(s, s.mount, {});
    await s.setPolicy(BOTH);
    await restoreIn(s, name);
    t.equal(textsOf(await treeOf(s))[name], 'data', 'the advice works');
  });
}
