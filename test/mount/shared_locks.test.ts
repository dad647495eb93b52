/**
 * Work that need not be atomic lets other mounts use its locks: long removals return a revoked
 * lock, and unnamed files share the lock of their directory.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import type { DataContext } from '../../host/fs/data_context.js';
import { SET_SIZE } from '../../host/fs/vfs.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const BLOCK = 4096;
const EXTENTS = 1000;
const STEP_MS = 100;

const world = new SimWorld(1);
const volume = await simVolume(world);
const start = (nr: number) => world.run(SimMount.start(world.host(nr), volume,
  { background: false, coreMemoryMb: 64, slotNr: nr === 1 ? 0 : null }));
const [mount, other] = [await start(1), await start(2)];
const { kernel, client } = mount;
const { d } = (client.fs as unknown as { data: { d: DataContext } }).data;
const { clock } = d.cx;
const agent = new SimArchive(mount);
const { ino: neighbour } = await world.run(kernel.create(ROOT_INO, 'neighbour'));

// Each transaction of a removal takes some time.
const remove = d.map.remove.bind(d.map);
d.map.remove = (...args) => {
  const done = remove(...args);
  return done.next === null ? done : { ...done, stop: done.stop ?? clock.sleep(STEP_MS) };
};

/** A file with an extent in every second block. */
async function fragmented(name: string): Promise<number> {
  const { ino } = await kernel.create(ROOT_INO, name);
  await kernel.setattr(ino, { valid: SET_SIZE, size: 2 * EXTENTS * BLOCK });
  for (let n = 0; n < EXTENTS; n++) await kernel.fallocate(ino, 0, 2 * n * BLOCK, BLOCK);
  await kernel.fsync(ino);
  kernel.release(ino);
  return ino;
}

/** Whether the other mount completes a stat in the same lock group well before `work` ends. */
async function isOvertaken(work: Promise<unknown>): Promise<boolean> {
  const stat = clock.sleep(2 * STEP_MS).then(() => other.kernel.getattr(neighbour));
  const later = stat.then(() => clock.sleep(2 * STEP_MS));
  const isFirst = await Promise.race([later.then(() => true), work.then(() => false)]);
  await Promise.all([later, work]);
  return isFirst;
}

async function release(ino: number): Promise<unknown> {
  return agent.release(ino, 0, 2 * EXTENTS, (await agent.stat(ino)).dataVersion);
}

t.test('a long deletion lets another mount in, and completes', async (tt) => {
  const ino = await world.run(fragmented('deleted'));
  const deleted = (): number => d.counters.get('inode_deleted');
  const before = deleted();
  await world.run(kernel.unlink(ROOT_INO, 'deleted'));
  kernel.forget(ino);
  const untilDeleted = async (): Promise<void> => {
    while (deleted() === before) await clock.sleep(1);
  };
  tt.ok(await world.run(isOvertaken(untilDeleted())));
});

t.test('a long release lets another mount in, and completes', async (tt) => {
  const ino = await world.run(fragmented('released'));
  tt.ok(await world.run(isOvertaken(release(ino))));
  tt.match(await world.run(agent.stat(ino)), { onlineBlocks: 0n, offlineBlocks: BigInt(EXTENTS) });
});

t.test('a release stops if the file has changed while another mount had the lock', async (tt) => {
  const ino = await world.run(fragmented('changed'));
  const change = async (): Promise<void> => {
    await clock.sleep(2 * STEP_MS);
    await other.kernel.setattr(ino, { valid: SET_SIZE, size: 0 });
    await other.kernel.write(ino, EXTENTS * BLOCK, new Uint8Array(BLOCK).fill(7));
  };
  const [released, changed] = await world.run(Promise.allSettled([release(ino), change()]));
  tt.match(released, { status: 'rejected', reason: { code: 'ESTALE' } });
  tt.equal(changed.status, 'fulfilled');
  tt.match(await world.run(agent.stat(ino)), { onlineBlocks: 1n, offlineBlocks: 0n });
});

t.test('unnamed files of two mounts do not pass the lock of their directory around', async (tt) => {
  const { ino: dir } = await world.run(kernel.mkdir(ROOT_INO, 'shared'));
  const createOnBoth = async (): Promise<void> => {
    for (const m of [mount, other]) await world.run(m.kernel.tmpfile(dir));
  };
  await createOnBoth();
  await createOnBoth();
  const before = d.counters.get('lock_invalidate_request');
  for (let n = 0; n < 10; n++) await createOnBoth();
  tt.equal(d.counters.get('lock_invalidate_request'), before);
});
