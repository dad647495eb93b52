/**
 * The promises of docs/reference/archive-ownership.md about forks: an open tip never expires, a
 * recovery publishes last, and a roll-forward undoes nothing that a user has done.
 */
import t from 'tap';
import { takeOver } from '../../../host/archiver/catalogue/enter_parts.js';
import { ownerRecords } from '../../../host/archiver/catalogue/owner_record.js';
import { StateFiles } from '../../../host/archiver/catalogue/state.js';
import { FileCommands } from '../../../host/archiver/commands/file_commands.js';
import { StatusReader } from '../../../host/archiver/commands/status.js';
import { writeTenure } from '../../../host/archiver/state/tenure.js';
import { ON_STATE } from '../../../host/archiver/state/xattrs.js';
import { SPARE_DIR, STATE_FILE } from '../../../host/archiver/volume/state_paths.js';
import { problemsOf } from '../../../host/cli/archive/status.js';
import { ARC, encodeJson } from '../../../host/observe/archive/stored.js';
import { ONE, ON_DEMAND, Scene, TWO } from '../scene.js';
import { runDays } from '../scene_steps.js';
import type { SimCluster, SimMount } from '../sim_cluster.js';
import { loadDump } from '../sim_tree.js';
import {
  adoptIn, archive, command, discard, put, rebuildIn, restoreIn, takeover, textsOf, treeOf,
  withKills,
} from './site.js';

const KEEP = `${ON_DEMAND}keep: 1d\n`;
const FORWARD = { rollForward: true };
const OLD = { draft: 'draft', erased: 'erased', 'staff/list': 'list', edited: 'old', moved: 'm' };
const NEWEST = { ...OLD, staff: '', edited: 'new', thesis: 'ONLY-COPY', moved: undefined, to: 'm' };

function dumpOf({ cluster }: SimMount): SimCluster {
  cluster.commitAll();
  return cluster.clone();
}

/** The archive has changes that the dump lacks. `atMs` selects the dump's state. */
async function forked(rules = ONE):
Promise<{ s: Scene; dump: SimCluster; mount: SimMount; atMs: number }> {
  const s = await Scene.start(rules + KEEP);
  await put(s.mount, OLD);
  const atMs = await archive(s);
  const dump = dumpOf(s.mount);

  await put(s.mount, { edited: 'new', thesis: 'ONLY-COPY' });
  s.mount.rename('moved', 'to');
  await archive(s);
  return { s, dump, atMs, mount: loadDump(dump, { offline: true }).mount() };
}

const defined = (texts: object): object =>
  Object.fromEntries(Object.entries(texts).filter(([, text]) => text !== undefined));

const textsIn = async (s: Scene, mount: SimMount): Promise<object> =>
  textsOf(await treeOf(s, mount));

const isOnTarget = ({ near }: Scene, text: string): boolean =>
  [...near.objects.values()].some(({ bytes }) => bytes.includes(text));

function problemsIn(s: Scene, mount: SimMount): Promise<string[]> {
  return s.with(async (ctx) => {
    await ctx.state.settle(ctx.clock);
    return problemsOf(await new StatusReader(ctx).read({ probe: true }));
  }, mount.volume(), 'probe');
}

void t.test('an open tip outlasts keep and is reported, until it is discarded', async (t) => {
  const { s, mount } = await forked();
  await takeover(s, mount.volume());
  await runDays(s, 5, mount.volume());

  t.ok(isOnTarget(s, 'ONLY-COPY'));
  t.match(await problemsIn(s, mount), [/adopt --roll-forward.*recover --discard/]);
  t.equal((await rebuildIn(s)).status, 1);
  t.equal((await restoreIn(s, 'draft', { volume: mount.volume() })).status, 1);

  t.strictSame(await discard(s, mount, false), ['edited', 'thesis', 'to']);
  await runDays(s, 4, mount.volume());
  t.ok(isOnTarget(s, 'ONLY-COPY'), 'listing it gives nothing up');

  await discard(s, mount);
  t.equal((await rebuildIn(s)).status, 0);
  await runDays(s, 4, mount.volume());
  t.notOk(isOnTarget(s, 'ONLY-COPY'));
  t.strictSame(await problemsIn(s, mount), []);
});

void t.test('a late roll-forward adds and updates, deletes nothing, and closes it', async (t) => {
  const { s, mount } = await forked();
  await takeover(s, mount.volume());
  await runDays(s, 5, mount.volume());

  t.match(await adoptIn(s, mount, FORWARD), { status: 0, openTips: { length: 0 } });
  const expected = { ...NEWEST, moved: 'm' };
  t.strictSame(await textsIn(s, mount), expected);
  const rebuilt = await rebuildIn(s);
  t.strictSame([rebuilt.status, await textsIn(s, rebuilt.mount)], [0, expected]);

  for (const path of ['thesis', 'edited']) mount.unlink(path);
  await runDays(s, 5, mount.volume());
  t.notOk(isOnTarget(s, 'ONLY-COPY'), 'the takeover now lets deleted files expire');
});

void t.test('a file that comes back online is copied before its tip closes', async (t) => {
  const { s, mount } = await forked(ONE.replace(']}', '], release: never}'));
  await takeover(s, mount.volume());
  await runDays(s, 5, mount.volume());

  t.match(await adoptIn(s, mount, FORWARD), { status: 0, openTips: { length: 0 } });
  const rebuilt = await rebuildIn(s);
  t.strictSame([rebuilt.status, await textsIn(s, rebuilt.mount)], [0, { ...NEWEST, moved: 'm' }]);
});

void t.test('a repeated roll-forward records the tip that a killed one has closed', async (t) => {
  const failed: number[] = [];
  const kills = await withKills(41, async (killAt, survive) => {
    const { s, mount } = await forked(ONE.replace(']}', '], release: never}'));
    await takeover(s, mount.volume());
    await runDays(s, 3, mount.volume());

    await survive(adoptIn(s, mount, { ...FORWARD, killAt }));
    const again = await adoptIn(s, mount, FORWARD);
    const rebuilt = await rebuildIn(s);
    if (again.status !== 0 || rebuilt.status !== 0) failed.push(killAt);
  });
  t.strictSame([kills > 5, failed], [true, []]);
});

for (const isPublished of [false, true]) {
  void t.test(`a roll-forward keeps users' changes, published: ${isPublished}`, async (t) => {
    const { s, mount } = await forked();
    await takeover(s, mount.volume());
    await command(s, { volume: mount.volume() }, async (_, { volume }) => {
      await using staff = await volume.openPath('staff');
      await staff?.touch();
    });
    mount.find('staff').mode = 0o40700;
    mount.rename('draft', 'final');
    mount.link('staff/list', 'link');
    mount.unlink('erased');
    if (isPublished) await archive(s, mount);

    t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
    t.equal(mount.find('staff').mode, 0o40700);
    t.strictSame(await textsIn(s, mount), defined({ ...NEWEST, draft: undefined, final: 'draft',
      erased: undefined, link: 'list', moved: isPublished ? 'm' : undefined }));
  });

  void t.test(`attributes that both sides changed stay, published: ${isPublished}`, async (t) => {
    const { s, mount } = await forked();
    await takeover(s, mount.volume());
    mount.setXattr('edited', 'user.secret', 'yes');
    if (isPublished) await archive(s, mount);

    const { status, openTips, rolledForward } = await adoptIn(s, mount, FORWARD);
    t.strictSame([status, openTips.length], [1, 1]);
    t.match(rolledForward?.report.problems, [{ path: 'edited', reason: /--at @/ }]);
    t.match((await treeOf(s, mount))['edited'], /^old .* user.secret$/);
  });
}

void t.test('a directory that a user has renamed does not come back', async (t) => {
  const { s, mount } = await forked();
  mount.rename('staff', 'people');
  t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
  t.strictSame(await textsIn(s, mount), defined({ ...NEWEST, staff: undefined,
    'staff/list': undefined, people: '', 'people/list': 'list' }));
});

void t.test('a second attempt gets the newest files, also after an agent has run', async (t) => {
  const { s, dump, mount } = await forked();
  await adoptIn(s, mount);
  const rebuilt = await rebuildIn(s);
  t.strictSame([rebuilt.status, await textsIn(s, rebuilt.mount)], [0, defined(NEWEST)]);

  await archive(s, mount);
  const second = loadDump(dump, { offline: true }).mount();
  t.match(await adoptIn(s, second, FORWARD), { status: 1, openTips: { length: 1 } });
  t.match(await adoptIn(s, second, FORWARD), { status: 0, openTips: { length: 0 } });
  t.strictSame(await textsIn(s, second), { ...NEWEST, moved: 'm' });
});

/** The new owner leaves a tip open, and archives `work`. The dumps are from both timelines. */
async function continuedPastTip(): Promise<{ s: Scene; dumps: ReturnType<typeof dumpOf>[] }> {
  const { s, dump, mount } = await forked();
  await takeover(s, mount.volume());
  await archive(s, mount);
  const laterDump = dumpOf(mount);

  await put(mount, { work: 'work' });
  await archive(s, mount);
  return { s, dumps: [laterDump, dump] };
}

void t.test('a later recovery does not apply a tip that was left open', async (t) => {
  const { s, dumps } = await continuedPastTip();

  for (const each of dumps) {
    const recovered = loadDump(each, { offline: true }).mount();
    t.match(await adoptIn(s, recovered, FORWARD), { status: 1, openTips: { length: 1 } });
    t.strictSame(await textsIn(s, recovered), { ...OLD, staff: '', work: 'work' });
  }
});

void t.test('an adopt that only lists does not change which tips are applied', async (t) => {
  const { s, dumps } = await continuedPastTip();

  for (const each of dumps) {
    const recovered = loadDump(each, { offline: true }).mount();
    t.match(await adoptIn(s, recovered), { isBehind: true });
    t.match(await adoptIn(s, recovered, FORWARD), { status: 1, openTips: { length: 1 } });
    t.strictSame(await textsIn(s, recovered), { ...OLD, staff: '', work: 'work' });
  }
});

void t.test('what is newer than rebuild --at stays', async (t) => {
  const { s, atMs } = await forked();
  const { mount, status } = await rebuildIn(s, { atMs });
  t.equal(status, 0);
  await takeover(s, mount.volume());
  await runDays(s, 5, mount.volume());

  t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
  t.match(await textsIn(s, mount), { thesis: 'ONLY-COPY', edited: 'new' });
});

void t.test('no agent publishes a killed roll-forward, and takeover finishes it', async (t) => {
  let finished = 0;
  await withKills(97, async (killAt, survive) => {
    const { s, mount } = await forked();
    await survive(adoptIn(s, mount, { ...FORWARD, killAt }));
    const isBegun = mount.lookup('to') !== undefined || mount.lookup('thesis') !== undefined;
    await archive(s, mount);
    t.strictSame(await textsIn(s, (await rebuildIn(s)).mount), defined(NEWEST));

    await takeover(s, mount.volume());
    if (!isBegun) return;
    finished++;
    t.strictSame(await textsIn(s, mount), defined(NEWEST));
  });
  t.ok(finished > 1);
});

void t.test('an early agent only stages, and unverified bytes wait for consent', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, { copied: 'public' });
  await archive(s);
  await put(s.mount, { uncopied: 'scratch', rewritten: 'scratch' });
  const mount = loadDump(dumpOf(s.mount)).mount();
  for (const path of ['copied', 'uncopied']) {
    mount.find(path).blocks.set(0, { bytes: Buffer.alloc(4096, 'PRIVATE'), state: 'online' });
  }

  const keys = [...s.near.objects.keys()];
  t.match((await s.once(mount.volume())).join(), /only reads and stages.*archive adopt/);
  t.strictSame([...s.near.objects.keys()], keys);

  t.match(await adoptIn(s, mount, { keepsUnverified: true }),
    { status: 1, named: ['released copied', 'unverified rewritten', 'unverified uncopied'] });
  await put(mount, { rewritten: 'REWRITTEN' });
  await runDays(s, 2, mount.volume());
  t.strictSame([isOnTarget(s, 'PRIVATE'), isOnTarget(s, 'REWRITTEN')], [false, true]);
  t.match(await problemsIn(s, mount), [/'uncopied'.*resolve --keep disk/]);
  t.match(await adoptIn(s, mount), { status: 1, named: ['unverified uncopied'] });

  await s.with((ctx) => FileCommands.run(ctx,
    (commands) => commands.resolve(mount.find('uncopied').ino, 'disk')), mount.volume());
  await archive(s, mount);
  t.ok(isOnTarget(s, 'PRIVATE'));
  t.strictSame([(await adoptIn(s, mount)).status, await problemsIn(s, mount)], [0, []]);
});

void t.test('adopt keeps the bytes of a snapshot that the archive lacks', async (t) => {
  const s = await Scene.start(ONE + KEEP);
  await put(s.mount, { accounts: 'first' });
  await archive(s);
  await put(s.mount, { accounts: 'good' });
  const mount = dumpOf(s.mount).mount();
  await put(s.mount, { accounts: 'ruined' });
  await archive(s);

  t.strictSame((await adoptIn(s, mount)).named, ['changed accounts']);
  t.strictSame(await textsIn(s, mount), { accounts: 'good' });
});

void t.test('a dead history that returns after keep is still noticed', async (t) => {
  const s = await Scene.start(TWO + KEEP);
  await put(s.mount, { old: 'old' });
  await archive(s);
  const shared = new Set([...s.near.objects.keys(), ...s.far.objects.keys()]);
  await put(s.mount, { outage: 'outage' });
  await archive(s);
  const away = [...s.near.objects].filter(([key]) => !key.startsWith('n/owner.'));
  for (const { objects } of [s.near, s.far]) {
    for (const key of objects.keys()) if (!shared.has(key)) objects.delete(key);
  }

  const { mount } = await rebuildIn(s);
  await takeover(s, mount.volume());
  for (let day = 0; day < 12; day++) {
    await put(mount, { work: `day${day}` });
    await runDays(s, 1, mount.volume());
  }
  for (const [key, object] of away) s.near.objects.set(key, object);

  const rebuilt = await rebuildIn(s);
  t.strictSame([rebuilt.status, await textsIn(s, rebuilt.mount)],
    [1, { old: 'old', work: 'day11' }]);
  t.match((await problemsIn(s, mount)).join(), /another history.*archive adopt/);
  t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
  t.strictSame(await textsIn(s, mount), { old: 'old', work: 'day11', outage: 'outage' });
});

void t.test('a volume that loses its tenure keeps its timeline and its tip', async (t) => {
  const { s, mount } = await forked();
  await adoptIn(s, mount);
  await archive(s, mount);
  await s.with(async ({ volume }) => {
    for (const path of [STATE_FILE, SPARE_DIR]) {
      await using file = await volume.openPath(path);
      await file?.removeXattr(`${ARC}tenure`);
    }
  }, mount.volume());

  await put(mount, { work: 'work' });
  await archive(s, mount);
  await takeover(s, mount.volume());
  await runDays(s, 5, mount.volume());
  t.ok(isOnTarget(s, 'ONLY-COPY'));
  t.match(await textsIn(s, (await rebuildIn(s)).mount), { work: 'work' });
});

for (const inheritedMs of [1, 0]) {
  void t.test(`release 0.4.0 has adopted a dump, takeover: ${inheritedMs === 0}`, async (t) => {
    const { s, mount } = await forked();
    await command(s, { volume: mount.volume() }, async (recovery, { volume, state, catalogue }) => {
      await using files = await StateFiles.open(volume);
      const { partMs, coveredSeq } = await catalogue.status();
      const adopted = { part: recovery.store.parts.at(-1)?.id, coveredSeq,
        coveredMs: partMs, lastSharedSeq: coveredSeq + 2n ** 35n, isLoaded: true };
      await state.file.setXattr(ON_STATE.adopted.xattr, encodeJson(adopted));
      await writeTenure(volume, { volume: '0000000000000001', epoch: 2, inheritedMs });
      await takeOver(recovery.deps(volume), recovery.store);
      t.equal((await files.read()).head, null);
    });

    await runDays(s, 5, mount.volume());
    t.match(await problemsIn(s, mount), [/roll-forward/]);
    const [owner] = ownerRecords(await s.with(({ catalogue }) => catalogue.list()));
    t.ok((owner?.agentMin ?? 0) > 6, 'agents of that release only stage');

    t.equal((await adoptIn(s, mount, FORWARD)).status, 0);
    t.match(await textsIn(s, mount), { thesis: 'ONLY-COPY', edited: 'new' });
  });
}
