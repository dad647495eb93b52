/** A volume is rebuilt from an outdated target, and then the target with later changes returns. */
import t from 'tap';
import { ON_DEMAND, Scene, TWO } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, rebuildIn, restoreIn, takeover, textsOf, treeOf } from './site.js';

const FORWARD = { rollForward: true };
const LISTED = ['changed both', 'changed theirs', 'created new'];

async function diverge(theirParts: number, ourParts: number):
Promise<{ s: Scene; heir: SimMount }> {
  const s = await Scene.start(TWO + ON_DEMAND);
  await put(s.mount, { ours: 'old', theirs: 'old', both: 'old', same: 'old' });
  await archive(s);
  const shared = new Set([...s.near.objects.keys(), ...s.far.objects.keys()]);
  for (let i = 1; i <= theirParts; i++) {
    await put(s.mount, { theirs: 'their', both: 'their', new: `v${i}` });
    await archive(s);
  }
  const hidden = [...s.near.objects].filter(([key]) => !shared.has(key));
  for (const { objects } of [s.near, s.far]) {
    for (const key of objects.keys()) if (!shared.has(key)) objects.delete(key);
  }
  const { mount: heir } = await rebuildIn(s);
  for (let i = 0; i < ourParts; i++) {
    await put(heir, { ours: 'our', both: 'our', local: 'our' });
    await archive(s, heir);
  }
  for (const [key, object] of hidden) s.near.objects.set(key, object);
  return { s, heir };
}

for (const [theirs, ours] of [[1, 1], [2, 4], [5, 1], [2, 12]] as const) {
  void t.test(`${theirs} parts of the original, ${ours} of the rebuilt volume`, async (t) => {
    const { s, heir } = await diverge(theirs, ours);
    await put(heir, { uncopied: 'our' });
    heir.setXattr('local', 'user.note', 'our');
    const before = await treeOf(s, heir);
    const adopted = await adoptIn(s, heir, FORWARD);
    t.strictSame([adopted.status, adopted.named], [1, LISTED]);
    await adoptIn(s, heir, FORWARD);
    t.strictSame(await treeOf(s, heir), before);
    await takeover(s, heir.volume());
    await archive(s, heir);
    const atMs = adopted.diverged[0]?.head.timeMs ?? 0;
    await restoreIn(s, 'new', { volume: heir.volume(), atMs });
    t.equal(textsOf(await treeOf(s, heir))['new'], `v${theirs}`);
  });
}

void t.test('takeover reports a diverged history behind the newest parts', async (t) => {
  const { s, heir } = await diverge(1, 12);
  t.match(await takeover(s, heir.volume()), { isChanged: true, adopted: { status: 1 } });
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
