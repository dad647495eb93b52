/**
 * The device operations of one fsync: counted, never timed.
 *
 * A mount whose server is a thread of its own process creates a file, writes a block to it and
 * syncs it. The file's data is flushed while the mount writes its blocks. One flush covers those and
 * the server's blocks, and another the super block. The server gets the blocks it needs from the
 * mount's memory. With one slot, it reads the quorum block during each flush.
 *
 * Another mount flushes the metadata device itself, in parallel with the data device, and the
 * server reads its blocks. Once the log tree has grown, a commit writes 9 or 10 blocks instead of
 * 4, because each item type has its own leaf.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { BLOCK_SM_SIZE, QUORUM_BLKNO } from '../../host/core/format.js';
import type { SimVolume } from '../lib/simmount.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const SEED = 1;
/** Files made before, so that no tree is new. */
const BEFORE = 5;
/** Programs that sync side by side, and how often each does. */
const PROGRAMS = 8;
const ROUNDS = 10;
/** Files that are no reason for a commit. */
const MANY = 1500;

t.setTimeout(240_000);

async function file({ kernel }: SimMount, name: string): Promise<void> {
  const { ino } = await kernel.create(ROOT_INO, name);
  await kernel.write(ino, 0, new Uint8Array(BLOCK_SM_SIZE).fill(1));
  await kernel.fsync(ino);
}

/** I/O counts of a volume by issuer, device and kind. */
function counted(volume: SimVolume): Record<string, number> {
  const counts: Record<string, number> = {};
  for (const device of [volume.meta, volume.data]) {
    device.begun = ({ kind, user, offset }) => {
      const who = user.endsWith('server') ? 'server' : 'mount';
      const place = offset === QUORUM_BLKNO * BLOCK_SM_SIZE ? 'slot' : device.path;
      const what = `${who} ${place} ${kind}`;
      counts[what] = (counts[what] ?? 0) + 1;
    };
  }
  return counts;
}

t.test('device I/O for one fsync', async (t) => {
  const world = new SimWorld(SEED);
  const volume = await simVolume(world);
  const mount = await world.run(SimMount.start(world.host(1), volume, { background: false }));
  for (let i = 0; i < BEFORE; i++) await world.run(file(mount, `before${i}`));
  const counts = counted(volume);
  await world.run(file(mount, 'counted'));
  t.strictSame(counts, {
    'mount data write': 1, 'mount data flush': 1,
    'mount meta write': 1,
    'server meta write': 3, 'server meta flush': 2, 'server slot read': 2,
  });
});

t.test('device I/O for one fsync on a follower', async (t) => {
  const world = new SimWorld(SEED);
  const volume = await simVolume(world);
  await world.run(SimMount.start(world.host(1), volume, { background: false }));
  const mount = await world.run(SimMount.start(world.host(2), volume,
    { background: false, slotNr: null }));
  for (let i = 0; i < BEFORE; i++) await world.run(file(mount, `before${i}`));
  const counts = counted(volume);
  await world.run(file(mount, 'counted'));
  t.strictSame(counts, {
    'mount data write': 1, 'mount data flush': 1,
    'mount meta write': 1, 'mount meta flush': 1,
    'server meta read': 4, 'server meta write': 3, 'server meta flush': 2,
    'server slot read': 2,
  }, 'one commit of the server ends the transaction and opens the next');
});

t.test('concurrent fsync calls share commits', async (t) => {
  const world = new SimWorld(SEED, { latencyMaxMs: 2 });
  const volume = await simVolume(world);
  const mount = await world.run(SimMount.start(world.host(1), volume, { background: false }));
  const program = async (nr: number): Promise<void> => {
    for (let i = 0; i < ROUNDS; i++) {
      // they are scheduled one after the other
      await world.clock.sleep(nr / PROGRAMS);
      await file(mount, `${nr}-${i}`);
    }
  };
  await world.run(program(PROGRAMS));
  const { stats } = mount.client.trans;
  const before = stats.commits;
  const counts = counted(volume);
  await world.run(Promise.all(Array.from({ length: PROGRAMS }, (_, nr) => program(nr))));
  const commits = stats.commits - before;
  t.ok(commits >= ROUNDS && commits <= ROUNDS + 3, `${commits} commits for ${PROGRAMS * ROUNDS}`);
  const { 'mount meta write': blocks = 0, 'server meta write': ofServer = 0, ...rest } = counts;
  t.strictSame(rest, {
    'mount data write': commits, 'mount data flush': commits, 'server meta flush': 2 * commits,
    'server slot read': 2 * commits,
  }, 'no tree is read, and what one commit flushes is flushed for all');
  t.ok(blocks <= 3 * commits && ofServer <= 4 * commits, `${blocks} and ${ofServer} writes`);
});

t.test('a cache full of clean blocks has room for changes', async (t) => {
  const world = new SimWorld(SEED);
  const volume = await simVolume(world);
  const mount = await world.run(SimMount.start(world.host(1), volume, {
    background: false, coreMemoryMb: 128,
  }));
  const { core, trans: { stats } } = mount.client;
  for (let i = 0; core.x.blockNrFree() > 0; i++) await world.run(file(mount, `before${i}`));
  const { commits } = stats;
  for (let i = 0; i < MANY; i++) await world.run(mount.kernel.create(ROOT_INO, `many${i}`));
  t.equal(stats.commits, commits, `no commit for ${MANY} files`);
});
