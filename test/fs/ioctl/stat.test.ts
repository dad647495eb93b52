/**
 * Ioctls whose results are computed elsewhere: what they store, and that they send only one
 * request.
 */
import { constants as O } from 'node:fs';
import koffi from 'koffi';
import t from 'tap';
import {
  ALLOC_AVAIL, ALLOC_META, AllocDetailEntry, IOCTLS,
} from '../../../host/fs/ioctl/table.js';
import { errnoError } from '../../../host/observe/errors.js';
import type { FreeCount } from '../../../host/server/alloc_counts.js';
import { Archive, BLOCK } from '../../lib/archive.js';
import { File } from '../../lib/fakefile.js';
import { ask, ioctlsOf, newOut } from '../../lib/ioctls.js';

const STATFS = {
  fsid: 0x1122334455667788n, rid: 0xffeeddccbbaa9988n, committedSeq: 77, totalMetaBlocks: 1000,
  totalDataBlocks: 2 ** 40, reservedMetaBlocks: 34681,
};
const POOLS: FreeCount[] = [
  { owner: 0, id: 0n, meta: true, avail: true, blocks: 5 },
  { owner: 1, id: 2n ** 63n, meta: false, avail: false, blocks: 2 ** 33 },
  { owner: 1, id: 7n, meta: true, avail: false, blocks: 0 },
  { owner: 0, id: 0n, meta: true, avail: false, blocks: 1 },
];

t.test('stat_more', async (t) => {
  const f = await File.make({});
  const a = new Archive(f);
  t.match(await a.stat(), { dataVersion: 0n, onlineBlocks: 0n, offlineBlocks: 0n }, 'new');
  await f.write(0, Buffer.alloc(3 * BLOCK, 1));
  await f.fallocate(1, 4 * BLOCK, 2 * BLOCK);
  t.strictSame(await a.blocks(), [3, 0], 'preallocated blocks are not counted');
  t.equal(await a.release(1, 9), 0);
  t.strictSame(await a.blocks(), [1, 4], 'unless they were released');
  t.equal(await a.punch(1, 9), 0);
  const { dataVersion, metaSeq, dataSeq } = await a.stat();
  f.m.newSeq();
  await f.write(0, Buffer.from('x'));
  const after = await a.stat();
  t.ok(after.dataVersion > dataVersion && after.metaSeq > metaSeq && after.dataSeq > dataSeq);
  t.match(await new Archive(new File(f.m, 1)).stat(),
    { dataVersion: 0n, onlineBlocks: 0n, offlineBlocks: 0n }, 'a directory');
});

t.test('statfs_more', async (t) => {
  const out = newOut();
  const served = ioctlsOf({ statfsMore: () => Promise.resolve(STATFS) });
  t.equal(await ask(served, 'STATFS_MORE', {}, out), 0);
  t.strictSame(IOCTLS.STATFS_MORE.arg.decode(out.data), {
    fsid: STATFS.fsid, rid: STATFS.rid, committedSeq: 77n, totalMetaBlocks: 1000n,
    totalDataBlocks: 2n ** 40n, reservedMetaBlocks: 34681n,
  });
});

t.test('alloc_detail', async (t) => {
  let asked = 0;
  const served = ioctlsOf({
    allocDetail: () => {
      asked += 1;
      return Promise.resolve(POOLS);
    },
  });
  const { size } = AllocDetailEntry;
  const buffer = new Uint8Array(5 * size).fill(0xee);
  const ptr = koffi.address(buffer);
  const out = newOut();
  const pools = (entriesPtr: bigint, entriesNr: bigint, pid = process.pid):
  Promise<number | string> => ask(served, 'ALLOC_DETAIL',
    { pid, input: IOCTLS.ALLOC_DETAIL.arg.encode({ entriesPtr, entriesNr }) }, out);
  t.equal(await pools(ptr, 4n), 4, 'the number of pools');
  t.equal(asked, 1, 'asked once, though the operation ran several times');
  t.equal(out.data.length, 0, 'nothing through the kernel');
  t.strictSame(AllocDetailEntry.decodeAll(buffer, 4), [
    { id: 0n, blocks: 5n, type: 0, flags: ALLOC_META | ALLOC_AVAIL },
    { id: 2n ** 63n, blocks: 2n ** 33n, type: 0, flags: 0 },
    { id: 7n, blocks: 0n, type: 0, flags: ALLOC_META },
    { id: 0n, blocks: 1n, type: 0, flags: ALLOC_META | ALLOC_AVAIL }]);
  t.ok(buffer.subarray(4 * size).every((b) => b === 0xee), 'not a byte more');
  buffer.fill(0xee);
  t.equal(await pools(ptr, 3n), 'EOVERFLOW');
  t.equal(await pools(ptr, 0n), 'EOVERFLOW');
  t.ok(buffer.every((b) => b === 0xee), 'and nothing was stored');
  t.equal(await pools(0n, 4n), 'EFAULT');
  t.equal(await pools(2n ** 64n - 24n, 4n), 'EFAULT');
  asked = 0;
  t.equal(await pools(ptr, 4n, 0), 'EPERM', 'an unknown caller');
  t.equal(asked, 0, 'which causes no request');
});

t.test('resize_devices', async (t) => {
  const asked: [number, number][] = [];
  let admin = true;
  const served = ioctlsOf({
    capable: () => admin,
    resizeDevices: (n) => {
      asked.push([n.newTotalMetaBlocks, n.newTotalDataBlocks]);
      return asked.length > 1 ? Promise.reject(errnoError('EINVAL')) : Promise.resolve();
    },
  });
  const resize = (meta: bigint, data: bigint, openFlags = 0): Promise<number | string> =>
    ask(served, 'RESIZE_DEVICES', { openFlags, input: IOCTLS.RESIZE_DEVICES.arg.encode(
      { newTotalMetaBlocks: meta, newTotalDataBlocks: data }) });
  t.equal(await resize(5n, 7n), 0);
  t.equal(await resize(4n, 0n), 'EINVAL', 'the server error');
  t.equal(await resize(2n ** 60n, 0n), 'EINVAL', 'a size out of range');
  t.equal(await resize(5n, 7n, O.O_WRONLY | O.O_APPEND), 'EBADF', 'not opened for reading');
  t.equal(await resize(5n, 7n, O.O_WRONLY | O.O_RDWR), 'EBADF', 'opened for nothing but ioctls');
  admin = false;
  t.equal(await resize(5n, 7n, O.O_RDWR), 'EPERM', 'opened for reading, too');
  t.equal(await resize(5n, 7n, O.O_WRONLY), 'EBADF', 'which is checked first');
  t.strictSame(asked, [[5, 7], [4, 0]], 'each request is sent once');
});
