/**
 * No recovery issues an inode number again, because an NFS file handle is only that number
 * (docs/sharing.md). The site matrix covers the routes; these are the archives and clocks.
 */
import t from 'tap';
import { readCounters } from '../../host/archiver/state/counters.js';
import { rebuild } from '../../host/archiver/recovery/rebuild.js';
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../host/archiver/tuning.js';
import { beginRecovery, continueRecovery } from './forks/recover.js';
import { startWorld } from './forks/starts.js';
import { adoptIn, archive, command, put, takeover } from './restore/site.js';
import type { Options } from './restore/site.js';
import { AT_ONCE, ONE, Scene } from './scene.js';
import type { SimMount } from './sim_cluster.js';
import { SimCluster } from './sim_cluster.js';
import { simRoot } from './sim_tree.js';

const FAR = 3_000_000_000;

/** @param isRecorded false for an archive of an earlier release */
async function site(isRecorded = true): Promise<Scene> {
  const s = await Scene.start(`${ONE}${AT_ONCE}`);
  s.cluster.skipsInos = isRecorded;
  await put(s.mount, { 'home/a': 'a' });
  await archive(s);
  return s;
}

async function rebuilt(s: Scene, fsid: bigint, o: Options = {}, canSkip = true): Promise<SimMount> {
  const mount = Object.assign(new SimCluster(s.clock, fsid), { skipsInos: true }).mount();
  const volume = mount.volume();
  if (!canSkip) volume.skipInos = () => Promise.resolve(false);

  await command(s, o,
    (recovery, { policyText }) => rebuild(recovery, volume, policyText, simRoot(volume)));
  return mount;
}

/** Except the root's. */
function lowestIno({ cluster }: SimMount): number {
  return Math.min(...[...cluster.nodes.keys()].map(Number).filter((ino) => ino !== 1));
}

void t.test('a rebuild continues above files that were never archived', async (t) => {
  const s = await site();
  s.cluster.skipInos(100_000_000);
  await put(s.mount, { late: 'lost' });

  const mount = await rebuilt(s, 2n);
  t.ok(lowestIno(mount) > s.mount.find('late').ino);
  t.ok(mount.cluster.nextIno < 2 ** 32, 'and the numbers still have 32 bits');
});

void t.test('and above deleted files, of which only the owner record knows', async (t) => {
  const s = await site();
  s.cluster.skipInos(FAR);
  await put(s.mount, { temporary: 'x' });
  s.mount.unlink('temporary');
  await archive(s);

  t.ok(lowestIno(await rebuilt(s, 2n)) > FAR);
});

void t.test('an archive of an earlier release has only its catalogue', async (t) => {
  const s = await site(false);
  const earlierMs = await archive(s);
  await s.clock.advance(3 * DAY_MS);
  s.cluster.skipInos(FAR);
  await put(s.mount, { later: 'x' });
  await archive(s);

  const { ino } = s.mount.find('later');
  t.ok(lowestIno(await rebuilt(s, 2n)) > ino);
  t.ok(lowestIno(await rebuilt(s, 3n, { atMs: earlierMs })) > ino, 'also with --at');
});

void t.test('the volume can have run for long without its agent', async (t) => {
  const s = await site();
  await s.clock.advance(4 * DAY_MS);
  s.cluster.skipInos(FAR);

  t.ok(lowestIno(await rebuilt(s, 2n)) > FAR);
});

void t.test('an idle volume with a running agent keeps its 32 bits', async (t) => {
  const s = await site();
  await s.clock.advance(30 * DAY_MS);
  const agent = s.agent();
  await s.clock.advance(MINUTE_MS);
  agent.kill();
  await s.clock.advance(HOUR_MS);

  t.ok((await rebuilt(s, 2n)).cluster.nextIno < 2 ** 32);
});

void t.test('a second rebuild continues above the first, which has archived nothing', async (t) => {
  const s = await site();
  const first = await rebuilt(s, 2n);
  await takeover(s, first.volume());
  first.cluster.skipInos(first.cluster.nextIno + 100_000_000);

  t.ok(lowestIno(await rebuilt(s, 3n)) > first.cluster.nextIno);
});

void t.test('a mount that cannot skip numbers is named, with the way out', async (t) => {
  const lines: string[] = [];
  await rebuilt(await site(), 2n, { err: (line) => lines.push(line) }, false);
  t.match(lines.join(), /old NFS file handle.*new fsid/);
});

void t.test('skipped numbers do not make a later repair look like a load', async (t) => {
  const s = await site();
  s.cluster.skipInos(2 ** 50);
  t.ok((await readCounters(s.mount.volume())).ino >= 2 ** 50);
});

for (const [name, act] of Object.entries<(s: Scene, mount: SimMount) => Promise<unknown>>({
  'adopt': (s, mount) => adoptIn(s, mount),
  'a roll-forward': (s, mount) => adoptIn(s, mount, { rollForward: true }),
  'takeover': (s, mount) => takeover(s, mount.volume()),
  'the agent alone': async (s, mount) => {
    const agent = s.agent(mount);
    await s.clock.advance(MINUTE_MS);
    agent.kill();
  },
})) {
  void t.test(`after a rollback, ${name} skips the numbers of the later files`, async (t) => {
    const s = await site();
    s.cluster.commitAll();
    const snapshot = s.cluster.clone();
    const kept = new Set(snapshot.nodes.keys());
    await put(s.mount, { later: 'x' });
    await archive(s);

    const mount = snapshot.mount();
    await act(s, mount);
    await put(mount, { new: 'y' });
    const created = [...snapshot.nodes.keys()].filter((ino) => !kept.has(ino));
    t.strictSame(created.filter((ino) => ino < s.cluster.nextIno), []);
  });
}

// No owner record shows the numbers of an earlier release, or those since a target's last write.
for (const lost of ['none', 'data'] as const) {
  void t.test(`recover skips the numbers that follow a snapshot; lost: ${lost}`, async (t) => {
    const world = (await startWorld('archived')).next();
    t.ok(await beginRecovery(world, { lost, rollback: null }));
    const snapshotIno = world.volume.cluster.nextIno;
    world.skipsInos = true;
    await continueRecovery(world);

    const margins = Math.floor((world.volume.cluster.nextIno - snapshotIno) / 2 ** 28);
    t.equal(margins, 1, 'one margin of 2^28, so that the numbers keep their 32 bits');
  });
}
