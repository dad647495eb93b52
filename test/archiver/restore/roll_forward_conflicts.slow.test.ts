/**
 * Roll-forwards in which the volume and the archive are hard to compare: across a rebuild, without
 * the catalogue of the fork, after a loss of the state, and when both have changed a file.
 */
import t from 'tap';
import { adoptArchive, restoreIdentity } from '../../../host/archiver/recovery/adopt.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import type { Inode } from '../../../host/archiver/volume/volume.js';
import { errnoError } from '../../../host/observe/errors.js';
import { ONE, ON_DEMAND, Scene, TWO } from '../scene.js';
import { runDays } from '../scene_steps.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster } from '../sim_cluster.js';
import { loadDump, simRoot } from '../sim_tree.js';
import {
  adoptIn, archive, command, put, rebuildIn, removeTree, takeover, textsOf, treeOf, withKills,
} from './site.js';

const KEEP = `${ON_DEMAND}keep: 1d\n`;
const NEVER_RELEASED = ONE.replace(']}', '], release: never}') + KEEP;
const FORWARD = { rollForward: true };
const OLD = { draft: 'DRAFT', erased: 'erased', 'staff/list': 'LIST', edited: 'old' };

function dumpOf({ cluster }: SimMount): SimCluster {
  cluster.commitAll();
  return cluster.clone();
}

async function forked(newer: Record<string, string> = { edited: 'new', thesis: 'ONLY-COPY' }) {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, OLD);
  const atMs = await archive(s);
  const dump = dumpOf(s.mount);
  await put(s.mount, newer);
  await archive(s);
  return { s, dump, atMs, mount: loadDump(dump, { offline: true }).mount() };
}

const textsIn = async (s: Scene, mount: SimMount) => textsOf(await treeOf(s, mount));
const isOnTarget = ({ near, far }: Scene, text: string): boolean =>
  [...near.objects.values(), ...far.objects.values()].some(({ bytes }) => bytes.includes(text));

async function chmod(s: Scene, mount: SimMount, path: string, mode: number): Promise<void> {
  await command(s, { volume: mount.volume() }, async (_, { volume }) => {
    await using file = await volume.openPath(path);
    await file?.touch();
  });
  mount.find(path).mode = mode;
}

void t.test('rename after rebuild --at, then roll forward', async (t) => {
  const { s, atMs } = await forked();
  const { mount } = await rebuildIn(s, { atMs });
  await takeover(s, mount.volume());
  mount.rename('draft', 'final');
  mount.rename('staff', 'people');
  await adoptIn(s, mount, FORWARD);
  await runDays(s, 6, mount.volume());
  t.ok(Object.values(await textsIn(s, mount)).includes('DRAFT'));
});

void t.test('the former owner renames, then takes the archive back', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, OLD);
  await archive(s);
  const { mount } = await rebuildIn(s);
  await takeover(s, mount.volume(), true);
  await put(mount, { thesis: 'thesis' });
  await archive(s, mount);
  s.mount.rename('staff', 'people');
  await takeover(s, s.mount.volume(), true);
  await adoptIn(s, s.mount, FORWARD);
  t.ok(Object.values(await textsIn(s, s.mount)).includes('LIST'));
});

void t.test('the newest version is on an unreachable target', async (t) => {
  const s = await Scene.start('targets: {near: {folder: /n}, far: {folder: /f}}\n'
    + `rules: [{copies: [near]}]\n${KEEP}`);
  await put(s.mount, OLD);
  await archive(s);
  const dump = dumpOf(s.mount);
  await s.setPolicy(`targets: {near: {folder: /n}, far: {folder: /f}}\nrules: [{copies: [far]}]\n${
    KEEP}`, true);
  await put(s.mount, { edited: 'ONLY-COPY' });
  await archive(s);
  const mount = loadDump(dump, { offline: true }).mount();
  s.far.failing = 'down';
  await command(s, { volume: mount.volume(), allowGaps: true },
    (recovery, ctx, volume) => adoptArchive(ctx, recovery,
      { ...FORWARD, allowGaps: true, root: simRoot(volume), onLoss: () => undefined }));
  s.far.failing = null;
  await adoptIn(s, mount, FORWARD);
  await takeover(s, mount.volume());
  await runDays(s, 6, mount.volume());
  t.ok(isOnTarget(s, 'ONLY-COPY'));
});

void t.test('a killed late roll-forward is finished by a repetition', async (t) => {
  const bad: number[] = [];
  const kills = await withKills(23, async (killAt, survive) => {
    const { s, mount } = await forked({ 'new/a': 'a', 'new/b': 'b' });
    await takeover(s, mount.volume());
    await archive(s, mount);
    await survive(adoptIn(s, mount, { ...FORWARD, killAt }));
    const again = await adoptIn(s, mount, FORWARD);
    if (again.status !== 0) bad.push(killAt);
  });
  t.strictSame([kills > 5, bad], [true, []]);
});

/** A dump whose only file lacks a copy, under a policy that restores it online. */
async function withoutCopy() {
  const s = await Scene.start(NEVER_RELEASED);
  await put(s.mount, { edited: 'ARCHIVED' });
  await archive(s);
  await put(s.mount, { edited: 'never copied' });
  return { s, mount: loadDump(dumpOf(s.mount), { offline: true }).mount() };
}

const copiesOf = ({ near }: Scene, text: string): number =>
  [...near.objects.values()].filter(({ bytes }) => bytes.includes(text)).length;

void t.test('a last archived version that comes back online gets a copy of its own', async (t) => {
  const { s, mount } = await withoutCopy();

  t.match(await adoptIn(s, mount, FORWARD), { named: ['replaced edited'] });
  t.equal(copiesOf(s, 'ARCHIVED'), 2);
});

void t.test('a repetition makes the copy that a killed adopt has not made', async (t) => {
  const bad: number[] = [];
  const kills = await withKills(23, async (killAt, survive) => {
    const { s, mount } = await withoutCopy();
    await survive(adoptIn(s, mount, { ...FORWARD, killAt }));
    const again = await adoptIn(s, mount, FORWARD);
    if (again.status === 1 || copiesOf(s, 'ARCHIVED') < 2) bad.push(killAt);
  });
  t.strictSame([kills > 5, bad], [true, []]);
});

/** A loaded dump that lacks one archived file. */
async function lackingThesis(policy: string) {
  const s = await Scene.start(policy);
  await put(s.mount, OLD);
  await archive(s);
  const mount = loadDump(dumpOf(s.mount), { offline: true }).mount();
  // Too large for a batch call, so that it is read through its inode.
  await put(s.mount, { thesis: 'ONLY-COPY'.repeat(3000) });
  await archive(s);
  return { s, mount };
}

function refuseContainers({ near }: Scene): void {
  near.onStep = ({ op, key }) => {
    if (op === 'put' && key.endsWith('.tar')) throw new TargetError('full', 'near', 'no space');
  };
}

void t.test('a tip stays open until a full target has accepted the restored files', async (t) => {
  const { s, mount } = await lackingThesis(NEVER_RELEASED);

  refuseContainers(s);
  for (const attempt of ['first', 'second']) {
    const { status, openTips } = await adoptIn(s, mount, FORWARD);
    t.strictSame([status, openTips.length], [1, 1], `${attempt} attempt`);
  }

  s.near.onStep = null;
  const { status, openTips } = await adoptIn(s, mount, FORWARD);
  t.strictSame([status, openTips.length, copiesOf(s, 'ONLY-COPY')], [0, 0, 2]);
});

void t.test('a file that is written all the time keeps no tip open', async (t) => {
  const { s, mount } = await lackingThesis(ONE + KEEP);
  await put(mount, { log: 'first line' });
  s.near.onStep = async () => { await mount.write('log', Buffer.from('another line'), 10); };

  const { status, openTips } = await adoptIn(s, mount, FORWARD);
  t.strictSame([status, openTips.length], [0, 0]);
});

void t.test("a user's edit of an archived file keeps no tip open", async (t) => {
  const { s, mount } = await lackingThesis(ONE + KEEP);
  await adoptIn(s, mount);
  await put(mount, { draft: 'edited' });
  refuseContainers(s);

  const { status, openTips } = await adoptIn(s, mount, FORWARD);
  t.strictSame([status, openTips.length], [0, 0]);
});

void t.test('a tip stays open if a restored file cannot be read', async (t) => {
  const { s, mount } = await lackingThesis(NEVER_RELEASED);
  const draft = await s.clock.until(mount.volume().openPath('draft'));
  const inode = Object.getPrototypeOf(draft) as Inode;
  const read = Reflect.get(inode, 'read');
  t.teardown(() => { inode.read = read; });
  inode.read = function (this: Inode, ...args) {
    const isThesis = mount.lookup('thesis') !== undefined && this.ino === mount.find('thesis').ino;
    return isThesis ? Promise.reject(errnoError('EIO', 'read error')) : read.apply(this, args);
  };

  const { status, openTips } = await adoptIn(s, mount, FORWARD);
  t.strictSame([status, openTips.length, copiesOf(s, 'ONLY-COPY')], [1, 1, 1]);
});

void t.test('an append before adopt hides no reused blocks', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, { log: 'x'.repeat(4096) });
  await archive(s);
  const mount = loadDump(dumpOf(s.mount)).mount();
  mount.find('log').blocks.set(0, { bytes: Buffer.alloc(4096, 'PRIVATE'), state: 'online' });
  await mount.write('log', Buffer.from('one more line'), 4096);
  t.match(await adoptIn(s, mount), { status: 1, named: ['quarantined log'] });
  await archive(s, mount);
  t.notOk(isOnTarget(s, 'PRIVATE'));
});

void t.test('the part at the fork has expired', async (t) => {
  const { s, dump } = await forked();
  const first = [...s.near.objects.keys()].find((key) => /^n\/\d/.test(key)) ?? '';
  for (let day = 0; day < 12; day++) {
    await put(s.mount, { work: `day${day}` });
    await runDays(s, 1, s.mount.volume());
  }
  t.notOk(s.near.objects.has(first));
  const mount = loadDump(dump, { offline: true }).mount();
  await chmod(s, mount, 'staff', 0o40700);
  mount.rename('draft', 'final');
  await adoptIn(s, mount, FORWARD);
  t.equal(mount.find('staff').mode.toString(8), '40700');
  t.strictSame([mount.lookup('draft'), (await textsIn(s, mount))['final']], [undefined, 'DRAFT']);
});

void t.test('loss of the state with an open tip', async (t) => {
  const { s, mount } = await forked();
  await takeover(s, mount.volume());
  await chmod(s, mount, 'staff', 0o40700);
  mount.rename('draft', 'final');
  mount.unlink('erased');
  await archive(s, mount);
  removeTree(mount, '.scoutfs-archive');
  await command(s, {}, (recovery, ctx) =>
    restoreIdentity(recovery, mount.volume(), ctx.policyText));
  await adoptIn(s, mount, FORWARD);
  t.equal(mount.find('staff').mode.toString(8), '40700');
  t.strictSame([mount.lookup('draft'), (await textsIn(s, mount))['final']], [undefined, 'DRAFT']);
});

void t.test('a part that was missing during the rebuild returns', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, OLD);
  await archive(s);
  const before = new Set(s.near.objects.keys());
  await put(s.mount, { thesis: 'ONLY-COPY' });
  await archive(s);
  const gap = [...s.near.objects].filter(([key]) => /^n\/\d/.test(key) && !before.has(key));
  await put(s.mount, { 'staff/later': 'later' });
  await archive(s);
  const known = new Set(s.near.objects.keys());
  await put(s.mount, { 'staff/last': 'last' });
  await archive(s);
  const tail = [...s.near.objects].filter(([key]) => /^n\/\d/.test(key) && !known.has(key));
  for (const [key] of [...gap, ...tail]) s.near.objects.delete(key);

  const mount = new SimCluster(s.clock, 2n).mount();
  const volume = mount.volume();
  await command(s, { allowGaps: true }, (recovery, { policyText }) =>
    rebuild(recovery, volume, policyText, simRoot(volume)));
  for (const [key, object] of [...gap, ...tail]) s.near.objects.set(key, object);
  await adoptIn(s, mount, FORWARD);
  await takeover(s, mount.volume());
  await runDays(s, 6, mount.volume());
  t.ok(isOnTarget(s, 'ONLY-COPY'));
});

void t.test('a target is replaced while a tip is open', async (t) => {
  const { s, mount } = await forked();
  await takeover(s, mount.volume());
  Object.assign(s, { mount });
  await s.setPolicy(TWO.replace('[near, far]', '[far]') + KEEP, true);
  await runDays(s, 6, mount.volume());
  const isOnFar = [...s.far.objects.values()].some(({ bytes }) => bytes.includes('ONLY-COPY'));
  t.ok(isOnFar);
});

for (const writes of [1, 3]) {
  void t.test(`both histories have rewritten a file, ${writes} writes`, async (t) => {
    const s = await Scene.start(ONE + KEEP);
    await put(s.mount, OLD);
    await archive(s);
    const dump = dumpOf(s.mount);
    for (let i = 0; i < 2; i++) await put(s.mount, { edited: 'PRODUCTION' });
    await archive(s);

    const trial = loadDump(dump, { offline: true }).mount();
    await adoptIn(s, trial);
    for (let i = 0; i < writes; i++) await put(trial, { edited: 'TRIAL' });
    await archive(s, trial);

    await takeover(s, s.mount.volume(), true);
    await adoptIn(s, s.mount, FORWARD);
    await runDays(s, 6, s.mount.volume());
    const kept = [isOnTarget(s, 'PRODUCTION'), isOnTarget(s, 'TRIAL')];
    t.strictSame(kept, [true, true]);
  });
}

void t.test('a user has replaced a file by a rename', async (t) => {
  const { s, atMs } = await forked();
  const { mount } = await rebuildIn(s, { atMs });
  await takeover(s, mount.volume());
  mount.unlink('edited');
  mount.rename('draft', 'edited');
  await adoptIn(s, mount, FORWARD);
  t.ok(Object.values(await textsIn(s, mount)).includes('DRAFT'));
});

void t.test('a user renames a file that is newer than the last part of its dump', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, OLD);
  await archive(s);
  await s.clock.advance(1000);
  await put(s.mount, { young: 'YOUNG', 'staff/dropped': 'dropped' });
  const dump = dumpOf(s.mount);
  await archive(s);

  const { mount: rebuilt } = await rebuildIn(s);
  await takeover(s, rebuilt.volume(), true);
  for (const path of ['young', 'staff/dropped']) rebuilt.unlink(path);
  await archive(s, rebuilt);

  const mount = loadDump(dump).mount();
  mount.rename('young', 'wanted');
  await adoptIn(s, mount, FORWARD);
  t.strictSame(await textsIn(s, mount), { ...OLD, staff: '', wanted: 'YOUNG' });
});

void t.test("a snapshot's own last changes are no conflict", async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, OLD);
  await archive(s);
  await chmod(s, s.mount, 'draft', 0o100640);
  const snapshot = dumpOf(s.mount);

  await s.clock.advance(1000);
  await chmod(s, s.mount, 'draft', 0o100755);
  await put(s.mount, { draft: 'FINAL' });
  await archive(s);

  const mount = snapshot.mount();
  t.match(await adoptIn(s, mount, FORWARD), { status: 0 });
  t.strictSame([(await textsIn(s, mount))['draft'], mount.find('draft').mode], ['FINAL', 0o100755]);
});

function shiftWallClock({ clock }: Scene, offsetSec: number): void {
  const now = clock.now.bind(clock);
  clock.now = () => ({ ...now(), sec: now().sec + offsetSec });
}

const CLOCK_CASES = [
  { route: 'dump', isCatalogued: true },
  { route: 'dump', isCatalogued: false },
  { route: 'snapshot', isCatalogued: true },
];

for (const { route, isCatalogued } of CLOCK_CASES) {
  const title = `the clock is set back after a ${route}; its files are catalogued: ${isCatalogued}`;
  void t.test(title, async (t) => {
    const s = await Scene.start(ONE + KEEP);
    await put(s.mount, { draft: 'DRAFT' });
    s.mount.symlink('draft', 'link');
    await archive(s);
    await put(s.mount, { saved: 'old', 'gone/file': 'gone' });
    if (isCatalogued) await archive(s);
    const dump = dumpOf(s.mount);
    await archive(s);

    shiftWallClock(s, -86_400);
    await put(s.mount, { 'saved~': 'NEW' });
    s.mount.rename('saved~', 'saved');
    removeTree(s.mount, 'gone');
    s.mount.unlink('link');
    await archive(s);

    const mount = (route === 'dump' ? loadDump(dump, { offline: true }) : dump).mount();
    await s.clock.advance(1000);
    await put(mount, { local: 'LOCAL' });
    mount.symlink('local', 'alias');

    const { status, openTips } = await adoptIn(s, mount, FORWARD);
    t.strictSame(await textsIn(s, mount),
      { draft: 'DRAFT', saved: 'NEW', local: 'LOCAL', alias: 'local' });
    t.strictSame([status, openTips], [0, []]);
  });
}
