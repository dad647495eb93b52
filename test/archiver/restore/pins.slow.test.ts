/**
 * Pins, stage requests and `release: never` after a recovery (docs/reference/archive-behaviour.md),
 * and the hidden xattrs of symlinks.
 */
import t from 'tap';
import { allPinUsage } from '../../../host/archiver/commands/pins.js';
import { UserFiles } from '../../../host/archiver/commands/user_files.js';
import { catalogueNow } from '../../../host/archiver/copy/catalogue_now.js';
import { rebuild } from '../../../host/archiver/recovery/rebuild.js';
import type { ListedLoss } from '../../../host/archiver/restore/listed.js';
import { restore } from '../../../host/archiver/restore/restore.js';
import { STATE } from '../../../host/archiver/state/keys.js';
import { placementIdOf } from '../../../host/archiver/state/rescan.js';
import { TargetError } from '../../../host/archiver/targets/target.js';
import { HOUR_MS, MINUTE_MS } from '../../../host/archiver/tuning.js';
import type { Peer } from '../../../host/env/os/agent_socket.js';
import { FLAGS, ONE, ON_DEMAND, Scene, TWO, bytesOf } from '../scene.js';
import type { SimMount } from '../sim_cluster.js';
import { SimCluster, countBlocks } from '../sim_cluster.js';
import { loadDump, simFileSystem, simRoot } from '../sim_tree.js';
import { ALICE, ROOT } from '../users/in_process.js';
import {
  adoptIn, archive, command, put, rebuildIn, restoreIn, takeover, transfers, withKills,
} from './site.js';

const PIN = 'scoutfs.hide.srch.arc.pin.';
const TAG = 'scoutfs.hide.srch.tag';
const POLICY = `${ONE}${ON_DEMAND}users: {pin_files: 4}\n`;
const NEVER = POLICY.replace('[{', '[{match: "index*", copies: [near], release: never}, {');

function ask<T>(s: Scene, mount: SimMount, peer: Peer, paths: string[],
  request: (files: UserFiles) => Promise<T>): Promise<T> {
  const inos = paths.map((path) => mount.find(path).ino);
  return s.with((ctx) => request(new UserFiles(ctx, peer, ctx.stop, inos)), mount.volume());
}

const pin = (s: Scene, peer: Peer, paths: string[], forMs: number | null = null, mount = s.mount) =>
  ask(s, mount, peer, paths, (files) => files.pin({ forMs }));

async function create(mount: SimMount, ...paths: string[]): Promise<void> {
  for (const path of paths) {
    await put(mount, { [path]: path });
    for (const own of [path, ...path.includes('/') ? [path.replace(/\/.*/, '')] : []]) {
      mount.dirty(mount.find(own).ino).uid = ALICE.uid;
    }
  }
}

/** `PATH UID UNTIL` of each pin. */
const pinsIn = ({ cluster }: SimMount): string[] => [...cluster.nodes.values()]
  .flatMap(({ ino, xattrs }) => [...xattrs].filter(([name]) => name.startsWith(PIN))
    .map(([name, value]) => `${cluster.pathsOf(ino).join()} ${name.slice(PIN.length)} ${
      (JSON.parse(value.toString()) as { until: number | null }).until}`)).sort();

const online = (mount: SimMount, paths: string[]): string[] =>
  paths.filter((path) => countBlocks(mount.find(path), 'offline') === 0);

function dumpOf({ cluster }: Scene): SimCluster {
  cluster.commitAll();
  return cluster.clone();
}

async function loaded(s: Scene, dump: SimCluster): Promise<SimMount> {
  const mount = loadDump(dump, { offline: true }).mount();
  const { status } = await adoptIn(s, mount, { rollForward: true, isJustLoaded: true });
  if (status !== 0) throw new Error('the roll-forward has failed');
  return mount;
}

/** After the dump, pins are set, renewed and removed, and a pinned file is rewritten. */
async function pinnedSite(): Promise<{ s: Scene; dump: SimCluster }> {
  const s = await Scene.start(NEVER);
  // The removed entries leave the directory's position beyond that of a rebuilt one.
  const removed = ['dir/1', 'dir/2', 'dir/3'];
  await create(s.mount, ...removed, 'dir/kept', 'dir/exempt', 'renewed', 'unpinned', 'rewritten',
    'late', 'plain', 'index');
  for (const path of removed) s.mount.unlink(path);
  await pin(s, ROOT, ['renewed', 'unpinned', 'rewritten'], HOUR_MS);
  await archive(s);
  const dump = dumpOf(s);

  await pin(s, ROOT, ['renewed'], 9 * HOUR_MS);
  await ask(s, s.mount, ROOT, ['unpinned'], (files) => files.unpin());
  await pin(s, ALICE, ['dir', 'dir/kept', 'late'], 5 * HOUR_MS);
  await put(s.mount, { rewritten: 'other contents' });
  await archive(s);
  return { s, dump };
}

const ROUTES: Record<string, (s: Scene, dump: SimCluster) => Promise<SimMount>> = {
  'roll-forward': loaded,
  'rebuild': async (s) => (await rebuildIn(s)).mount,
};

for (const [name, recover] of Object.entries(ROUTES)) {
  void t.test(`pins and release: never after a ${name}`, async (t) => {
    const { s, dump } = await pinnedSite();
    const mount = await recover(s, dump);
    t.strictSame(pinsIn(mount), pinsIn(s.mount));
    t.equal(pinsIn(mount).length, 5);

    await takeover(s, mount.volume(), true);
    t.match(await pin(s, ALICE, ['plain', 'unpinned'], null, mount), { refusal: /have pinned 3/ },
      'the limit applies before the first review');

    await create(mount, 'dir/new');
    t.strictSame(await s.once(mount.volume()), []);
    const kept = ['dir/kept', 'renewed', 'rewritten', 'late', 'index'];
    t.strictSame(online(mount, [...kept, 'dir/exempt', 'unpinned', 'plain']), kept);
    t.strictSame(pinsIn(mount).filter((each) => !pinsIn(s.mount).includes(each))
      .map((each) => each.split(' ')[0]), ['dir/new'], 'only a new entry inherits');
    t.match(await s.with(allPinUsage, mount.volume()),
      [{ uid: 0, files: 2 }, { uid: ALICE.uid, files: 4 }]);
  });
}

void t.test('a rebuild that is killed and continued has all pins, and their users', async (t) => {
  const { s } = await pinnedSite();
  const kills = await withKills(17, async (killAt, survive) => {
    const mount = new SimCluster(s.clock, 2n).mount();
    const run = (at: number): Promise<unknown> => {
      const volume = mount.volume();
      let calls = 0;
      const killed = new Promise((_, reject) => {
        volume.onStep = () => {
          if (++calls !== at) return;
          volume.kill();
          reject(new Error('killed'));
        };
      });
      return command(s, {}, (recovery) =>
        Promise.race([rebuild(recovery, volume, NEVER, simRoot(volume)), killed]));
    };
    await survive(run(killAt));
    // The kill can follow the last change.
    await run(0).catch((e: unknown) => t.match(e, { errno: 'EEXIST' }));
    t.strictSame(pinsIn(mount), pinsIn(s.mount));
    t.match(await s.with(allPinUsage, mount.volume()), [{ files: 2 }, { files: 3 }]);
  });
  t.ok(kills > 3);
});

void t.test('restore sets no pin, except for the losses of a repair', async (t) => {
  const { s } = await pinnedSite();
  const { mount } = s;
  const before = pinsIn(mount);
  const lossOf = (kind: ListedLoss['kind'], path: string): ListedLoss => ({ kind, newPath: null,
    ino: Number(mount.find(path).ino), paths: [Buffer.from(`/${path}`)], inodeRanges: [] });
  const losses = [lossOf('removed', 'late'), lossOf('xattrs', 'dir')];

  for (const path of ['late', 'renewed']) mount.unlink(path);
  mount.dirty(mount.find('dir').ino).xattrs.clear();
  await restoreIn(s, 'renewed');
  await command(s, {}, (recovery, _, volume) => restore(recovery, {
    sources: [], isList: true, losses, to: undefined, overwrite: false,
    mount: { volume, path: '/', written: null }, fileSystem: simFileSystem(volume),
  }));
  t.strictSame(pinsIn(mount), before.filter((each) => !each.startsWith('renewed')));
});

void t.test('adopt finds the users of pins again', async (t) => {
  const { s } = await pinnedSite();
  s.mount.setXattr('.scoutfs-archive/state', `scoutfs.hide.arc.usage.${ALICE.uid}`, null);
  await adoptIn(s, s.mount);
  t.match(await s.with(allPinUsage), [{ uid: 0 }, { uid: ALICE.uid, files: 3 }]);
});

void t.test("a pending stage request stays its user's", async (t) => {
  const s = await Scene.start(POLICY);
  await create(s.mount, 'wanted');
  await archive(s);
  s.mount.volume().releaseRange(s.mount.find('wanted'), 0, 4096);
  await ask(s, s.mount, ALICE, ['wanted'], (files) => files.requestStage());
  s.cluster.commitAll();
  await s.with(catalogueNow);

  const { mount } = await rebuildIn(s);
  t.equal(mount.find('wanted').xattrs.get(FLAGS)?.toString(), '1');
  t.ok(mount.find('wanted').xattrs.has(`scoutfs.hide.srch.arc.request.${ALICE.uid}`));
});

void t.test('a smaller data device is not filled, and nothing is read twice', async (t) => {
  const names = (prefix: string): string[] =>
    Array.from({ length: 10 }, (_, nr) => `${prefix}${nr}`);
  for (const [pinned, expected] of [[4, [4, 3]], [10, [7, 0]]] as const) {
    const s = await Scene.start(`${NEVER}release: {high: 90%}\n`);
    const [models, indexes] = [names('model').slice(0, pinned), names('index')];
    for (const name of [...models, ...indexes]) await s.mount.write(name, bytesOf(name, 40_960));
    await pin(s, ROOT, models);
    await archive(s);

    const { mount } = await rebuildIn(s);
    mount.cluster.capacityBytes = 8 * 40_960;
    await takeover(s, mount.volume(), true);
    t.strictSame(await s.once(mount.volume()), []);
    t.strictSame([online(mount, models).length, online(mount, indexes).length], expected);

    await archive(s, mount);
    const seen = transfers(s);
    t.strictSame(await s.once(mount.volume()), []);
    t.strictSame(seen, []);
  }
});

void t.test('a pending takeover defers the stages that nobody has requested', async (t) => {
  const { s } = await pinnedSite();
  const { mount } = await rebuildIn(s);
  s.near.onStep = ({ op }) => {
    if (op === 'put') throw new TargetError('refused', 'near', 'read-only');
  };
  await t.rejects(takeover(s, mount.volume(), true), /no target has recorded/);
  await ask(s, mount, ALICE, ['plain'], (files) => files.requestStage());

  const paths = ['plain', 'renewed', 'late', 'index'];
  const volume = s.agent(mount);
  await s.clock.advance(3 * MINUTE_MS);
  t.strictSame(online(mount, paths), ['plain']);

  s.near.onStep = null;
  await s.clock.advance(5 * MINUTE_MS);
  volume.kill();
  t.strictSame(online(mount, paths), paths);
});

void t.test('a former owner stages no pin until it takes the archive back', async (t) => {
  const { s } = await pinnedSite();
  const paths = ['late', 'index'];
  await takeover(s, (await rebuildIn(s)).mount.volume(), true);
  for (const path of paths) s.mount.volume().releaseRange(s.mount.find(path), 0, 4096);
  await archive(s);
  t.strictSame(online(s.mount, paths), []);

  await takeover(s, s.mount.volume(), true);
  await archive(s);
  t.strictSame(online(s.mount, paths), paths);
});

void t.test('pins are staged while a second target is down or hangs', async (t) => {
  for (const hangs of [false, true]) {
    const s = await Scene.start(TWO.replace('[{', '[{match: index, copies: [near], release: never}, {')
      + ON_DEMAND);
    const paths = ['model', 'index'];
    await create(s.mount, ...paths);
    await pin(s, ROOT, ['model']);
    await archive(s);
    for (const path of paths) s.mount.volume().releaseRange(s.mount.find(path), 0, 4096);

    if (hangs) s.far.onStep = () => new Promise(() => undefined);
    else s.far.failing = 'down';
    const volume = s.agent();
    await s.clock.advance(2 * MINUTE_MS);
    volume.kill();
    t.strictSame(online(s.mount, paths), paths);
  }
});

/** The files are released, and then come under `release: never` unless they are named `other`. */
async function releasedSite(...names: string[]): Promise<Scene> {
  const s = await Scene.start(`${POLICY}release: {idle: 0s}\n`);
  await s.write(...names);
  await archive(s);
  if (s.offline(...names).length < names.length) throw new Error('a file is not released');

  await s.setPolicy(NEVER);
  return s;
}

/** Runs an agent that requests the files, and is killed before it has read one. */
async function interrupt(s: Scene): Promise<void> {
  s.near.failing = 'down';
  const volume = s.agent();
  await s.clock.advance(MINUTE_MS);
  volume.kill();
  s.near.failing = null;
  s.cluster.commitAll();
}

for (const hasBatchCalls of [true, false]) {
  void t.test(`a new rule with release: never stages, batch calls: ${hasBatchCalls}`, async (t) => {
    const s = await releasedSite('index', 'other');
    const metadata = (): unknown =>
      [s.mount.find('index').ctimeNs, new Map(s.mount.find('index').xattrs)];
    const before = metadata();

    const volume = s.mount.volume();
    if (!hasBatchCalls) volume.batch = null;
    t.strictSame(await s.once(volume), []);
    t.strictSame(s.offline('index', 'other'), ['other']);
    t.strictSame(metadata(), before, 'staging keeps the ctime');
  });
}

void t.test('the requests of release: never survive a kill, and end with the rule', async (t) => {
  for (const keepsRule of [true, false]) {
    const s = await releasedSite('index');
    await interrupt(s);
    t.match(await s.status(), { queued: 1 });

    if (!keepsRule) await s.setPolicy(POLICY);
    await archive(s);
    t.strictSame(s.offline('index'), keepsRule ? [] : ['index']);
    t.match(await s.status(), { queued: 0 });
  }
});

void t.test('the requests of release: never leave the spare space, however long they wait', async (t) => {
  const names = Array.from({ length: 10 }, (_, nr) => `index${nr}`);
  const s = await releasedSite(...names);
  await s.setPolicy(`${NEVER}release: {high: 80%, low: 70%, stay: 1m}\n`);
  await interrupt(s);

  // As if another agent had counted on the same free space.
  s.cluster.capacityBytes = 10 * 8192;
  const volume = s.agent();
  await s.clock.advance(15 * MINUTE_MS);
  volume.kill();
  t.equal(online(s.mount, names).length, 8);
});

void t.test('a failed request of release: never is reported, and not repeated', async (t) => {
  const s = await releasedSite('index');
  s.corrupt(s.near, 'index');
  const volume = s.agent();
  await s.clock.advance(2 * MINUTE_MS);

  const { metaSeq } = s.mount.find('index');
  await s.clock.advance(2 * MINUTE_MS);
  volume.kill();
  t.equal(s.mount.find('index').metaSeq, metaSeq);
  t.match(await s.status(), { queued: 0, failed: { files: 1 } });
});

void t.test('an upgrade downloads no file of release: never', async (t) => {
  const s = await releasedSite('index');
  // An earlier release has applied the rule.
  await s.with((ctx) => ctx.state.set(STATE.rescan, { policy: ctx.policyId, started: ctx.now(),
    placement: placementIdOf(ctx.policy), endSeq: 0n, periodic: false }));
  await s.clock.advance(8 * 24 * HOUR_MS);
  await archive(s);
  await archive(s);
  t.strictSame(s.offline('index'), ['index']);

  await adoptIn(s, s.mount);
  await archive(s);
  t.strictSame(s.offline('index'), []);
});

void t.test('a file that the roll-forward writes has no reused blocks', async (t) => {
  const s = await Scene.start(NEVER);
  // A repair advances only the seq, so that a load leaves it far ahead of the inode numbers.
  Object.assign(s.cluster, { lastSeq: s.cluster.nowNs() / 1000n });
  await s.write('old');
  await archive(s);
  const dump = dumpOf(s);
  await s.write('index');
  await archive(s);

  const mount = loadDump(dump).mount();
  t.match(await adoptIn(s, mount, { rollForward: true }), { status: 0, named: ['created index'] });
});

void t.test('neither staging nor expiry conflicts with a later roll-forward', async (t) => {
  const { s, dump } = await pinnedSite();
  const mount = loadDump(dump, { offline: true }).mount();
  await takeover(s, mount.volume());
  await archive(s, mount);
  await s.clock.advance(2 * HOUR_MS);
  await archive(s, mount);
  t.strictSame([pinsIn(mount), online(mount, ['rewritten'])], [[], ['rewritten']]);

  t.match(await adoptIn(s, mount, { rollForward: true }), { status: 0, openTips: { length: 0 } });
  t.equal(mount.find('rewritten').size, 'other contents'.length);
});

void t.test('hidden xattrs of symlinks', async (t) => {
  const links = ['kept', 'tagged', 'untagged'];
  const tagged = (mount: SimMount): string[] =>
    links.filter((name) => mount.find(name).xattrs.has(TAG));

  for (const hasBatchCalls of [true, false]) {
    const s = await Scene.start(POLICY);
    for (const name of links) s.mount.symlink('target', name);
    for (const name of ['kept', 'untagged']) s.mount.setXattr(name, TAG, '1');
    await archive(s);
    const dump = dumpOf(s);

    s.mount.setXattr('kept', 'trusted.note', '1');
    s.mount.setXattr('tagged', TAG, '1');
    s.mount.setXattr('untagged', TAG, null);
    const volume = s.mount.volume();
    // Its lines are those of an earlier release.
    if (!hasBatchCalls) volume.batch = null;
    await s.once(volume);

    if (hasBatchCalls) t.strictSame(tagged((await rebuildIn(s)).mount), ['kept', 'tagged']);
    const mount = await loaded(s, dump);
    t.strictSame(tagged(mount), hasBatchCalls ? ['kept', 'tagged'] : ['kept', 'untagged']);
    t.ok(mount.find('kept').xattrs.has('trusted.note'));
  }
});
