/**
 * Work that need not be atomic lets other mounts use its locks: long calls return a revoked
 * lock, and unnamed files share the lock of their directory.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import type { DataContext } from '../../host/fs/data_context.js';
import type { Space } from '../../host/fs/space.js';
import {
  FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE, FALLOC_ZERO_RANGE, SET_SIZE,
} from '../../host/fs/vfs.js';
import { MODE_READ } from '../../host/mount/op.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const BLOCK = 4096;
const EXTENTS = 1000;
const FILE_BYTES = 2 * EXTENTS * BLOCK;
const STEP_MS = 100;
const PUNCH_HOLE = FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE;

const world = new SimWorld(1);
const volume = await simVolume(world);
const start = (nr: number) => world.run(SimMount.start(world.host(nr), volume,
  { background: false, coreMemoryMb: 64, slotNr: nr === 1 ? 0 : null }));
const [mount, other] = [await start(1), await start(2)];
const { kernel, client } = mount;
const { d, space } = (client.fs as unknown as { data: { d: DataContext; space: Space } }).data;
const { clock } = d.cx;
const agent = new SimArchive(mount);
const { ino: neighbour } = await world.run(kernel.create(ROOT_INO, 'neighbour'));

// Each transaction of a removal takes some time.
const remove = d.map.remove.bind(d.map);
d.map.remove = (...args) => {
  const done = remove(...args);
  return done.next === null ? done : { ...done, stop: done.stop ?? clock.sleep(STEP_MS) };
};

// So does each transaction of an allocation, except the last.
const allocate = d.map.fallocate.bind(d.map);
d.map.fallocate = (...args) => {
  const [done, last] = [allocate(...args), args[3]];
  return done.next > last ? done : { ...done, stop: done.stop ?? clock.sleep(STEP_MS) };
};

/** A file with an extent in every second block. */
async function fragmented(name: string, size = FILE_BYTES): Promise<number> {
  const { ino } = await kernel.create(ROOT_INO, name);
  await kernel.setattr(ino, { valid: SET_SIZE, size });
  for (let n = 0; n < EXTENTS; n++) {
    await kernel.fallocate(ino, FALLOC_KEEP_SIZE, 2 * n * BLOCK, BLOCK);
  }
  await kernel.fsync(ino);
  kernel.release(ino);
  return ino;
}

/** Whether the other mount completes a stat in the same lock group well before `work` ends. */
async function isOvertaken(work: Promise<unknown>): Promise<boolean> {
  const stat = soon(() => other.kernel.getattr(neighbour));
  const later = stat.then(() => clock.sleep(2 * STEP_MS));
  const isFirst = await Promise.race([later.then(() => true), work.then(() => false)]);
  await Promise.all([later, work]);
  return isFirst;
}

/** Runs `work` when a long call has done a few transactions. */
function soon<T>(work: () => Promise<T>): Promise<T> {
  return clock.sleep(2 * STEP_MS).then(work);
}

/** The blocks of a file that have space on the device. */
function mappedBlocks(ino: number): Promise<number> {
  return kernel.run((op) => {
    const [lock, blocks] = [op.lockInode(ino, MODE_READ), 2 * EXTENTS];
    return blocks - d.map.unmappedBlocks(lock, ino, 0, blocks - 1, blocks);
  });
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

t.test('a long trim lets another mount in, and completes', async (tt) => {
  const ino = await world.run(fragmented('trimmed', 0));
  const { dataVersion } = await world.run(agent.stat(ino));
  const trim = agent.ask('TRIM_PAST_EOF', ino, { length: BigInt(FILE_BYTES), dataVersion });
  tt.ok(await world.run(isOvertaken(trim)));
  tt.equal(await world.run(mappedBlocks(ino)), 0);
});

t.test('a long punch of offline blocks lets another mount in, and completes', async (tt) => {
  const ino = await world.run(fragmented('punched-offline'));
  await world.run(release(ino));
  const { dataVersion } = await world.run(agent.stat(ino));
  tt.ok(await world.run(isOvertaken(agent.punch(ino, 0, 2 * EXTENTS, dataVersion))));
  tt.match(await world.run(agent.stat(ino)), { offlineBlocks: 0n });
});

for (const [what, mode, blocksAfter] of [
  ['fallocate', 0, 2 * EXTENTS],
  ['zero range', FALLOC_ZERO_RANGE, 2 * EXTENTS],
  ['punch hole', PUNCH_HOLE, 0],
] as const) {
  t.test(`a long ${what} lets another mount in, and completes`, async (tt) => {
    const ino = await world.run(fragmented(what));
    tt.ok(await world.run(isOvertaken(kernel.fallocate(ino, mode, 0, FILE_BYTES))));
    tt.equal(await world.run(mappedBlocks(ino)), blocksAfter);
    tt.match(await world.run(other.kernel.getattr(ino)), { size: FILE_BYTES });
  });
}

t.test('a fallocate that overlaps a truncate leaves no hole', async (tt) => {
  const ino = await world.run(fragmented('truncated'));
  await world.run(Promise.all([kernel.fallocate(ino, 0, 0, FILE_BYTES),
    soon(() => other.kernel.setattr(ino, { valid: SET_SIZE, size: 0 }))]));
  const { size } = await world.run(kernel.getattr(ino));
  tt.ok(size === 0 || size === FILE_BYTES, `size ${size}`);
  tt.equal(await world.run(mappedBlocks(ino)) * BLOCK, size);
});

t.test('a punch hole removes all or none of a write that overlaps it', async (tt) => {
  const ino = await world.run(fragmented('written'));
  const data = new Uint8Array(256 * BLOCK).fill(7);
  await world.run(Promise.all([kernel.fallocate(ino, PUNCH_HOLE, 0, FILE_BYTES),
    clock.sleep(STEP_MS / 2).then(() => other.kernel.write(ino, 0, data))]));
  tt.equal(new Set(await world.run(kernel.read(ino, 0, data.length))).size, 1);
});

for (const mode of [0, FALLOC_ZERO_RANGE]) {
  t.test(`another mount sees no intermediate size of fallocate mode ${mode}`, async (tt) => {
    const ino = await world.run(fragmented(`grown ${mode}`, 0));
    const [, { size }] = await world.run(Promise.all([
      kernel.fallocate(ino, mode, 0, FILE_BYTES), soon(() => other.kernel.getattr(ino))]));
    tt.ok(size === 0 || size === FILE_BYTES, `size ${size}`);
  });
}

t.test('a zero range that has destroyed data does not allocate again', async (tt) => {
  const ino = await world.run(fragmented('zeroed'));
  await world.run(kernel.fallocate(ino, 0, 0, FILE_BYTES));
  await world.run(kernel.write(ino, 0, new Uint8Array(FILE_BYTES).fill(7)));

  // The other mount changes the file as soon as the clearing has begun, and then space runs out.
  const began: PromiseWithResolvers<void> = Promise.withResolvers();
  const markUnwritten = d.map.markUnwritten.bind(d.map);
  tt.capture(d.map, 'markUnwritten', (...args: Parameters<typeof markUnwritten>) => {
    began.resolve();
    return markUnwritten(...args);
  });
  tt.capture(space, 'ready', () => clock.sleep(STEP_MS));
  const punch = async (): Promise<void> => {
    await began.promise;
    tt.capture(d.map, 'fallocate', (_lock: unknown, _inode: unknown, next: number) =>
      ({ next, stop: 'ENOSPC' }));
    await other.kernel.fallocate(ino, PUNCH_HOLE, 0, BLOCK);
  };
  await world.run(Promise.all([kernel.fallocate(ino, FALLOC_ZERO_RANGE, 0, FILE_BYTES), punch()]));
  tt.strictSame([...new Set(await world.run(kernel.read(ino, FILE_BYTES - BLOCK, BLOCK)))], [0]);
});

t.test('a fallocate ends beside an agent, although its lock is revoked often', async (tt) => {
  const ino = await world.run(fragmented('beside an agent'));
  await world.run(kernel.fallocate(ino, 0, 0, FILE_BYTES));
  tt.capture(client.spaceWaits, 'hasAgent', () => true);
  tt.capture(space, 'ready', () => clock.sleep(STEP_MS));

  const call = { hasEnded: false };
  const keepReading = async (): Promise<boolean> => {
    for (let n = 0; n < 500 && !call.hasEnded; n++) await soon(() => other.kernel.getattr(ino));
    return call.hasEnded;
  };
  const [, hasEnded] = await world.run(Promise.all([
    kernel.fallocate(ino, 0, 0, FILE_BYTES).then(() => { call.hasEnded = true; }),
    keepReading()]));
  tt.ok(hasEnded);
});

t.test('a fallocate ends although another mount keeps writing to the file', async (tt) => {
  const ino = await world.run(fragmented('busy'));
  const call = { hasEnded: false };
  const keepWriting = async (): Promise<boolean> => {
    for (let n = 0; n < 20 && !call.hasEnded; n++) {
      await soon(() => other.kernel.write(ino, 0, new Uint8Array(BLOCK)));
    }
    return call.hasEnded;
  };
  const [, hasEnded] = await world.run(Promise.all([
    kernel.fallocate(ino, 0, 0, FILE_BYTES).then(() => { call.hasEnded = true; }),
    keepWriting()]));
  tt.ok(hasEnded);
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
