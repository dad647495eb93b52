/** `adopt` where a rebuilt volume, with its own inode and sequence numbers, has used the archive. */
import t from 'tap';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, rebuildIn, textsOf, treeOf } from './site.js';

const POLICY = ONE.replace('[{', '[{match: "*.tmp", copies: []}, {') + ON_DEMAND;
const FORWARD = { rollForward: true };

async function parted(files: Record<string, string>): Promise<{ s: Scene; heir: SimMount }> {
  const s = await Scene.start(POLICY);
  await put(s.mount, files);
  for (let i = 0; i < 100; i++) {
    s.mount.setXattr(Object.keys(files)[0] ?? '', 'user.age', String(i));
    s.cluster.commitAll();
  }
  await archive(s);
  const { mount: heir } = await rebuildIn(s);
  await archive(s, heir);
  return { s, heir };
}

for (const isLater of [false, true]) {
  void t.test(`both have written; roll-forward ${isLater ? 'later' : 'at once'}`, async (t) => {
    const { s, heir } =
      await parted({ ours: 'old', theirs: 'old', both: 'old', gone: 'old', 'a.tmp': 'old' });
    const ours = { ours: 'our', both: 'our', 'd/new': 'our' };
    await put(s.mount, ours);
    await s.clock.advance(1000);
    await put(heir, { theirs: 'their', both: 'their', created: 'their' });
    heir.unlink('gone');
    await archive(s, heir);
    if (isLater) {
      await adoptIn(s, s.mount);
      await archive(s);
    }
    const { named, rolledForward } = await adoptIn(s, s.mount, FORWARD);
    t.strictSame(named, ['changed both', 'changed theirs', 'created created', 'deleted gone']);
    t.strictSame(rolledForward?.report.problems.map(({ path }) => path), ['both']);
    t.strictSame(textsOf(await treeOf(s)),
      { ...ours, d: '', 'a.tmp': 'old', theirs: 'their', created: 'their',
        ...isLater && { gone: 'old' } });
  });
}

void t.test('an equal inode number and crtime do not identify a file', async (t) => {
  const files = Object.fromEntries(Array.from({ length: 20 }, (_, i) => [`f${40 - i}`, `${i}`]));
  const { s } = await parted(files);
  t.strictSame((await adoptIn(s, s.mount)).named, []);
});

void t.test('a rebuilt volume catches up with its original', async (t) => {
  const s = await Scene.start(POLICY);
  await put(s.mount, { edited: 'old', gone: 'old' });
  await archive(s);
  const { mount } = await rebuildIn(s);
  await put(mount, { own: 'own' });
  await put(s.mount, { edited: 'new' });
  s.mount.unlink('gone');
  await archive(s);
  t.strictSame([(await adoptIn(s, mount, FORWARD)).status, textsOf(await treeOf(s, mount))],
    [0, { edited: 'new', own: 'own' }]);
});

void t.test('a later dump is not rolled forward to the state of a drill', async (t) => {
  const { s, heir } = await parted({ f: 'f' });
  heir.unlink('f');
  await archive(s, heir);
  await adoptIn(s, s.mount);
  s.cluster.commitAll();
  const mount = loadDump(s.cluster).mount();
  await adoptIn(s, mount, FORWARD);
  t.strictSame(textsOf(await treeOf(s, mount)), { f: 'f' });
});

void t.test('millions of commits without a part are not taken for a second load', async (t) => {
  const s = await Scene.start(POLICY);
  await archive(s);
  const mount = loadDump(s.cluster).mount();
  await put(mount, { old: 'old' });
  await s.clock.advance(DAY_MS);
  await archive(s, mount);
  await archive(s, (await rebuildIn(s)).mount);
  await put(mount, { f: 'f' });
  mount.cluster.commitAll();
  Object.assign(mount.cluster, { lastSeq: mount.find('f').metaSeq + 5_000_000n });
  await put(mount, { g: 'g' });
  t.strictSame((await adoptIn(s, mount)).named, []);
});
