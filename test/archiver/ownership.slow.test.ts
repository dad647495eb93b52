/** Two volumes and one archive: drills, clones, leases, takeovers, and agents of other releases. */
import t from 'tap';
import { runAgent } from '../../host/archiver/agent/agent.js';
import { awaitsTakeover } from '../../host/archiver/catalogue/ownership.js';
import { StateFiles } from '../../host/archiver/catalogue/state.js';
import { readPolicy } from '../../host/archiver/commands/setup.js';
import { rebuild } from '../../host/archiver/recovery/rebuild.js';
import { Recovery } from '../../host/archiver/restore/recovery.js';
import { STATE } from '../../host/archiver/state/keys.js';
import { Stop } from '../../host/archiver/stop.js';
import { Context } from '../../host/archiver/store/context.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { SPARE_DIR, STATE_FILE } from '../../host/archiver/volume/state_paths.js';
import { RELEASE } from '../../host/env/release.js';
import { ARC, encodeJson } from '../../host/observe/archive/stored.js';
import { memoryScratch } from './catalogue/oracle.js';
import { purgeIn } from './purge_scene.js';
import { adoptIn, rebuildIn, takeover, treeOf } from './restore/site.js';
import type { Scene } from './scene.js';
import { AT_ONCE, ONE } from './scene.js';
import { archived } from './scene_steps.js';
import type { SimMount } from './sim_cluster.js';
import { SimCluster } from './sim_cluster.js';
import { loadDump, simRoot } from './sim_tree.js';

const POLICY = `${ONE}${AT_ONCE}keep: 1h\n`;

async function rebuilt(s: Scene, { drill = false, text = POLICY } = {}): Promise<SimMount> {
  const mount = new SimCluster(s.clock, 2n).mount();
  const volume = mount.volume();
  await s.clock.until((async () => {
    await using recovery = await Recovery.open(
      { ...s.effects(volume), scratch: memoryScratch, err: () => undefined },
      readPolicy(Buffer.from(text), 'policy').policy, null);
    await rebuild(recovery, volume, text, simRoot(volume), { drill });
  })());
  await s.clock.advance(1000);
  return mount;
}

/** Long enough for a deleted file's container to expire. @returns what the last run left undone */
async function outlastKeep(s: Scene, mount: SimMount): Promise<string> {
  let undone: string[] = [];
  for (let i = 0; i < 3; i++) {
    undone = await s.once(mount.volume());
    await s.clock.advance(2 * HOUR_MS);
  }
  return undone.join();
}

/** Leaves a lease behind. */
async function killedAgent(s: Scene, runMs = 2000): Promise<void> {
  const agent = s.agent();
  await s.clock.advance(runMs);
  agent.kill();
}

const keysOf = (s: Scene): string[] => [...s.near.objects.keys()];
const ownerKeys = (s: Scene): string[] => keysOf(s).filter((key) => key.startsWith('n/owner.'));

void t.test('beside a live owner, a rebuilt volume only stages', async (t) => {
  const s = await archived(POLICY);
  const agent = s.agent();
  await s.clock.advance(16 * MINUTE_MS);
  t.equal(ownerKeys(s).length, 1, 'a renewal replaces the record');
  const [drill, tree] = [await rebuilt(s), await treeOf(s)];
  t.strictSame(await treeOf(s, drill), tree);
  drill.unlink('a');
  t.match((await s.once(drill.volume())).join(), /has a lease until .* only reads and stages/);
  await t.rejects(adoptIn(s, drill), /has a lease.*takeover --force/);
  await t.rejects(takeover(s, drill.volume()), /has a lease.*takeover --force/);
  await s.clock.advance(5 * MINUTE_MS);
  agent.kill();
  const before = keysOf(s);
  t.match(await outlastKeep(s, drill), /has used the archive since/, 'also after a crash there');
  t.strictSame(keysOf(s), before);
  await s.write('b');
  t.strictSame([await s.once(), s.offline('a', 'b')], [[], ['a', 'b']]);
});

void t.test('a lease ends with the last agent, runs out, or is overridden', async (t) => {
  for (const how of ['stop', 'wait', 'force']) {
    const s = await archived(POLICY);
    if (how === 'stop') {
      const stop = new Stop(s.clock);
      const agent = runAgent(s.effects(), stop);
      await s.clock.advance(2000);
      stop.stop();
      await s.clock.until(agent);
    } else {
      await killedAgent(s);
    }
    const heir = await rebuilt(s);
    if (how === 'wait') await s.clock.advance(15 * MINUTE_MS);
    if (how === 'force') await takeover(s, heir.volume(), true);
    await heir.write('b', Buffer.from('new'));
    t.strictSame([await s.once(heir.volume()), s.containers().length], [[], 2], how);
    t.match((await s.once()).join(), /owns the archive.*take the archive back/);
  }
});

void t.test('an interim owner deletes only its own, and the former one returns', async (t) => {
  const s = await archived(POLICY);
  await s.write('uncopied');
  const [before, tree, heir] = [keysOf(s), await treeOf(s), await rebuilt(s)];
  await heir.write('b', Buffer.from('new'));
  await s.once(heir.volume());
  for (const name of ['a', 'b']) heir.unlink(name);
  await s.clock.advance(8 * DAY_MS);
  t.equal(await outlastKeep(s, heir), '');
  t.strictSame([before.filter((key) => !s.near.objects.has(key)), s.containers().length], [[], 1]);
  t.match(await takeover(s), { isChanged: true, adoption: { status: 0, quarantined: 0 } });
  t.match((await s.once(heir.volume())).join(), /owns the archive/);
  t.strictSame([await outlastKeep(s, s.mount), await treeOf(s)], ['', tree]);
});

void t.test('after a takeover, inherited data expires', async (t) => {
  const s = await archived(POLICY);
  const heir = await rebuilt(s);
  heir.unlink('a');
  await takeover(s, heir.volume());
  t.strictSame([await outlastKeep(s, heir), s.containers(), ownerKeys(s).length], ['', [], 1]);
});

void t.test('a policy file or a dump with a shorter keep deletes nothing at once', async (t) => {
  for (const how of ['rebuild', 'dump']) {
    const s = await archived(POLICY);
    const dump = s.cluster.clone();
    await s.setPolicy(POLICY.replace('1h', 'forever'));
    await s.write('b');
    await s.once();
    const heir = how === 'dump' ? loadDump(dump).mount() : await rebuilt(s);
    if (how === 'dump') await adoptIn(s, heir);
    heir.unlink('a');
    await outlastKeep(s, heir);
    await takeover(s, heir.volume());
    t.strictSame([await outlastKeep(s, heir), s.containers().length], ['', 2], how);
  }
});

void t.test('rebuild --drill never writes to a target', async (t) => {
  const s = await archived(POLICY);
  const [before, drill] = [keysOf(s), await rebuilt(s, { drill: true })];
  t.strictSame(await treeOf(s, drill), await treeOf(s));
  drill.unlink('a');
  await drill.write('b', Buffer.from('new'));
  t.match(await outlastKeep(s, drill), /--drill/);
  await t.rejects(adoptIn(s, drill), /--drill/);
  await t.rejects(takeover(s, drill.volume(), true), /--drill/);
  t.strictSame(keysOf(s), before);
});

void t.test('a clone with the same fsid only stages, until a takeover', async (t) => {
  const s = await archived(POLICY);
  const [before, clone] = [keysOf(s), s.cluster.clone().mount()];
  const volume = (): ReturnType<SimMount['volume']> =>
    Object.assign(clone.volume(), { cloneId: () => Promise.resolve(5) });
  await clone.write('b', Buffer.from('new'));
  t.match((await s.once(volume())).join(), /is a clone/);
  t.strictSame(keysOf(s), before);
  await takeover(s, volume());
  t.match((await s.once()).join(), /owns the archive/);
  t.strictSame([await s.once(volume()), s.containers().length], [[], 2]);
});

for (const how of ['run --once', 'an agent']) {
  void t.test(`an unmarked clone deletes nothing that its original needs: ${how}`, async (t) => {
    const s = await archived(POLICY);
    const [tree, clone] = [await treeOf(s), s.cluster.clone().mount()];
    clone.unlink('a');
    t.strictSame(await s.once(clone.volume()), [], 'the clone writes the next part');

    if (how === 'an agent') await killedAgent(s);
    else t.match((await s.once()).join(), /another volume wrote catalogue part/);
    await outlastKeep(s, clone);
    t.equal(s.containers().length, 1);

    await takeover(s);
    t.strictSame([await s.once(), await treeOf(s)], [[], tree], 'the original gets it back');
    t.match(await outlastKeep(s, clone), /one of the two is a dump or a clone/);
    t.strictSame([await outlastKeep(s, s.mount), await treeOf(s)], ['', tree]);
  });
}

void t.test("a running original disputes in time for its clone's next sweep", async (t) => {
  const s = await archived(ONE + AT_ONCE);
  const stop = new Stop(s.clock);
  const original = runAgent(s.effects(), stop);
  await s.clock.advance(MINUTE_MS);
  const clone = s.cluster.clone().mount();
  clone.unlink('a');
  for (let i = 0; i < 3; i++) await s.once(clone.volume());
  await s.clock.advance(5 * MINUTE_MS);
  stop.stop();
  await s.clock.until(original);

  for (let i = 0; i < 3; i++) {
    await s.once(clone.volume());
    await s.clock.advance(31 * DAY_MS);
  }
  t.equal(s.containers().length, 1);
});

void t.test('a dispute stops a purge that has begun', async (t) => {
  const s = await archived(POLICY);
  const clone = s.cluster.clone().mount();
  clone.unlink('a');
  await s.once(clone.volume());
  const before = new Set(keysOf(s));
  await s.once();
  const disputes = [...s.near.objects].filter(([key]) => !before.has(key));
  for (const [key] of disputes) s.near.objects.delete(key);

  s.near.onStep = ({ op, key }) => {
    if (op !== 'list' || key !== 'c/') return;
    for (const [name, object] of disputes) s.near.objects.set(name, object);
  };
  await t.rejects(s.with((ctx) => purgeIn(ctx, 'a'), clone.volume()), /archive takeover/);
  t.equal(s.containers().length, 1);
});

void t.test('an outdated clone suspends expiry until a takeover, and nothing else', async (t) => {
  const s = await archived(POLICY);
  const clone = s.cluster.clone().mount();
  s.mount.unlink('a');
  await s.once();
  t.match((await s.once(clone.volume())).join(), /another volume wrote catalogue part/);

  await s.write('b');
  t.strictSame([await outlastKeep(s, s.mount), s.offline('b')], ['', ['b']]);
  t.strictSame([s.containers().length, (await s.status()).owner?.interim], [2, true]);
  t.equal((await rebuildIn(s)).status, 0, 'no tip is open');

  await takeover(s);
  await s.once(clone.volume());
  t.strictSame([await outlastKeep(s, s.mount), s.containers().length], ['', 1]);
  t.equal(ownerKeys(s).length, 1);
});

void t.test('a dispute that arrives while a part is being written opens no tip', async (t) => {
  const s = await archived(POLICY);
  const clone = s.cluster.clone().mount();
  await s.write('b');
  await s.once();
  const before = new Set(keysOf(s));
  await s.once(clone.volume());
  const disputes = [...s.near.objects].filter(([key]) => !before.has(key));
  t.equal(disputes.length, 1);
  for (const [key] of disputes) s.near.objects.delete(key);

  // The writer has listed the target, and is about to claim the part's number.
  const writer = s.mount.volume();
  let isListed = false;
  s.near.onStep = ({ op }) => { isListed ||= op === 'list'; };
  writer.onStep = async (op) => {
    if (!isListed || !op.startsWith('setxattr')) return;
    writer.onStep = null;
    for (const [key, object] of disputes) s.near.objects.set(key, object);
    await using other = await Context.open(s.effects(), { mode: 'command' });
    t.match(await other.catalogue.ownership(), { interim: true });
  };
  s.mount.mkdir('d');
  s.cluster.commitAll();
  t.match(await s.with((ctx) => ctx.catalogue.write(), writer), { parts: 1 });
  t.equal(writer.onStep, null, 'the dispute has arrived');

  await s.write('c');
  t.strictSame(await s.once(), []);
  t.equal((await rebuildIn(s)).status, 0, 'no tip is open');
  t.match(await takeover(s), { openTips: { length: 0 } });
});

void t.test('an outdated dump does not dispute the ownership', async (t) => {
  const s = await archived(POLICY);
  const dump = loadDump(s.cluster.clone()).mount();
  await s.write('b');
  await s.once();
  const before = keysOf(s);
  t.match((await s.once(dump.volume())).join(), /another volume wrote catalogue part/);
  t.strictSame(keysOf(s), before);
});

void t.test('an agent that is too old for the archive only stages', async (t) => {
  const s = await archived(POLICY);
  await s.near.put('n/owner.1.9.0000000000000001.99.0.forever.0.0.none.more.00', []);
  await s.write('b');
  t.match((await s.once()).join(), /needs agent version 99.*upgrade/);
  await t.rejects(takeover(s), /upgrade/);
  t.equal(s.containers().length, 1);
});

void t.test('a change of policy is refused beside an unsupported agent', async (t) => {
  const s = await archived(POLICY);
  const beat = (more: object): Promise<boolean> => s.with((ctx) =>
    ctx.state.agentsFile.setXattr('scoutfs.hide.arc.agent.old',
      encodeJson({ id: 'old', host: 'h2', pid: 7, at: ctx.now(), ...more })));
  const shorter = POLICY.replace('1h', '1m');

  for (const fields of [{}, { version: 6 }, { version: 7, release: '0.6.9' }]) {
    await beat(fields);
    await t.rejects(s.setPolicy(shorter),
      /agent on h2 \(pid 7\) is older than release 0.7.0: upgrade or stop it/);
  }
  for (const release of [undefined, '0.7.0', '0.10.0', '1.0.0']) {
    await beat({ version: 7, release });
    await t.resolves(s.setPolicy(POLICY), `release ${release}`);
  }

  await beat({ version: 6 });
  await s.clock.advance(2 * MINUTE_MS);
  await t.resolves(s.setPolicy(POLICY), 'the agent has stopped');
});

void t.test("an unsupported 'run --once' counts for a week, or until an upgrade", async (t) => {
  const s = await archived(POLICY);
  const oldOnce = (): Promise<boolean> => s.with((ctx) =>
    ctx.state.file.setXattr(STATE.once.xattr, encodeJson({ host: 'h3', at: ctx.now() })));

  await oldOnce();
  await s.clock.advance(6 * DAY_MS);
  await t.rejects(s.setPolicy(POLICY), /'run --once', on h3, is older .*archive run --once/);
  await s.clock.advance(DAY_MS);
  await t.resolves(s.setPolicy(POLICY));

  await oldOnce();
  await t.rejects(s.setPolicy(POLICY, true), /on h3/, '--confirm accepts other risks');
  await s.with((ctx) => ctx.state.agentsFile.setXattr('scoutfs.hide.arc.agent.new',
    encodeJson({ id: 'new', host: 'h3', at: ctx.now(), version: 7 })));
  await t.resolves(s.setPolicy(POLICY), 'its host has a current agent');
  await s.clock.advance(2 * MINUTE_MS);
  await t.rejects(s.setPolicy(POLICY), /on h3/);

  await s.once();
  await t.resolves(s.setPolicy(POLICY));
  t.equal((await s.with((ctx) => ctx.state.get(STATE.once)))?.release, RELEASE);
  t.match(ownerKeys(s), [/^n\/owner\.1\.\d+\.0+1\.6\./], 'the original timeline stays below 7');
});

void t.test('an owner without an agent is alive on the host that has it mounted', async (t) => {
  const s = await archived(POLICY);
  const [drill, effects, mounted] = [await rebuilt(s), s.effects.bind(s), new Set([1n, 2n])];
  s.effects = (volume) => ({ ...effects(volume),
    processes: { self: 'sim', isGone: () => false, isMounted: (fsid) => mounted.has(fsid) } });
  t.match((await s.once(drill.volume())).join(), /is mounted on this host/);
  await t.rejects(adoptIn(s, drill), /is mounted on this host/);
  mounted.delete(1n);
  t.strictSame(await s.once(drill.volume()), []);
});

void t.test('a dump that is adopted beside its silent original deletes nothing', async (t) => {
  const s = await archived(POLICY);
  const trial = loadDump(s.cluster.clone()).mount();
  await s.write('b');
  await s.once();
  const tree = await treeOf(s);
  await adoptIn(s, trial);
  trial.unlink('a');
  await outlastKeep(s, trial);
  await takeover(s);
  t.strictSame([await s.once(), await treeOf(s)], [[], tree]);
});

void t.test('a dump that knows the newest part deletes nothing before a takeover', async (t) => {
  const s = await archived(POLICY);
  const trial = loadDump(s.cluster.clone()).mount();
  trial.unlink('a');
  t.strictSame([await outlastKeep(s, trial), s.containers().length], ['', 1]);
  t.match((await s.once()).join(), /one of the two is a dump/);
  await takeover(s, trial.volume());
  t.strictSame([await outlastKeep(s, trial), s.containers()], ['', []]);
});

void t.test('such a dump only stages beside the lease of its original, until adopt', async (t) => {
  const s = await archived(POLICY);
  await killedAgent(s);
  const [before, dump] = [keysOf(s), loadDump(s.cluster.clone()).mount()];
  dump.unlink('a');
  t.match((await s.once(dump.volume())).join(), /has a lease/);
  t.strictSame(keysOf(s), before);
  await adoptIn(s, dump);
  t.strictSame([await outlastKeep(s, dump), s.containers().length], ['', 1]);
});

void t.test('a repair advances only the seq, and the volume stays the owner', async (t) => {
  const s = await archived(POLICY);
  const repaired = loadDump(s.cluster.clone()).mount();
  repaired.cluster['inodesMade'] = s.cluster['inodesMade'];
  repaired.unlink('a');
  t.strictSame([await outlastKeep(s, repaired), s.containers()], ['', []]);
});

void t.test('a repaired or loaded volume awaits a takeover, or an agent that is started by hand',
  async (t) => {
    for (const how of ['takeover', 'agent', 'lost state', 'adopted dump']) {
      const s = await archived(POLICY);
      const mount = loadDump(s.cluster.clone()).mount();
      const isAwaited = (): Promise<boolean> => s.with(async ({ volume }) => {
        await using files = await StateFiles.open(volume);
        return await awaitsTakeover(volume, files);
      }, mount.volume());
      if (how === 'adopted dump') {
        await s.write('b');
        await s.once();
        await adoptIn(s, mount);
      } else {
        mount.cluster['inodesMade'] = s.cluster['inodesMade'];
      }
      if (how === 'lost state') {
        await s.with(async ({ volume }) => {
          for (const path of [STATE_FILE, SPARE_DIR]) {
            await using file = await volume.openPath(path);
            await file?.removeXattr(`${ARC}tenure`);
          }
        }, mount.volume());
      }
      await s.with((ctx) => ctx.catalogue.ownership(), mount.volume());
      t.ok(await isAwaited(), `${how}: also after a command such as status`);
      const agent = how === 'agent' ? s.agent(mount) : null;
      await (agent === null ? takeover(s, mount.volume()) : s.clock.advance(MINUTE_MS));
      agent?.kill();
      t.notOk(await isAwaited(), how);
    }
  });
