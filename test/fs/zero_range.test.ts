/**
 * Punch hole and zero range: versions, space, offline data and refusals (data.md 7). Contents are
 * also compared in `data.test.ts` and in the simulators.
 */
import t from 'tap';
import { FS_ZONE, INODE_TYPE } from '../../host/core/format.js';
import { NO_CACHE } from '../../host/fs/exclusive.js';
import { Archive, BLOCK } from '../lib/archive.js';
import { File, errno } from '../lib/fakefile.js';
import { keyString } from '../lib/fakeitems.js';
import type { FakeOptions } from '../lib/fakemount.js';
import { nameOf } from '../lib/fakemount.js';
import { until } from '../lib/until.js';

const [PUNCH, ZERO, ZERO_KEEP_SIZE] = [3, 16, 17];
const MODES = [PUNCH, ZERO, ZERO_KEEP_SIZE];
const RETENTION = 1n << 8n;
const OFFLINE_BLOCKS_OFFSET = 40;

async function filled(sizeBytes: number, o: FakeOptions = {}) {
  const f = await File.make({ preallocBlocks: 1, ...o });
  const bytes = Buffer.alloc(sizeBytes, 'x');
  await f.write(0, bytes);
  return { f, bytes, a: new Archive(f) };
}

/** Whether the data version and the data seq change if the call has a transaction of its own. */
async function changes(f: File, mode: number, offset: number, len: number): Promise<boolean[]> {
  const a = new Archive(f);
  const before = await a.stat();
  f.m.newSeq();
  await f.fallocate(mode, offset, len);

  const after = await a.stat();
  return [after.dataVersion !== before.dataVersion, after.dataSeq !== before.dataSeq];
}

t.test('only new contents get a new data version and data seq', async (t) => {
  for (const mode of [PUNCH, ZERO_KEEP_SIZE]) {
    const { f } = await filled(8 * BLOCK + 100);
    for (const [offset, len] of [[BLOCK, BLOCK], [10, 1], [3 * BLOCK - 1, BLOCK + 2]] as const) {
      t.strictSame(await changes(f, mode, offset, len), [true, true], `${mode}: ${offset}+${len}`);
      t.strictSame(await changes(f, mode, offset, len), [false, false], 'the same range again');
    }

    t.strictSame(await changes(f, mode, 8 * BLOCK + 100, 4 * BLOCK), [false, false], 'past EOF');
  }
});

t.test('a punch frees blocks, and zero range keeps them', async (t) => {
  const { f, a } = await filled(10 * BLOCK);
  const { used } = f.m.alloc;

  await f.fallocate(ZERO, BLOCK, 3 * BLOCK);
  t.strictSame([used.size, await a.blocks()], [10, [7, 0]]);

  await f.fallocate(PUNCH, 2 * BLOCK - 1, 5 * BLOCK + 2);
  t.strictSame([used.size, await a.blocks()], [5, [4, 0]]);

  await f.fallocate(ZERO_KEEP_SIZE, 0, 12 * BLOCK);
  t.strictSame([used.size, await a.blocks(), (await f.attr()).size], [12, [0, 0], 10 * BLOCK]);
  t.strictSame(f.bad(), []);
});

t.test('more extents than fit into a transaction', async (t) => {
  for (const mode of MODES) {
    const { f, a, bytes } = await filled(200 * BLOCK, { seed: mode, waitChance: 0.05 });
    for (let b = 1; b < 200; b += 2) await f.fallocate(PUNCH, b * BLOCK, BLOCK);

    await f.fallocate(mode, 5, 198 * BLOCK);
    bytes.fill(0, 5, 198 * BLOCK + 5).fill(0, 199 * BLOCK);
    t.ok(bytes.equals(await f.read(0, bytes.length)), `mode ${mode}`);
    t.strictSame([await a.blocks(), f.bad()], [[2, 0], []]);
  }
});

t.test('offsets above 2^53', async (t) => {
  const f = await File.make({});
  const base = 2n ** 62n;
  await f.write(base, Buffer.alloc(3 * BLOCK, 'x'));

  await f.fallocate(PUNCH, base + 1n, 2 * BLOCK + 2);
  const want = Buffer.alloc(3 * BLOCK, 'x').fill(0, 1, 2 * BLOCK + 3);
  t.ok(want.equals(await f.read(base, 3 * BLOCK)));
  t.equal(await errno(f.fallocate(PUNCH, base, base)), 'EFBIG');
});

t.test('a call waits until the whole file is online', async (t) => {
  for (const mode of MODES) {
    const { f, a, bytes } = await filled(4 * BLOCK);
    const { dataVersion } = await a.stat();
    t.equal(await a.release(3, 1), 0);

    const zeroing = f.fallocate(mode, 0, BLOCK);
    await until(() => f.m.fs.waiters.of(f.ino).length === 1, 'the call waits');
    t.equal(await a.stage(3 * BLOCK, bytes.subarray(3 * BLOCK), { dataVersion }), BLOCK);

    await zeroing;
    t.ok(bytes.fill(0, 0, BLOCK).equals(await f.read(0, bytes.length)), `mode ${mode}`);
  }
});

t.test('a punch that covers all offline blocks stages nothing', async (t) => {
  const sizeBytes = 4 * BLOCK + 100;
  const cases = [
    { released: [0, 5], offset: 0, len: sizeBytes }, { released: [0, 5], offset: 0, len: 2 ** 40 },
    { released: [3, 2], offset: 10, len: sizeBytes - 10 },
    { released: [1, 2], offset: BLOCK - 1, len: 2 * BLOCK + 2 },
  ] as const;
  for (const { released: [first, nr], offset, len } of cases) {
    const { f, a, bytes } = await filled(sizeBytes);
    const { dataVersion } = await a.stat();
    await a.release(first, nr);
    const reading = f.read(first * BLOCK, 1);
    await until(() => f.m.fs.waiters.count === 1, 'a reader waits');

    f.m.fs.waiters.isDisabled = true;
    t.strictSame(await changes(f, PUNCH, offset, len), [true, true], `${offset}+${len}`);
    t.strictSame([...await reading], [0], 'the reader continues');
    t.equal(await a.stage(0, bytes, { dataVersion }), 'ESTALE', 'a stage in progress ends');

    bytes.fill(0, offset, Math.min(offset + len, sizeBytes));
    t.ok(bytes.equals(await f.read(0, sizeBytes)));
    t.strictSame([(await a.blocks())[1], f.bad()], [0, []]);
  }
});

t.test('a call that needs offline data changes nothing', async (t) => {
  const { f, a } = await filled(4 * BLOCK + 100);
  await a.release(1, 1);
  await a.release(4, 1);
  const before = await a.stat();
  f.m.fs.waiters.isDisabled = true;

  for (const [mode, offset, end] of [[PUNCH, 0, 4 * BLOCK + 99], [PUNCH, BLOCK + 1, 5 * BLOCK],
    [PUNCH, 0, 3 * BLOCK], [PUNCH, 2 * BLOCK, 5 * BLOCK], [ZERO, 0, 5 * BLOCK]] as const) {
    f.m.newSeq();
    t.equal(await errno(f.fallocate(mode, offset, end - offset)), 'ENODATA', `${offset}..${end}`);
    t.strictSame(await a.stat(), before);
  }
});

t.test('a punch of many offline extents that stops leaves the archived version', async (t) => {
  const { f, a, bytes } = await filled(200 * BLOCK, { seed: 1, waitChance: 0.05 });
  for (let b = 1; b < 200; b += 4) await f.fallocate(PUNCH, b * BLOCK, BLOCK);
  const archived = Buffer.from(await f.read(0, bytes.length));
  const { dataVersion } = await a.stat();
  const release = async (): Promise<void> => {
    for (let b = 0; b < 200; b += 2) await a.release(b, 1);
  };
  await release();
  const [online] = await a.blocks();

  // The metadata device fills up after the first transaction.
  const { used } = f.m.alloc;
  Object.defineProperty(f.m, 'metaLow', { get: () => used.size < online, configurable: true });
  t.equal(await errno(f.fallocate(PUNCH, 0, bytes.length)), 'ENOSPC');
  Object.defineProperty(f.m, 'metaLow', { value: false });

  for (let b = 0; b < 200; b++) {
    const data = archived.subarray(b * BLOCK, (b + 1) * BLOCK);
    f.m.fs.waiters.isDisabled = true;
    if (await errno(f.read(b * BLOCK, 1)) !== 'ok') await a.stage(b * BLOCK, data, { dataVersion });
  }
  t.ok(archived.equals(await f.read(0, bytes.length)), 'staging restores all of it');

  await release();
  await f.fallocate(PUNCH, 0, bytes.length);
  t.strictSame([await a.blocks(), used.size, f.bad()], [[0, 0], 0, []], 'the call is repeated');
});

t.test('a punch ends if the inode counts too many offline blocks', async (t) => {
  const { f, a } = await filled(4 * BLOCK);
  await a.release(0, 4);
  const { items } = f.m;
  const inode = items.store.get(keyString(FS_ZONE, f.ino, INODE_TYPE, 0, 0, 0)) as Uint8Array;
  new DataView(inode.buffer).setBigInt64(OFFLINE_BLOCKS_OFFSET, 5n, true);

  // A call that repeats its transaction indefinitely fails instead.
  let steps = 0;
  Object.defineProperty(f.m, 'metaLow', { get: () => ++steps > 100 });
  t.strictSame(await changes(f, PUNCH, 0, 4 * BLOCK), [true, true]);
});

t.test('a refused call changes no data', async (t) => {
  const { f, a, bytes } = await filled(4 * BLOCK, { dataBlocks: 1010 });
  const { dataVersion } = await a.stat();
  const errnos = async (modes: number[]): Promise<string[]> => {
    const found = [];
    for (const mode of modes) found.push(await errno(f.fallocate(mode, 1, 3 * BLOCK)));
    return [...new Set(found)];
  };

  t.strictSame(await errnos([2, 18, 19, 3 | 8]), ['EOPNOTSUPP']);

  t.equal(await a.setAttrX({ xMask: RETENTION, bits: 1n }), 0);
  t.strictSame(await errnos(MODES), ['EPERM'], 'retention');
  t.equal(await a.setAttrX({ xMask: RETENTION, bits: 0n }), 0);

  f.m.metaLow = true;
  t.strictSame(await errnos(MODES), ['ENOSPC'], 'the metadata reserve');
  f.m.metaLow = false;

  t.equal(await errno(f.fallocate(ZERO_KEEP_SIZE, 0, 100 * BLOCK)), 'ENOSPC', 'the data device');
  t.ok(bytes.equals(await f.read(0, bytes.length)));
  t.equal((await a.stat()).dataVersion, dataVersion);

  t.equal(await errno(f.fallocate(PUNCH, 0, 100 * BLOCK)), 'ok', 'a punch needs no data blocks');
});

t.test('a call whose caller was killed does not zero a later write', async (t) => {
  const { f, f: { m }, bytes } = await filled(BLOCK);
  const [call, lenBytes] = [{ ...m.caller, replied: false }, 200 * BLOCK];
  // Many holes, so that the allocation takes several transactions.
  for (let b = 2; b < 200; b += 2) await f.fallocate(ZERO_KEEP_SIZE, b * BLOCK, BLOCK);

  const zeroing = errno(m.run((op) =>
    m.fs.fallocate(op, call, f.ino, 0, ZERO_KEEP_SIZE, 0, lenBytes)));
  await Promise.resolve();
  call.replied = true;
  await f.write(0, bytes.fill('y'));

  t.equal(await zeroing, 'EINTR');
  t.ok(bytes.equals(await f.read(0, BLOCK)));
});

t.test('the kernel is told exactly which bytes change', async (t) => {
  const dropped: unknown[] = [];
  const dropPages = (_ino: number, ...range: unknown[]): Promise<void> => {
    dropped.push(range);
    return Promise.resolve();
  };
  const { f } = await filled(4 * BLOCK, { kernel: { ...NO_CACHE, dropPages } });
  await f.read(0, BLOCK, { direct: false });

  await f.fallocate(PUNCH, 100, 2 * BLOCK);
  t.strictSame(dropped, [[100, 2 * BLOCK]]);
});

t.test('a punch removes file capabilities', async (t) => {
  const { f, f: { m } } = await filled(BLOCK);
  const name = nameOf('security.capability');
  await m.run((op) => { m.fs.setxattr(op, m.caller, f.ino, name, Buffer.alloc(20), 0); });

  await f.fallocate(PUNCH, 0, 1);
  t.equal(await m.run((op) => m.fs.getxattr(op, m.caller, f.ino, name)), null);
});
