/** `restore` over existing files: what it compares, what it skips, and `--released`. */
import t from 'tap';
import { readLedger } from '../../../host/archiver/state/ledger.js';
import { DAY_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import { AT_ONCE, ONE, ON_DEMAND, Scene } from '../scene.js';
import { corruptBlock, firstLedger, runDays, stage } from '../scene_steps.js';
import { findings } from './archive.js';
import { archive, put, restoreIn, transfers, treeOf, withKills } from './site.js';

const KEEP = `${ONE}${AT_ONCE}keep: 5d\n`;
const UNDO = { overwrite: true, released: true };

/** All files were overwritten and archived again. */
async function overwritten(policy = KEEP):
Promise<{ s: Scene; atMs: number; good: Record<string, string> }> {
  const s = await Scene.start(policy);
  await put(s.mount, { 'd/a': 'good a', 'd/sub/b': 'good b' });
  s.mount.link('d/a', 'd/z');
  const [atMs, good] = [await archive(s), await treeOf(s)];
  await put(s.mount, { 'd/a': 'evil a', 'd/sub/b': 'evil b' });
  await archive(s);
  return { s, atMs, good };
}

/** Runs sweeps until the first container is dead. @returns since when */
async function deadSince(s: Scene): Promise<number> {
  await runDays(s, 2);
  const id = BigInt(firstLedger(s).split('/').at(-1) ?? '');
  const dead = (await readLedger(s.mount.volume(), id))?.dead;
  if (dead == null) throw new Error('the container is not dead');
  return dead.since;
}

for (const [state, policy] of [['online', ON_DEMAND], ['released', AT_ONCE]] as const) {
  void t.test(`${state} files are compared by contents, and equal ones stay`, async (t) => {
    const s = await Scene.start(ONE + policy);
    await put(s.mount, { 'd/spoilt': 'good', 'd/same': 'same', 'd/chmod': 'mode' });
    const [atMs, good] = [await archive(s), await treeOf(s)];
    const { mtimeNs } = s.mount.find('d/spoilt');
    await put(s.mount, { 'd/spoilt': 'evil', 'd/new': 'new' });
    s.mount.find('d/spoilt').mtimeNs = mtimeNs;
    s.mount.setXattr('d/chmod', 'user.added', 'x');
    s.mount.find('d/chmod').mode |= 0o777;
    await archive(s);
    const inos = (): bigint[] => ['d/same', 'd/chmod'].map((path) => s.mount.find(path).ino);
    const [before, seen] = [inos(), transfers(s)];
    t.strictSame([findings(await restoreIn(s, 'd', { atMs })), seen], [['d/spoilt exists'], []]);
    t.match(await restoreIn(s, 'd', { atMs, overwrite: true }),
      { status: 0, report: { counts: { files: 1, unchanged: 2, corrected: 1 } } });
    await restoreIn(s, 'd', { atMs, overwrite: true });
    t.strictSame([inos(), seen], [before, ['get']]);
    const { 'd/new': created, ...rest } = await treeOf(s);
    t.strictSame([rest, created?.slice(0, 3)], [good, 'new']);
  });
}

void t.test('corrupt blocks with the right data version are replaced', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, { f: 'good' });
  await archive(s);
  corruptBlock(s, 'f');
  await restoreIn(s, 'f', { overwrite: true });
  t.equal(String(await s.read('f')), 'good');
});

void t.test("another user's equal file does not become root's", async (t) => {
  for (const overwrite of [true, false]) {
    const s = await Scene.start(ONE + AT_ONCE);
    await put(s.mount, { 'd/tool': 'tool' });
    Object.assign(s.mount.find('d/tool'), { uid: 0 });
    Object.assign(s.mount.find('d'), { uid: 7 });
    const atMs = await archive(s);
    s.mount.unlink('d/tool');
    await put(s.mount, { 'd/tool': 'tool' });
    const theirs = Object.assign(s.mount.find('d/tool'), { uid: 7 });
    Object.assign(s.mount.find('d'), { mode: 0o41700 });
    await archive(s);
    const { status } = await restoreIn(s, 'd', { atMs, overwrite });
    t.strictSame([status, theirs.uid], [overwrite ? 0 : 1, 7]);
  }
});

void t.test('released files use dead containers, which then stay', async (t) => {
  const { s, atMs, good } = await overwritten();
  await deadSince(s);
  const seen = transfers(s);
  t.match(await restoreIn(s, 'd', { atMs, ...UNDO }),
    { status: 0, report: { counts: { files: 2, released: 2, hard_links: 1 } } });
  await archive(s);
  t.strictSame(seen, []);
  await stage(s, 'd/a');
  await runDays(s, 9);
  t.strictSame([seen.includes('put'), s.offline('d/a')], [false, ['d/a']], 'also after a read');
  t.strictSame([s.containers().length, await treeOf(s)], [1, good]);
});

void t.test('keep starts again for a restored file that goes before the next sweep', async (t) => {
  const { s, atMs } = await overwritten();
  await deadSince(s);
  await runDays(s, 2);
  await restoreIn(s, 'd/sub/b', { atMs, ...UNDO });
  const restoredMs = await archive(s);
  s.mount.unlink('d/sub/b');
  await runDays(s, 4);
  await restoreIn(s, 'd/sub/b', { atMs: restoredMs });
  t.equal(String(await s.read('d/sub/b')), 'good b');
});

for (const when of ['before', 'during'] as const) {
  void t.test(`data is written if keep nearly ends ${when} the restore`, async (t) => {
    const { s, atMs, good } = await overwritten();
    const leftMs = await deadSince(s) + 5 * DAY_MS - MINUTE_MS - s.clock.now().sec * 1000;
    const volume = s.mount.volume();
    await s.clock.advance(when === 'before' ? leftMs : leftMs - 59 * MINUTE_MS - 5000);
    volume.onStep = (op) => (op === 'set attributes' ? s.clock.sleep(6000) : undefined);
    t.match(await restoreIn(s, 'd', { atMs, volume, ...UNDO }),
      { status: 0, report: { counts: { files: 2, released: 0 } } });
    t.strictSame(await treeOf(s), good);
  });
}

void t.test('no file is replaced by one whose container has just gone', async (t) => {
  const { s, atMs } = await overwritten();
  const [before, [key = '']] = [await treeOf(s), s.containers()];
  s.near.onStep = (step) => { if (step.key === key) s.near.objects.delete(key); };
  t.match(await restoreIn(s, 'd', { atMs, ...UNDO }), { status: 1 });
  t.strictSame(await treeOf(s), before);
});

void t.test('data is written under release: never, and on a clone', async (t) => {
  const written = { status: 0, report: { counts: { files: 2, released: 0 } } };
  const never = await overwritten(ONE.replace('[near]', '[near], release: never') + ON_DEMAND);
  t.match(await restoreIn(never.s, 'd', { atMs: never.atMs, ...UNDO }), written);
  const { s, atMs } = await overwritten();
  const volume = s.cluster.clone().mount().volume();
  await s.write('later');
  await archive(s);
  t.match(await restoreIn(s, 'd', { atMs, volume, ...UNDO }), written);
});

void t.test('a restore that is killed at any call resumes without leftovers', async (t) => {
  const { s, atMs, good } = await overwritten();
  s.cluster.commitAll();
  const results = new Set<string>();
  const textOf = (tree: object): string => Object.entries(tree).sort().join('\n');
  const kills = await withKills(1, async (killAt, survive) => {
    const mount = s.cluster.clone().mount();
    await survive(restoreIn(s, 'd', { atMs, volume: mount.volume(), killAt, ...UNDO }));
    const { status } = await restoreIn(s, 'd', { atMs, volume: mount.volume(), ...UNDO });
    results.add(`${status} ${textOf(await treeOf(s, mount))}`);
  });
  t.strictSame([kills > 50, ...results], [true, `0 ${textOf(good)}`]);
});

void t.test('--overwrite keeps the newest version if only the volume still has it', async (t) => {
  const s = await Scene.start(ONE + ON_DEMAND);
  await put(s.mount, { f: 'v1' });
  await archive(s);
  const older = s.containers();
  await put(s.mount, { f: 'v2' });
  await archive(s);
  for (const key of s.containers()) if (!older.includes(key)) s.near.objects.delete(key);
  await restoreIn(s, 'f', { overwrite: true });
  t.equal(String(await s.read('f')), 'v2');
});
