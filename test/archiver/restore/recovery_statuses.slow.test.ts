/**
 * The promise: `rebuild` and `adopt` exit with 0 only if every file has its latest contents, also
 * when they are repeated after a kill.
 */
import t from 'tap';
import { ONE, ON_DEMAND, Scene } from '../scene.js';
import { loadDump } from '../sim_tree.js';
import { adoptIn, archive, put, rebuildIn, textsOf, treeOf } from './site.js';

const POLICY = ONE.replace('[{', '[{match: "slow*", copies: [near], after: 12h}, {') + ON_DEMAND;
const FORWARD = { rollForward: true };

function loadedOffline(s: Scene) {
  s.cluster.commitAll();
  return loadDump(s.cluster.clone(), { offline: true }).mount();
}

void t.test('a file comes back in an older version', async (t) => {
  const s = await Scene.start(POLICY);
  await archive(s);
  const mount = loadedOffline(s);
  await put(s.mount, { file: 'old' });
  await archive(s);
  s.mount.rename('file', 'slow');
  await put(s.mount, { slow: 'newer' });
  await archive(s);

  const rebuilt = await rebuildIn(s);
  t.strictSame([rebuilt.status, textsOf(await treeOf(s, rebuilt.mount))], [4, { slow: 'old' }]);
  const { status } = await adoptIn(s, mount, FORWARD);
  t.strictSame([status, textsOf(await treeOf(s, mount))], [4, { slow: 'old' }]);
});

void t.test('an interrupted roll-forward has removed a file without a copy', async (t) => {
  const s = await Scene.start(POLICY);
  await archive(s);
  await put(s.mount, { slow: 'only in the dump' });
  const mount = loadedOffline(s);
  const killIf = (): boolean => mount.lookup('slow') === undefined;
  await t.rejects(adoptIn(s, mount, { ...FORWARD, isJustLoaded: true, killIf }), /killed/);

  t.equal((await adoptIn(s, mount, FORWARD)).status, 4);
  t.equal((await adoptIn(s, mount, FORWARD)).status, 0, 'the recovery is over');
});
