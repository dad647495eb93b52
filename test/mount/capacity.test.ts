/**
 * The mount option `capacity`: what statfs(2) reports on simulated mounts, and how long it waits
 * for the archive's size. With a kernel and an agent: mounted/capacity.test.ts.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import type { NetStatfs } from '../../host/core/format.js';
import { XattrTotlVal } from '../../host/core/format.js';
import type { CapacityDeps } from '../../host/mount/capacity.js';
import { Capacity } from '../../host/mount/capacity.js';
import { parseOptions, shownCapacity, shownOptions } from '../../host/mount/options.js';
import { encode } from '../../host/net/messages.js';
import { errnoError } from '../../host/observe/errors.js';
import { SimClock } from '../lib/simclock.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const [BLOCK, MIB, GIB, TIB] = [2 ** 12, 2 ** 20, 2 ** 30, 2 ** 40];
/** More totals than one read returns. */
const CONTAINERS = 1500;
const LAG_MS = 15_000;

const reference = (container: number): string =>
  `scoutfs.hide.srch.totl.arc.6386275.${container}.0`;

t.test('the option', async (t) => {
  for (const [text, bytes] of [['1P', 2 ** 50], ['1.5T', 1.5 * TIB], ['20GiB', 20 * GIB],
    ['1048576', MIB], ['4096P', 2 ** 62]] as const) {
    t.equal(shownCapacity(shownOptions(parseOptions(`capacity=${text}`)))?.sizeBytes, bytes, text);
  }
  for (const text of ['0', '100', '-1T', '1X', 'T', '4097P', '1 T']) {
    t.throws(() => parseOptions(`capacity=${text}`), { message: /must be a size from 1M/ }, text);
  }
});

t.test('statfs reports the capacity, and the archived bytes of all mounts', async (t) => {
  const world = new SimWorld(1);
  const volume = await simVolume(world);
  const plain = await world.run(SimMount.start(world.host(1), volume));
  const sized = await world.run(SimMount.start(world.host(2), volume,
    { slotNr: null, options: 'capacity=2T,statfs_sum=1' }));
  const { kernel } = plain;
  const usedBytes = async (mount: SimMount): Promise<number> => {
    await world.run(kernel.fsync(ROOT_INO));
    await world.run(world.clock.sleep(LAG_MS));
    const { blocks, bavail } = await world.run(mount.kernel.statfs());
    return (blocks - bavail) * BLOCK;
  };
  const refer = (name: string, bytes: number): Promise<void> =>
    world.run(kernel.setxattr(ino, name, Buffer.from(String(bytes))));

  const ino = await world.run(kernel.writeFile(ROOT_INO, 'file', new Uint8Array(MIB)));
  const onlineBytes = await usedBytes(plain);
  t.ok(onlineBytes >= MIB);
  t.equal(await usedBytes(sized), onlineBytes, 'files without a copy count');

  const [device, shown] = await world.run(Promise.all([kernel.statfs(), sized.kernel.statfs()]));
  t.equal(shown.blocks * BLOCK, 2 * TIB);
  t.strictSame([shown.files, shown.ffree], [device.files, device.ffree]);

  for (let nr = 1; nr <= CONTAINERS; nr++) await refer(reference(nr), GIB);
  for (const first of [6386274, 6386276]) await refer(`scoutfs.totl.other.${first}.1.0`, GIB);
  t.equal(await usedBytes(sized), CONTAINERS * GIB);
  t.equal(await usedBytes(plain), onlineBytes, 'nothing changes without the option');

  await refer(reference(0), 5 * TIB);
  t.equal(await usedBytes(sized), 2 * TIB, 'an archive above the capacity leaves no space');

  await world.run(kernel.removexattr(ino, reference(0)));
  t.equal(await usedBytes(sized), CONTAINERS * GIB);
});

t.test('slow or unreadable totals neither block nor fail statfs', async (t) => {
  const clock = new SimClock();
  const device = { totalDataBlocks: 10, freeDataBlocks: 9 } as NetStatfs;
  const warnings: string[] = [];
  const totals = { reads: 0, isCorrupt: false };
  const read: CapacityDeps['weak']['read'] = async (_lock, key, last) => {
    totals.reads++;
    await clock.sleep(5000);
    if (totals.isCorrupt) throw errnoError('EIO');
    const val = encode(XattrTotlVal, { total: BigInt(GIB), count: 1n });
    return { items: [{ key, val }], end: last };
  };
  const log = { warn: (line: string): void => { warnings.push(line); } };
  const capacity = new Capacity({ weak: { read }, clock, log, isStopping: () => false }, TIB);
  const usedBytes = async (): Promise<number> =>
    TIB - (await clock.until(capacity.describe(device))).freeDataBlocks * BLOCK;

  const startMs = clock.monotonicMs();
  t.strictSame([await usedBytes(), await usedBytes()], [BLOCK, BLOCK]);
  t.equal(clock.monotonicMs() - startMs, 1000, 'only the first second of a sum is awaited');

  await clock.advance(60_000);
  t.equal(await usedBytes(), GIB);
  t.equal(totals.reads, 1, 'an expensive sum is kept');

  totals.isCorrupt = true;
  for (let call = 0; call < 3; call++) {
    await clock.advance(60_000);
    t.equal(await usedBytes(), GIB, 'the figure does not jump');
  }
  t.equal(warnings.length, 1);
});
