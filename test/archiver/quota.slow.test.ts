/**
 * Quota accounting on the simulated cluster: whatever users and crashes do, the charges end up
 * equal to the inodes' owners and sizes, within the documented delay. Limits are tested on real
 * mounts.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { QuotaRule } from '../../host/api/quota.js';
import { runAgent } from '../../host/archiver/agent/agent.js';
import type { Effects } from '../../host/archiver/store/context.js';
import { MINUTE_MS } from '../../host/archiver/tuning.js';
import { CHARGE_PREFIX } from '../../host/archiver/state/charge_names.js';
import { chargeName, limitOf, ruleOf } from '../../host/archiver/state/quota_accounts.js';
import { initArchive, readPolicy } from '../../host/archiver/commands/setup.js';
import { Stop } from '../../host/archiver/stop.js';
import { ROOT_INO, SQ_OP_INODE } from '../../host/core/format.js';
import { randomFrom } from '../../host/env/random.js';
import { InodeRec } from '../../host/fs/inode_item.js';
import { WEAK_LIFETIME_MS } from '../../host/mount/wkic.js';
import { errnoError } from '../../host/observe/errors.js';
import { silentLog } from '../../host/observe/log.js';
import { seeded } from '../lib/core.js';
import { errno } from '../lib/fakefile.js';
import { ruleOf as storedRuleOf } from '../lib/quota_text.js';
import { repoDir } from '../lib/shared.js';
import { SimClock } from '../lib/simclock.js';
import { SimMount as RealMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { countCalls } from './call_counts.js';
import type { SimBatch } from './sim_batch.js';
import type { SimMount, SimNode } from './sim_cluster.js';
import { SimCluster, isFile } from './sim_cluster.js';
import type { SimVolume } from './sim_volume.js';

const SEEDS = 8;

class Scene {
  readonly clock = new SimClock();
  readonly cluster = new SimCluster(this.clock);

  constructor(readonly below: (n: number) => number) {}

  static async start(seed: number): Promise<Scene> {
    const s = new Scene(seeded(seed));
    await s.clock.until(initArchive(s.effects(s.cluster.mount().volume()),
      readPolicy(Buffer.from('quotas: on'), 'policy')));
    return s;
  }

  effects(volume: SimVolume): Effects {
    return {
      volume, clock: this.clock, log: silentLog, process: { host: 'sim', pid: 1 },
      random: randomFrom((length) => Uint8Array.from({ length }, () => this.below(256))),
      openTarget: () => { throw new Error('there is no target'); },
      tuning: { waiterIdlePollMs: 1000 },
    };
  }

  agent(mount: SimMount): SimVolume {
    const volume = mount.volume();
    runAgent(this.effects(volume), new Stop(this.clock)).catch(() => undefined);
    return volume;
  }

  pass(ms: number): Promise<void> {
    return this.clock.advance(ms);
  }

  /** The inodes whose charges are not what their owner and blocks require. */
  wrong(): string[] {
    return [...this.cluster.nodes.values()].filter((node) => {
      const bytes = isFile(node) ? node.blocks.size * 4096 : 0;
      const wanted = ([['user', node.uid], ['group', node.gid]] as const)
        .flatMap(([kind, id]) => (id === 0 ? [] : `${chargeName({ kind, id: BigInt(id) })}=${bytes}`));
      return chargesOf(node).join() !== wanted.join();
    }).map((node) => `${node.ino} of ${node.uid}:${node.gid} has ${chargesOf(node).join()}`);
  }
}

function chargesOf(node: SimNode): string[] {
  return [...node.xattrs].filter(([name]) => name.startsWith(CHARGE_PREFIX))
    .map(([name, value]) => `${name}=${value.toString()}`).sort();
}

async function userStep(s: Scene, mount: SimMount): Promise<void> {
  const nr = s.below(12);
  const name = `n${nr}`;
  const node = mount.lookup(name);
  if (node === undefined && nr % 3 === 0) mount.symlink('target', name);
  else if (node === undefined || (isFile(node) && s.below(3) === 0)) {
    await mount.write(name, Buffer.alloc(s.below(30_000), 1));
  } else if (s.below(6) === 0) mount.unlink(name);
  else Object.assign(mount.dirty(node.ino), { uid: s.below(4), gid: s.below(3) });
}

t.test('two agents, with kills, crashes, errors and races at any step', async (t) => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const s = await Scene.start(seed);
    const users = s.cluster.mount();
    let isCalm = false;
    const start = (mount: SimMount): void => {
      const volume = s.agent(mount);
      if (s.below(4) === 0) volume.batch = null;
      else (volume.batch as SimBatch).refuses = () => s.below(10) === 0;
      volume.onStep = async (op) => {
        const isCharging = op === 'describe' || op.includes('hide.totl.quota') ||
          (op.includes('xattr') && volume.openInodes.size > 2);
        if (isCalm || !isCharging) return;
        const fault = s.below(40);
        if (fault < 8) await userStep(s, users);
        else if (fault === 8) await s.clock.sleep(s.below(20_000));
        else if (fault === 9) throw errnoError('EIO');
        else if (fault < 12 && !volume.isKilled) {
          volume.kill();
          if (fault === 11) mount.crash();
          s.clock.after(s.below(5000), () => { start(mount.isUp ? mount : s.cluster.mount()); });
        }
      };
    };
    start(s.cluster.mount());
    start(s.cluster.mount());
    for (let i = 0; i < 150; i++) {
      await userStep(s, users);
      await s.pass(1 + s.below(2000));
    }
    isCalm = true;
    await s.pass(2 * MINUTE_MS);
    t.strictSame(s.wrong(), [], `seed ${seed}`);
    t.ok([...s.cluster.nodes.values()].some((node) => chargesOf(node).length > 0));
  }
});

t.test('a file that is synced all the time is charged', async (t) => {
  const s = await Scene.start(1);
  const [writer, other] = [s.cluster.mount(), s.cluster.mount()];
  s.agent(s.cluster.mount());
  await writer.write('hot', Buffer.alloc(5000));
  const { ino } = writer.find('hot');
  // A mount that never commits keeps every later change beyond the stable seq.
  other.seq = s.cluster.nextSeq();
  writer.commit();
  writer.dirty(ino).uid = 5;
  writer.commit();
  await s.pass(5000);
  t.strictSame(s.wrong(), []);
});

t.test('an unlinked file is charged by the agent of the mount that holds it open', async (t) => {
  const s = await Scene.start(1);
  const mounts = [s.cluster.mount(), s.cluster.mount()];
  const holders = new Map<bigint, SimMount>();
  for (const mount of mounts) {
    const volume = s.agent(mount);
    (volume.batch as SimBatch).refuses = (ino) => holders.has(ino);
    const open = volume.open.bind(volume);
    volume.open = (ino) =>
      (holders.get(ino) ?? mount) === mount ? open(ino) : Promise.resolve(null);
    volume.unlinkedInodes = () =>
      Promise.resolve([...holders].flatMap(([ino, holder]) => holder === mount ? [ino] : []));
  }
  // The agents divide the shares.
  await s.pass(25_000);
  for (const [nr, mount] of [...mounts, ...mounts, ...mounts].entries()) {
    holders.set(Object.assign(mount.create(`f${nr}`), { uid: 5 }).ino, mount);
  }
  for (const size of [5000, 20_000]) {
    for (const [nr, mount] of [...holders.values()].entries()) {
      await mount.write(`f${nr}`, Buffer.alloc(size));
    }
    await s.pass(10_000);
    t.strictSame(s.wrong(), [], `${size} bytes`);
  }
});

t.test('an inode that fails is retried, also by the next agent', async (t) => {
  for (const isKilled of [false, true]) {
    const s = await Scene.start(1);
    const mount = s.cluster.mount();
    await mount.write('file', Buffer.alloc(5000));
    const { ino } = Object.assign(mount.dirty(mount.find('file').ino), { uid: 5 });
    const volume = s.agent(mount);
    (volume.batch as SimBatch).refuses = (refused) => refused === ino;
    volume.onStep = (op) => {
      if (op === 'list hidden' && [...volume.openInodes].some((open) => open.ino === ino)) {
        throw errnoError('EIO');
      }
    };
    await s.pass(20_000);
    t.equal(s.wrong().length, 1);
    volume.onStep = null;
    if (isKilled) {
      volume.kill();
      s.agent(mount);
    }
    await s.pass(10_000);
    t.strictSame(s.wrong(), [], isKilled ? 'the saved cursor has not passed it' : 'same agent');
  }
});

/** Creates files of user 5 and group 6. */
async function createFiles(mount: SimMount, count: number): Promise<SimNode[]> {
  const nodes: SimNode[] = [];
  for (let nr = 0; nr < count; nr++) {
    await mount.write(`f${nr}`, Buffer.alloc(5000, 1));
    nodes.push(Object.assign(mount.dirty(mount.find(`f${nr}`).ino), { uid: 5, gid: 6 }));
  }
  return nodes;
}

t.test('batch calls charge an inode with one change, and open none', async (t) => {
  const s = await Scene.start(1);
  const mount = s.cluster.mount();
  const files = await createFiles(mount, 300);
  mount.symlink('target', 'link');
  const link = Object.assign(mount.dirty(mount.find('link').ino), { uid: 5, gid: 6 });
  const volume = s.agent(mount);
  const calls = countCalls(volume, [...files, link]);
  await s.pass(MINUTE_MS);
  t.strictSame(s.wrong(), []);
  t.has(calls, { opens: 0, recorded: 301 }, 'the symlink gets its log in the same change');
  t.ok(calls.described <= 2 * 302 && calls.batches <= 20, JSON.stringify(calls));
  for (const { ino } of [...files, link]) mount.dirty(ino).uid = 7;
  await s.pass(MINUTE_MS);
  t.strictSame(s.wrong(), []);
  t.has(calls, { opens: 0, recorded: 602 }, 'a chown adds and removes in one change');
  for (const { ino } of [...files, link]) mount.dirty(ino);
  await s.pass(MINUTE_MS);
  t.has(calls, { opens: 0, recorded: 602 }, 'a correct charge is not written again');
});

t.test('space from fallocate is charged alike with and without batch calls', async (t) => {
  for (const hasBatch of [true, false]) {
    const s = await Scene.start(1);
    const mount = s.cluster.mount();
    const files = await createFiles(mount, 3);
    mount.growByFallocate('f0', 4 * 4096);
    mount.growByFallocate('f1', 4 * 4096);
    mount.growByFallocate('f2', 5 * 4096);
    // As with FALLOC_FL_KEEP_SIZE.
    for (const node of files.slice(1)) node.size = 5000;
    const volume = s.agent(mount);
    if (!hasBatch) volume.batch = null;
    await s.pass(20_000);
    t.strictSame(files.map((node) => chargesOf(node)[0]?.split('=')[1]),
      ['16384', '8192', '20480']);
  }
});

t.test('a blocked batch call delays no charge, and cannot store an outdated one', async (t) => {
  const s = await Scene.start(1);
  const mount = s.cluster.mount();
  const files = await createFiles(mount, 3);
  const batch = s.agent(mount).batch as SimBatch;
  const record = batch.record.bind(batch);
  const results: boolean[] = [];
  batch.record = async (changes) => {
    await s.clock.sleep(MINUTE_MS);
    const done = await record(changes);
    results.push(...done);
    return done;
  };
  await s.pass(20_000);
  t.strictSame(s.wrong(), []);
  for (const { ino } of files) mount.dirty(ino).uid = 7;
  await s.pass(20_000);
  t.strictSame(s.wrong(), []);
  await s.pass(5 * MINUTE_MS);
  t.strictSame([s.wrong(), results], [[], [false, false, false]]);
});

/** Simulated time until `holds`. */
async function timeUntil(clock: SimClock, holds: () => boolean | Promise<boolean>):
Promise<number> {
  const startMs = clock.monotonicMs();
  while (!await holds() && clock.monotonicMs() - startMs < MINUTE_MS) await clock.advance(100);
  return clock.monotonicMs() - startMs;
}

/** The longest times of a complete mount to commit a change, and to act on a committed total. */
async function mountDelays(): Promise<{ commitMs: number; rereadMs: number }> {
  const world = new SimWorld(1);
  const { client, kernel } = await world.run(
    RealMount.start(world.host(1), await simVolume(world), { background: false }));
  const { quotas } = client.fs;
  await world.run(kernel.run((op) => {
    quotas.change(op, storedRuleOf('100 7435631,L,- 0,U,- 0,L,- I 1 C'), true);
  }));
  const isDenied = async (uid: number): Promise<boolean> =>
    await errno(world.run(kernel.run((op) => {
      quotas.check(op, SQ_OP_INODE, Object.assign(new InodeRec(), { uid }));
    }))) === 'EDQUOT';
  const charge = (uid: bigint): Promise<void> => world.run(
    kernel.setxattr(ROOT_INO, chargeName({ kind: 'user', id: uid }), Buffer.from('0')));
  await world.run(client.trans.sync());
  await charge(5n);
  const commitMs = await timeUntil(world.clock, () => {
    client.weak.drop();
    quotas.dropResults();
    return isDenied(5);
  });
  // The totals are read just before the commit, and the verdict just before they expire.
  await charge(6n);
  client.weak.drop();
  await isDenied(7);
  await world.run(client.trans.sync());
  await world.clock.advance(WEAK_LIFETIME_MS - 100);
  const rereadMs = WEAK_LIFETIME_MS - 100 + await timeUntil(world.clock, () => isDenied(6));
  return { commitMs, rereadMs };
}

/** The longest times from a user's commit to the agent's charge, and to its raised rule. */
async function agentDelays(): Promise<{ chargeMs: number; raiseMs: number }> {
  const s = await Scene.start(1);
  const [users, idle] = [s.cluster.mount(), s.cluster.mount()];
  const limit = (kind: 'user' | 'group', id: number, max: bigint): QuotaRule =>
    ruleOf({ kind, id: BigInt(id), resource: 'files', max, isExceeded: false });
  const rules = [limit('group', 1, 1000n)];
  Object.assign(s.agent(s.cluster.mount()), {
    quotaRules: () => Promise.resolve([...rules]),
    addQuotaRule: (rule: QuotaRule) => Promise.resolve(void rules.push(rule)),
  });
  // It holds the stable seq back.
  idle.seq = s.cluster.nextSeq();
  const worst = { chargeMs: 0, raiseMs: 0 };
  for (let uid = 1; uid <= 8; uid++) {
    rules.push(limit('user', uid, 1n));
    await s.pass(s.below(10_000));
    const { ino } = Object.assign(users.create(`f${uid}`), { uid });
    users.commit();
    const chargeMs = await timeUntil(s.clock, () =>
      chargesOf(s.cluster.committedNodes().get(ino) as SimNode).length > 0);
    const raiseMs = chargeMs + await timeUntil(s.clock, () =>
      rules.map(limitOf).some((l) => l?.isExceeded === true && l.id === BigInt(uid)));
    worst.chargeMs = Math.max(worst.chargeMs, chargeMs);
    worst.raiseMs = Math.max(worst.raiseMs, raiseMs);
  }
  return worst;
}

t.test('a limit is enforced within the delay that the manual promises', async (t) => {
  const manual = fs.readFileSync(join(repoDir, 'docs', 'quotas.md'), 'utf8');
  const promisedMs = Number(/A limit is enforced within (\d+) s/.exec(manual)?.[1]) * 1000;
  const ms = { ...await mountDelays(), ...await agentDelays() };
  t.comment(JSON.stringify(ms));
  t.ok(ms.commitMs + ms.chargeMs + ms.rereadMs <= promisedMs, 'with limits of one kind');
  // A new rule discards the cached verdicts, but not the cached totals.
  t.ok(ms.commitMs + ms.raiseMs + WEAK_LIFETIME_MS <= promisedMs, 'with limits of several kinds');
});
