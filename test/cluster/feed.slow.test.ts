/**
 * The change feed in the cases that the simulator's runs do not reach: a quiet volume, a full one,
 * and mounts that do not commit by themselves because they are old, stopped or unmounting.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { QUIET_AFTER_MS } from '../../host/mount/trans.js';
import { FEED_LATE_MS } from '../../host/server/feed_holders.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import type { SimVolume } from '../lib/simmount.js';
import { FEED_BOUND_MS, commitChange, isListed } from './feed.js';
import type { Open } from './mutation_kit.js';
import { nothing } from './mutation_kit.js';
import { ClusterWorld } from './world.js';

const GIB = 2 ** 30;
const KEEPALIVE_MS = 5000;

interface Rig {
  world: ClusterWorld;
  volume: SimVolume;
  /** in the order of hosts; the first `slots` are members */
  mounts: [SimMount, SimMount, SimMount];
  /** Commits a change and lets time pass. @returns whether it is listed then */
  listedAfter: (ms: number, writer?: SimMount) => Promise<boolean>;
}

async function start(slots = 1, dataBytes = 16 * GIB): Promise<Rig> {
  const world = new ClusterWorld(1);
  const volume = await simVolume(world, { slots, metaBytes: 32 * GIB, dataBytes });
  const mount = (nr: number): Promise<SimMount> => SimMount.start(world.host(nr), volume, {
    slotNr: nr <= slots ? nr - 1 : null,
    options: `tcp_keepalive_timeout_ms=${KEEPALIVE_MS}${nr === 3 ? ',ro' : ''}`,
  });
  const mounts = await world.run(Promise.all([mount(1), mount(2), mount(3)]));
  let changes = 0;
  const listedAfter = async (ms: number, writer = mounts[0]): Promise<boolean> => {
    const ino = await world.run(commitChange(writer, `change${changes++}`));
    await world.clock.advance(ms);
    return world.run(isListed(writer, ino));
  };
  return { world, volume, mounts, listedAfter };
}

void t.test('an idle volume gets no writes, and resumes commits after a change', async (t) => {
  const { world, volume, mounts, listedAfter } = await start();
  t.ok(await listedAfter(FEED_BOUND_MS), 'listed beside idle mounts');
  const commits = (): number[] => mounts.map((m) => m.client.trans.stats.commits);
  const before = commits();
  await world.clock.advance(60_500);
  t.strictSame(commits().map((n, i) => n - (before[i] ?? 0)), [6, 6, 6], 'a commit every 10 s');
  await world.clock.advance(QUIET_AFTER_MS);
  let writes = 0;
  volume.meta.begun = volume.data.begun = (io) => { if (io.kind !== 'read') writes += 1; };
  await world.clock.advance(60_000);
  t.equal(writes, 0, 'no write or flush in a minute');
  t.ok(await listedAfter(2500, mounts[1]), 'listed after one poll');
  t.ok(await listedAfter(FEED_BOUND_MS), 'and the next change within the deadline');
});

void t.test('mounts without free data blocks', async (t) => {
  const { world, mounts: [{ kernel }, other], listedAfter } = await start(1, GIB / 8);
  const { ino } = await world.run(kernel.create(ROOT_INO, 'large'));
  await t.rejects(world.run(kernel.fallocate(ino, 0, 0, GIB)), { code: 'ENOSPC' });
  t.ok(await listedAfter(FEED_BOUND_MS));
  const before = other.client.trans.stats.commits;
  await world.clock.advance(60_000);
  t.ok(other.client.trans.stats.commits - before <= 3 * 7, 'idle commits do not multiply');
});

void t.test('a mount of a release without idle commits is asked to commit', async (t) => {
  const { world, mounts: [writer, old], listedAfter } = await start();
  (old.client.trans as unknown as Open)['deadline'] = nothing;
  t.notOk(await listedAfter(FEED_LATE_MS - 1000), 'it holds the feed back');
  t.strictSame(writer.client.feed.holders.map((h) => [h.rid, h.addr]),
    [[old.rid, world.host(2).addr]], 'other mounts know which one');
  await world.clock.advance(FEED_BOUND_MS);
  t.ok(old.client.trans.stats.commits > 0, 'until the server asks');
  t.ok(old.process.alive(), 'it is not fenced');
});

void t.test('a stopped mount that holds no lock is fenced', async (t) => {
  const { world, mounts: [writer, , stopped], listedAfter } = await start();
  t.ok(await listedAfter(FEED_BOUND_MS), 'the writer has taken the locks');
  world.gateOf(stopped.process).close();
  const ino = await world.run(commitChange(writer, 'late'));
  await world.clock.advance(FEED_LATE_MS);
  t.notOk(await world.run(isListed(writer, ino)), 'its transaction is not skipped');
  await world.clock.advance(10_000 + 2 * KEEPALIVE_MS + 20_000);
  t.notOk(stopped.process.alive());
  t.ok(await world.run(isListed(writer, ino)), 'the feed continues');
});

void t.test('a member that waits to unmount', async (t) => {
  const { world, mounts: [writer, second, third], listedAfter } = await start(3);
  let left = 0;
  for (const m of [second, third]) void m.unmount().then(() => { left += 1; });
  await world.clock.advance(60_000);
  t.equal(left, 1, 'the other one is needed for the majority');
  t.ok(await listedAfter(0), 'it does not hold the feed back');
  await world.run(writer.unmount());
  await world.clock.advance(60_000);
  t.equal(left, 2, 'it leaves with the last member');
});
