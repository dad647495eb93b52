/** RELEASE, STAGE, MOVE_BLOCKS and PUNCH_OFFLINE: every check in its order, and what changes. */
import { constants as O } from 'node:fs';
import t from 'tap';
import type { Test } from 'tap';
import { TRUNCATE_BATCH_EXTENTS } from '../../../host/fs/space.js';
import { SET_MODE, SET_SIZE } from '../../../host/fs/vfs.js';
import { Archive, BLOCK, RESTORED } from '../../lib/archive.js';
import { File, errno } from '../../lib/fakefile.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';

const END = 2n ** 64n;
const B = BigInt(BLOCK);
const READER = { flags: O.O_RDONLY };

async function archive(m: FakeMount, name: string, bytes?: Uint8Array): Promise<Archive> {
  const out = newEntry();
  await m.run((op) => {
    m.fs.create(op, m.caller, 1, nameOf(name), 0o100644, 0, 0, out, newOpen());
  });
  const f = new File(m, out.ino);
  if (bytes !== undefined) await f.write(0, bytes);
  return new Archive(f);
}

async function offline(m: FakeMount, name: string, sizeBytes: number): Promise<Archive> {
  const a = await archive(m, name);
  if (await a.restore(sizeBytes) !== 0) throw new Error('not restored');
  return a;
}

async function directory(m: FakeMount): Promise<Archive> {
  const out = newEntry();
  await m.run((op) => { m.fs.mkdir(op, m.caller, 1, nameOf('dir'), 0o40755, 0, out); });
  return new Archive(new File(m, out.ino));
}

const retained = (a: Archive, bits: bigint): Promise<number | string> =>
  a.setAttrX({ xMask: 1n << 8n, bits });

t.test('release: validation', async (t) => {
  const m = new FakeMount();
  const a = await archive(m, 'f', Buffer.alloc(4 * BLOCK, 1));
  const { dataVersion } = await a.stat();
  const stale = { dataVersion: dataVersion + 1n };
  t.equal(await a.release(0, 0, { offset: 1n, ...stale }, READER), 0, 'length 0 is first');
  t.equal(await a.release(0, 1, { offset: 1n }, READER), 'EINVAL');
  t.equal(await a.release(0, 1, { length: 100n }), 'EINVAL');
  t.equal(await a.release(0, 2, { offset: END - B }), 'EINVAL', 'wraps');
  t.equal(await a.release(0, 1, { offset: END - B }), 0, 'ends at the maximum offset');
  t.equal(await a.release(0, 1, stale, READER), 'EINVAL', 'mode before version');
  t.equal(await (await directory(m)).release(0, 1), 'EINVAL');
  t.equal(await a.release(0, 1, stale), 'ESTALE');
  t.strictSame(await a.blocks(), [4, 0], 'nothing was released');
  t.equal(await a.release(0, 1, {}, { flags: O.O_WRONLY, uid: 5 }), 0, 'no permission is asked');
  t.equal(await retained(a, 1n), 0);
  t.equal(await a.release(1, 1), 0, 'retention keeps contents, not their place');
  t.strictSame(await a.blocks(), [2, 2]);
  t.strictSame(a.f.bad(), []);
});

t.test('release: what stays unchanged', async (t) => {
  const m = new FakeMount({ waitChance: 0.2 });
  const a = await archive(m, 'f', Buffer.alloc(2 * BLOCK + 100, 1));
  await a.f.fallocate(1, 0, 40 * BLOCK);
  const before = await a.stat();
  const attr = await a.f.attr();
  m.newSeq();
  t.equal(await a.release(2, 3), 0, 'the last block, and preallocated ones after it');
  t.strictSame(await a.blocks(), [2, 3]);
  t.equal(await a.release(0, 2), 0);
  t.strictSame(await a.blocks(), [0, 3], 'releasing the last online block frees all past EOF');
  t.equal(m.alloc.used.size, 0);
  const after = await a.stat();
  t.notOk(after.metaSeq === before.metaSeq, 'meta_seq changed');
  t.strictSame([after.dataSeq, after.dataVersion], [before.dataSeq, before.dataVersion]);
  const now = { ...await a.f.attr(), blocks: attr.blocks };
  t.strictSame(now, attr, 'size and times did not');
  t.strictSame(a.f.bad(), []);
});

t.test('release: many extents', async (t) => {
  const m = new FakeMount({ seed: 3, waitChance: 0.05 });
  const a = await archive(m, 'f');
  for (let b = 0; b < 100; b++) await a.f.write(b * 2 * BLOCK, Buffer.alloc(BLOCK, 9));
  t.equal(await a.release(0, 1000), 0);
  t.strictSame(await a.blocks(), [0, 100], 'in several transactions; holes stay holes');
  t.equal(m.alloc.used.size, 0);
  t.equal(await a.punch(0, 1000), 0);
  t.strictSame(await a.blocks(), [0, 0]);
  t.strictSame(a.f.bad(), []);
});

t.test('an in-flight read completes before its blocks are released', async (t) => {
  const m = new FakeMount();
  const a = await archive(m, 'f', Buffer.alloc(8 * BLOCK, 5));
  const reading = a.f.read(0, 8 * BLOCK);
  t.equal(await a.release(0, 8), 0);
  t.ok((await reading).equals(Buffer.alloc(8 * BLOCK, 5)));
});

t.test('stage: validation', async (t) => {
  const m = new FakeMount();
  const a = await offline(m, 'f', 4 * BLOCK + 100);
  const one = Buffer.alloc(BLOCK, 1);
  const stale = { dataVersion: RESTORED + 1n };
  t.equal(await a.stage(0, one, { length: -1, ...stale }, READER), 'EINVAL');
  t.equal(await a.stage(1, one, { length: 0 }), 'EINVAL', 'alignment before length 0');
  t.equal(await a.stage(0, one, { length: 0, ...stale }, READER), 0, 'length 0 before mode');
  t.equal(await a.stage(0, Buffer.alloc(2 * BLOCK), { offset: END - B }), 'EINVAL', 'wraps');
  t.equal(await (await directory(m)).stage(0, one), 'EINVAL');
  t.equal(await a.stage(0, one, stale, READER), 'EINVAL', 'mode before version');
  t.equal(await a.stage(0, Buffer.alloc(5 * BLOCK), stale), 'EINVAL', 'the end before the version');
  for (const flag of [O.O_APPEND, O.O_DIRECT, O.O_SYNC, O.O_DSYNC]) {
    t.equal(await a.stage(0, one, {}, { flags: O.O_RDWR | flag }), 'EINVAL');
  }
  t.equal(await a.stage(0, one, stale), 'ESTALE');
  t.equal(await a.stage(0, one.subarray(1)), 'EINVAL', 'only the last block may be shorter');
  t.equal(await a.stage(4 * BLOCK, one.subarray(0, 99)), 'EINVAL');
  t.equal(await a.stage(0, one, { bufPtr: 8n }), 'EFAULT');
  t.strictSame(await a.blocks(), [0, 5], 'nothing was staged');
  t.equal(await a.stage(4 * BLOCK, one.subarray(0, 100), {}, { flags: O.O_WRONLY, uid: 5 }), 100);
  t.strictSame(await a.blocks(), [1, 4]);
  t.strictSame(a.f.bad(), []);
});

t.test('stage: many transactions, and a source buffer that is too short', async (t) => {
  const m = new FakeMount({ seed: 5, waitChance: 0.1, shortChance: 0.3, dryChance: 0.2 });
  const size = 5 * 1024 * 1024 + 10;
  const a = await offline(m, 'f', size);
  const data = Buffer.from(Array.from({ length: size }, (_, i) => (i * 31 + (i >> 12)) & 255));
  const before = await a.stat();
  t.equal(await a.stage(0, data), size);
  const got = await Promise.all([0, 1, 2, 3, 4, 5].map((i) => a.f.read(i << 20, 1 << 20)));
  t.ok(Buffer.concat(got).equals(data));
  const after = await a.stat();
  t.strictSame([after.dataVersion, after.dataSeq], [RESTORED, before.dataSeq]);
  await a.f.setattr({ valid: SET_SIZE, size: size + 100 });
  t.ok((await a.f.read(size, 100)).every((b) => b === 0), 'zeros follow the staged data');
  t.strictSame(a.f.bad(), []);
});

t.test('stage: the device fills up', async (t) => {
  const m = new FakeMount({ dataBlocks: 1010 });
  const a = await offline(m, 'f', 20 * BLOCK);
  t.equal(await a.stage(0, Buffer.alloc(20 * BLOCK, 1)), 10 * BLOCK, 'what fitted');
  t.equal(await a.stage(10 * BLOCK, Buffer.alloc(BLOCK, 1)), 'ENOSPC');
  t.strictSame(await a.blocks(), [10, 10]);
  t.equal(await a.stage(0, Buffer.alloc(10 * BLOCK, 2)), 10 * BLOCK, 'over what is there');
  t.strictSame(a.f.bad(), []);
});

t.test('move_blocks: validation', async (t) => {
  const m = new FakeMount();
  const from = await archive(m, 'src', Buffer.alloc(4 * BLOCK, 1));
  const part = await archive(m, 'part', Buffer.alloc(BLOCK + 100, 1));
  const away = await offline(m, 'away', 4 * BLOCK);
  const a = await archive(m, 'dst');
  const dir = await directory(m);
  const move = (more: Parameters<Archive['move']>[1], to = a, source = from, uid = 0):
  Promise<number | string> => to.move(source.f, { len: B, ...more }, { ...READER, uid });
  t.equal(await move({ len: 0n, flags: 8n }), 0, 'length 0 is first');
  t.equal(await move({ fromOff: END - 1n, len: 2n, fromFd: -1n }), 'EOVERFLOW');
  t.equal(await move({ toOff: END - B, len: 2n * B }), 'EOVERFLOW');
  t.equal(await move({ fromFd: -1n, flags: 2n }), 'EBADF', 'descriptor before flags');
  t.equal(await move({}, a, a), 'EINVAL', 'the same file');
  t.equal(await move({ flags: 2n }), 'EINVAL');
  t.equal(await retained(a, 1n), 0);
  t.equal(await move({ fromOff: 1n }), 'EPERM', 'retention before alignment');
  t.equal(await retained(a, 0n), 0);
  t.equal(await move({ fromOff: 1n }), 'EINVAL');
  t.equal(await move({ toOff: 1n }), 'EINVAL');
  t.equal(await move({ len: 100n }), 'EINVAL');
  t.equal(await move({ flags: 1n, dataVersion: 99n, fromOff: 8n * B }), 'ESTALE');
  t.equal(await move({ fromOff: 4n * B }, dir), 0, 'at the end before directories');
  t.equal(await move({}, dir), 'EISDIR');
  t.equal(await move({}, a, dir), 0, 'a directory has no bytes to move');
  m.admin = false;
  t.equal(await move({}, a, away, 5), 'EACCES', 'permission before offline');
  m.admin = true;
  t.equal(await retained(from, 1n), 0);
  t.equal(await move({}), 'EPERM', 'out of a file under retention');
  t.equal(await retained(from, 0n), 0);
  t.equal(await move({}, a, away), 'ENODATA');
  t.equal(await move({}, away), 'ENODATA');
  const { dataVersion } = await from.stat();
  t.equal(await move({ flags: 1n, toOff: 4n * B }, away), 'ENOENT', 'past the offline blocks');
  t.equal((await from.stat()).dataVersion, dataVersion + 1n, 'which has changed the source');
  t.equal(await move({ fromOff: B, len: 100n }, a, part), 0, 'a partial last block');
  t.equal((await a.f.attr()).size, 100);
  t.equal(await move({ fromOff: B }), 'EINVAL', 'a block in the way');
  t.strictSame([await from.blocks(), await a.blocks()], [[4, 0], [1, 0]]);
  t.strictSame(a.f.bad(), []);
});

t.test('move_blocks: many extents, in both directions', async (t) => {
  const m = new FakeMount({ seed: 2, waitChance: 0.1 });
  const from = await archive(m, 'src');
  for (let b = 0; b < 50; b++) await from.f.write(b * 2 * BLOCK, Buffer.alloc(BLOCK, b + 1));
  await from.f.write(99 * BLOCK, Buffer.from('the end'));
  const a = await archive(m, 'dst');
  const used = m.alloc.used.size;
  const len = 99n * B + 7n;
  t.equal(await a.move(from.f, { len, toOff: 3n * B }), 0);
  t.strictSame([await from.blocks(), await a.blocks()], [[0, 0], [51, 0]]);
  t.equal((await a.f.attr()).size, 102 * BLOCK + 7);
  t.equal((await from.f.attr()).size, 99 * BLOCK + 7, 'the source keeps its size');
  t.equal((await a.f.read(101 * BLOCK, BLOCK)).readUInt8(0), 50);
  t.equal((await a.f.read(102 * BLOCK, BLOCK)).toString(), 'the end');
  t.equal(await a.release(0, 1000), 0);
  t.equal(await from.release(0, 1000), 0);
  const back = await archive(m, 'new', Buffer.alloc(102 * BLOCK + 7, 3));
  t.equal(await a.move(back.f, { len: 102n * B + 7n, flags: 1n }), 'EINVAL', 'holes are no place');
  t.equal(await a.move(back.f, { fromOff: 3n * B, toOff: 3n * B, len: B, flags: 1n }), 0);
  t.strictSame(await a.blocks(), [1, 50]);
  t.ok(m.alloc.used.size >= used - 51);
  t.strictSame(a.f.bad(), []);
});

t.test('move_blocks: staging replaces preallocated blocks', async (t) => {
  const m = new FakeMount();
  const a = await offline(m, 'f', 8 * BLOCK);
  await a.f.fallocate(1, 2 * BLOCK, 3 * BLOCK);
  const part = await archive(m, 'part', Buffer.alloc(8 * BLOCK, 4));
  const waiting = a.f.read(6 * BLOCK, BLOCK);
  t.equal(await a.move(part.f, { len: 8n * B, flags: 1n }), 0);
  t.ok((await waiting).equals(Buffer.alloc(BLOCK, 4)), 'the waiter continues');
  t.strictSame(await a.blocks(), [8, 0]);
  t.equal((await a.stat()).dataVersion, RESTORED);
  t.strictSame(a.f.bad(), [], 'no block of the device is lost');
});

t.test('move_blocks: bytes past EOF of the source are not moved', async (t) => {
  const m = new FakeMount();
  const from = await archive(m, 'src', Buffer.from('short'));
  const [blkno] = m.alloc.used;
  // an append whose mount died before its commit
  await m.device.write((blkno ?? 0) * BLOCK, Buffer.concat([Buffer.from('short'),
    Buffer.alloc(BLOCK - 5, 9)]));
  m.fs.lockLost(from.f.ino - from.f.ino % 1024, 1024, 0);
  const a = await archive(m, 'dst');
  await a.f.setattr({ valid: SET_SIZE, size: 2 * BLOCK });
  t.equal(await a.move(from.f, { len: 5n }), 0);
  t.ok((await a.f.read(5, BLOCK)).every((b) => b === 0));
});

t.test('punch_offline: validation', async (t) => {
  const m = new FakeMount();
  const a = await offline(m, 'f', 8 * BLOCK);
  const stale = { dataVersion: RESTORED + 1n };
  t.equal(await a.punch(0, 0, { offset: 1n, flags: 1n }, READER), 0, 'length 0 is first');
  t.equal(await a.punch(0, 1, { offset: 1n, flags: 1n }), 'EOVERFLOW');
  t.equal(await a.punch(0, 1, { len: 1n }), 'EOVERFLOW');
  t.equal(await a.punch(0, 2, { offset: END - B }), 'EOVERFLOW');
  t.equal(await a.punch(0, 1, { flags: 1n }, READER), 'EINVAL');
  t.equal(await (await directory(m)).punch(0, 1), 'EINVAL');
  t.equal(await a.punch(0, 1, stale, READER), 'EINVAL', 'mode before version');
  await a.f.setattr({ valid: SET_MODE, mode: 0o100600 });
  m.admin = false;
  t.equal(await a.punch(0, 1, stale, { uid: 5 }), 'EACCES', 'permission before version');
  m.admin = true;
  t.equal(await a.punch(0, 1, stale), 'ESTALE');
  t.equal(await retained(a, 1n), 0);
  t.equal(await a.punch(0, 1, stale), 'ESTALE', 'version before retention');
  t.equal(await a.punch(0, 1), 'EPERM');
  t.equal(await retained(a, 0n), 0);
  t.strictSame(await a.blocks(), [0, 8], 'nothing was punched');
  t.equal(await a.stage(5 * BLOCK, Buffer.alloc(3 * BLOCK, 1)), 3 * BLOCK);
  const waiting = a.f.read(0, 5 * BLOCK);
  t.equal(await a.punch(2, 4), 'EINVAL', 'a block that has space');
  t.strictSame(await a.blocks(), [3, 2], 'what came before it is punched');
  t.equal(await a.punch(0, 2), 0);
  t.ok((await waiting).every((b) => b === 0), 'the waiter sees the hole');
  t.strictSame(a.f.bad(), []);
});

/**
 * Runs `race` once for each delay between its two calls, which it makes by awaiting `pause`.
 * It returns the tested call's result, and whether the files are as either order would leave them.
 */
async function atEachDelay(t: Test, results: (number | string)[],
  race: (m: FakeMount, pause: () => Promise<void>) => Promise<[number | string, boolean]>):
Promise<void> {
  const seen = new Set<number | string>();
  const wrongAt: number[] = [];

  for (let ticks = 0; ticks < 30; ticks++) {
    const m = new FakeMount();
    // The two calls share ticks.
    m.items.lenient = true;
    const [result, isRight] = await race(m, async () => {
      for (let i = 0; i < ticks; i++) await Promise.resolve();
    });
    seen.add(result);
    if (!isRight) wrongAt.push(ticks);
  }

  t.strictSame(wrongAt, [], 'the files are right after every delay');
  t.strictSame([...seen], results, 'the results of the tested call');
}

t.test('punch_offline keeps the blocks of a concurrent fallocate', (t) =>
  atEachDelay(t, ['EINVAL', 0], async (m, pause) => {
    const a = await offline(m, 'f', 3 * BLOCK);

    const punched = a.punch(0, 3);
    await pause();
    await a.f.fallocate(0, 2 * BLOCK, BLOCK);

    return [await punched, await a.punch(2, 1) === 'EINVAL'];
  }));

t.test('move_blocks keeps a concurrent append to the source', (t) =>
  atEachDelay(t, ['EINVAL', 0], async (m, pause) => {
    const from = await archive(m, 'src', Buffer.alloc(100, 1));
    const to = await archive(m, 'dst');
    const appended = Buffer.alloc(100, 2);

    const moved = to.move(from.f, { len: 100n });
    await pause();
    await from.f.write(100, appended);

    return [await moved, (await from.f.read(100, 100)).equals(appended)];
  }));

t.test('move_blocks brings back no data of a concurrent truncate', (t) =>
  atEachDelay(t, [0], async (m, pause) => {
    const from = await archive(m, 'src', Buffer.alloc(BLOCK, 1));
    const to = await archive(m, 'dst');
    const last = 2 * TRUNCATE_BATCH_EXTENTS;
    for (let b = 0; b <= last; b += 2) await to.f.write(b * BLOCK, Buffer.from('old'));

    const moved = to.move(from.f, { len: B, toOff: BigInt(last + 2) * B });
    await pause();
    await to.f.setattr({ valid: SET_SIZE, size: 0 });

    return [await moved, !(await to.f.read(last * BLOCK, BLOCK)).includes('old')];
  }));

t.test('a trim keeps the blocks of a concurrent move past EOF', (t) =>
  atEachDelay(t, ['EINVAL'], async (m, pause) => {
    const staged = Buffer.alloc(BLOCK, 2);
    const from = await archive(m, 'src', staged);
    const to = await archive(m, 'dst', Buffer.alloc(BLOCK, 1));
    await to.f.fallocate(1, BLOCK, BLOCK);
    await to.release(1, 1);

    const moved = to.move(from.f, { len: B, toOff: B, flags: 1n });
    await pause();
    const trimmed = await to.trim(1, 1);

    return [trimmed, await moved === 0 && (await to.f.read(BLOCK, BLOCK)).equals(staged)];
  }));

t.test('concurrent operations', async (t) => {
  const m = new FakeMount({ seed: 6, waitChance: 0.2 });
  const a = await archive(m, 'a', Buffer.alloc(30 * BLOCK, 1));
  const b = await archive(m, 'b');
  const all = Buffer.alloc(30 * BLOCK, 1);
  let left = 0;
  const ends = [
    a.release(0, 10), a.release(5, 10), a.f.read(0, BLOCK), b.move(a.f, { len: 30n * B }),
    errno(a.f.write(20 * BLOCK, Buffer.alloc(BLOCK, 2))), a.stage(0, all.subarray(0, 15 * BLOCK)),
    a.move(b.f, { len: 30n * B }), a.stage(0, all), a.release(29, 1), a.punch(3, 4),
    a.f.setattr({ valid: SET_SIZE, size: 30 * BLOCK + 1 }),
  ].map((p) => {
    left += 1;
    return (p as Promise<unknown>).finally(() => { left -= 1; });
  });
  for (let i = 0; i < 100 && left > 0; i++) {
    await new Promise((resolve) => { setImmediate(resolve); });
    await a.stage(0, all);
  }
  t.equal(left, 0, 'all calls finish once the file is online');
  await Promise.all(ends);
  t.strictSame(a.f.bad(), []);
});
