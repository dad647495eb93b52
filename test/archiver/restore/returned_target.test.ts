/** A volume is rebuilt from an outdated target, and then the target with later changes returns. */
import t from 'tap';
import { parsePartKey } from '../../../host/archiver/catalogue/part.js';
import { StateFiles } from '../../../host/archiver/catalogue/state.js';
import { readPolicy } from '../../../host/archiver/commands/setup.js';
import { judgeChange } from '../../../host/archiver/policy/permit.js';
import { applyGivenPolicy } from '../../../host/archiver/recovery/adopt_policy.js';
import { Recovery } from '../../../host/archiver/restore/recovery.js';
import { memoryScratch } from '../catalogue/oracle.js';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import { runDays } from '../scene_steps.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, rebuildIn, restoreIn, takeover, textsOf, treeOf } from './site.js';

const POLICY = `${TWO}${ON_DEMAND}keep: 1d\n`;
const FORWARD = { rollForward: true };
const LISTED = ['changed both', 'changed theirs', 'created new'];

const keysOf = ({ near, far }: Scene): Set<string> =>
  new Set([...near.objects.keys(), ...far.objects.keys()]);

/** Removes all other objects. @returns a function that puts those of `near` back */
function keepOnly(s: Scene, shared: ReadonlySet<string>): () => void {
  const hidden = [...s.near.objects].filter(([key]) => !shared.has(key));
  for (const { objects } of [s.near, s.far]) {
    for (const key of objects.keys()) if (!shared.has(key)) objects.delete(key);
  }
  return () => { for (const [key, object] of hidden) s.near.objects.set(key, object); };
}

async function diverge(theirParts: number, ourParts: number):
Promise<{ s: Scene; heir: SimMount }> {
  const s = await Scene.start(POLICY);
  await put(s.mount, { ours: 'old', theirs: 'old', both: 'old', same: 'old' });
  await archive(s);
  const shared = keysOf(s);
  for (let i = 1; i <= theirParts; i++) {
    await put(s.mount, { theirs: 'their', both: 'their', new: `v${i}` });
    await archive(s);
  }
  const putBack = keepOnly(s, shared);
  const { mount: heir } = await rebuildIn(s);
  for (let i = 0; i < ourParts; i++) {
    await put(heir, { ours: 'our', both: 'our', local: 'our' });
    await archive(s, heir);
  }
  putBack();
  return { s, heir };
}

for (const [theirs, ours] of [[1, 1], [2, 4], [5, 1], [2, 12]] as const) {
  void t.test(`${theirs} parts of the original, ${ours} of the rebuilt volume`, async (t) => {
    const { s, heir } = await diverge(theirs, ours);
    await put(heir, { uncopied: 'our' });
    heir.setXattr('local', 'user.note', 'our');
    const before = await treeOf(s, heir);
    for (const run of ['first', 'second']) {
      t.match(await adoptIn(s, heir), { status: 1, named: LISTED, diverged: { length: 1 } }, run);
    }
    t.strictSame(await treeOf(s, heir), before);

    const { status, openTips, rolledForward } = await adoptIn(s, heir, FORWARD);
    t.strictSame([status, rolledForward?.report.problems.map(({ path }) => path)], [1, ['both']]);
    const after = await treeOf(s, heir);
    t.strictSame(after, { ...before, theirs: after['theirs'], new: after['new'] });
    t.match(textsOf(after), { theirs: 'their', new: `v${theirs}` });

    await takeover(s, heir.volume());
    await runDays(s, 4, heir.volume());
    const atMs = openTips[0]?.timeMs ?? 0;
    await restoreIn(s, 'both', { volume: heir.volume(), atMs, overwrite: true });
    t.equal(textsOf(await treeOf(s, heir))['both'], 'their', 'the conflict has kept the tip open');
  });
}

void t.test('takeover reports a diverged history behind the newest parts', async (t) => {
  const { s, heir } = await diverge(1, 12);
  t.match(await takeover(s, heir.volume()), { isChanged: true, adoption: { status: 1 } });
});

void t.test('a dump of the rebuilt volume still rolls forward to its own history', async (t) => {
  const { s, heir } = await diverge(1, 1);
  heir.cluster.commitAll();
  const mount = loadDump(heir.cluster.clone()).mount();
  await adoptIn(s, heir);
  await put(heir, { later: 'our' });
  await archive(s, heir);
  t.strictSame((await adoptIn(s, mount, FORWARD)).named, [...LISTED, 'created later'].sort());
  t.equal(textsOf(await treeOf(s, mount))['later'], 'our');
});

for (const ourParts of [1, 4]) {
  void t.test(`reused blocks are found ${ourParts} parts after a snapshot rollback`, async (t) => {
    const s = await Scene.start(TWO + ON_DEMAND);
    await put(s.mount, { reused: 'good' });
    await archive(s);
    s.cluster.commitAll();
    const [mount, shared] = [s.cluster.clone().mount(), keysOf(s)];
    for (const theirs of ['1', '2', '3']) await put(s.mount, { theirs }).then(() => archive(s));
    const putBack = keepOnly(s, shared);
    mount.find('reused').blocks.set(0, { state: 'online', bytes: Buffer.alloc(4096, '!') });
    for (let i = 0; i < ourParts; i++) {
      await put(mount, { ours: 'our' });
      await archive(s, mount);
    }
    putBack();
    t.match(await adoptIn(s, mount),
      { status: 1, diverged: { length: 1 }, named: ['created theirs', 'released reused'] });
    t.strictSame(textsOf(await treeOf(s, mount)), { reused: 'good', ours: 'our' });
  });
}

void t.test('a missing part does not join later parts to an old divergence', async (t) => {
  const { s, heir } = await diverge(1, 12);
  heir.cluster.commitAll();
  const [mount, before] = [loadDump(heir.cluster.clone()).mount(), keysOf(s)];
  await put(heir, { later: 'v1' });
  await archive(s, heir);
  const expired = [...keysOf(s)].filter((key) => !before.has(key) && parsePartKey(key) !== null);
  await s.with(async ({ volume }) => {
    await using files = await StateFiles.open(volume);
    await files.update(({ next }) => ({ tally: null, scan: { from: next, ino: 1 } }));
  }, heir.volume());
  await put(heir, { later: 'v2' });
  await archive(s, heir);
  for (const key of expired) for (const { objects } of [s.near, s.far]) objects.delete(key);
  t.strictSame((await adoptIn(s, mount, FORWARD)).named, [...LISTED, 'created later'].sort());
  t.equal(textsOf(await treeOf(s, mount))['later'], 'v2');
});

void t.test('a returned target does not cancel the postponed roll-forward of a dump', async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await put(s.mount, { f: 'v1' });
  await archive(s);
  s.cluster.commitAll();
  const mount = loadDump(s.cluster.clone()).mount();
  await put(s.mount, { f: 'v2' });
  await archive(s);
  const shared = keysOf(s);
  for (const theirs of ['1', '2', '3']) await put(s.mount, { theirs }).then(() => archive(s));
  const putBack = keepOnly(s, shared);
  await adoptIn(s, mount);
  await put(mount, { ours: 'our' });
  await archive(s, mount);
  putBack();
  t.match(await adoptIn(s, mount, FORWARD), { status: 0, openTips: { length: 0 } });
  t.strictSame(textsOf(await treeOf(s, mount)), { f: 'v2', ours: 'our', theirs: '3' });
});

void t.test("an old kit with the returned target does not replace a dump's policy", async (t) => {
  const { s, heir } = await diverge(1, 2);
  const policy = 'targets: {far: {folder: /f}}\nrules: [{copies: [far]}]\n';
  const permit = judgeChange({ from: POLICY, to: policy }, [],
    { command: 'policy', acceptsLoss: false });
  await s.with(({ state }) => state.setPolicy(permit), heir.volume());
  heir.cluster.commitAll();
  const volume = loadDump(heir.cluster.clone()).mount().volume();
  const effects = { ...s.effects(volume), scratch: memoryScratch, err: () => undefined };
  const file = readPolicy(Buffer.from(TWO + ON_DEMAND), 'kit');
  const applied = applyGivenPolicy(effects, {
    ...file,
    archiveId: null,
    matches: () => false,
    checkHost: () => Promise.resolve(),
    installKeys: () => undefined,
    openTargets: (id) => Recovery.open(effects, file.policy, id),
    publishing: (store) => store(),
  }, { allowGaps: false, rollForward: false });
  await t.rejects(s.clock.until(applied), /target near of the given policy has catalogue parts/);
});

void t.test("a diverged history does not remove a dump's uncopied file", async (t) => {
  const s = await Scene.start(TWO + ON_DEMAND);
  await put(s.mount, { f: 'v1' });
  await archive(s);
  s.cluster.commitAll();
  const [other, shared] = [s.cluster.clone().mount(), keysOf(s)];
  await put(s.mount, { f: 'v2' });
  await archive(s);
  await put(s.mount, { uncopied: 'our' });
  s.cluster.commitAll();
  const [mount, putBack] = [loadDump(s.cluster.clone()).mount(), keepOnly(s, shared)];
  for (const theirs of ['1', '2', '3']) await put(other, { theirs }).then(() => archive(s, other));
  putBack();
  t.match(await adoptIn(s, mount, { keepsUnverified: true }),
    { diverged: { length: 1 }, quarantined: 0 });
  t.strictSame(textsOf(await treeOf(s, mount)), { f: 'v2', uncopied: 'our' });
});
