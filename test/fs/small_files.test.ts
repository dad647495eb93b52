/**
 * Small files are read from memory after a write, but only while the cached data equals what other
 * mounts would read.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { SMALL_FILE_BYTES, SmallFiles } from '../../host/fs/small_files.js';
import { SET_MODE, SET_SIZE } from '../../host/fs/vfs.js';
import { SimArchive } from '../lib/simarchive.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

t.setTimeout(240_000);

const UNIT = 4096;
const MIB = 1 << 20;
const SIZE = 2 * UNIT + 100;

const of = (byte: number, lenBytes = SIZE): Buffer => Buffer.alloc(lenBytes, byte);

void t.test('written data stays cached until another mount may have changed it', async (t) => {
  const w = new SimWorld(3);
  const v = await simVolume(w);
  const m = await w.run(SimMount.start(w.host(1), v));
  const other = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
  const { kernel: k } = m;
  const archive = new SimArchive(m);
  const ino = await w.run(k.writeFile(ROOT_INO, 'f', of(1)));
  await w.run(k.fsync(ino));

  /** Reads all of the file. @returns how often the device was asked */
  const read = async (expected: Uint8Array, what: string, by = m): Promise<number> => {
    const before = v.data.stats.reads;
    const bytes = await w.run(by.kernel.read(ino, 0, 4 * SIZE));
    t.strictSame(Buffer.from(bytes).equals(Buffer.from(expected)), true, what);
    return v.data.stats.reads - before;
  };
  t.equal(await read(of(1), 'after an fsync'), 0, 'no device read');
  t.strictSame(Buffer.from(await w.run(k.read(ino, UNIT, 10))), of(1, 10), 'a part');
  await w.run(k.setattr(ino, { valid: SET_MODE, mode: 0o600 }));
  t.equal(await read(of(1), 'with another mode'), 0, 'other attributes change nothing');
  const before = v.data.stats.reads;
  await w.run(k.readBy(ino, 0, SIZE, true));
  t.ok(v.data.stats.reads > before, 'a direct read uses the device');

  await w.run(k.setattr(ino, { valid: SET_SIZE, size: 50 }));
  await w.run(k.setattr(ino, { valid: SET_SIZE, size: 2 * UNIT }));
  await w.run(k.fsync(ino));
  await read(Buffer.concat([of(1, 50), of(0, 2 * UNIT - 50)]), 'shorter and longer again');

  await w.run(k.write(ino, 0, of(2)));
  await w.run(k.fsync(ino));
  await read(of(2), 'written again');
  await w.run(k.write(ino, 7, of(3, 1)));
  await w.run(k.fsync(ino));
  await read(Buffer.concat([of(2, 7), of(3, 1), of(2, SIZE - 8)]), 'one byte changed');

  await w.run(k.write(ino, 0, of(4)));
  await w.run(k.fsync(ino));
  await w.run(other.kernel.lookup(ROOT_INO, 'f'));
  await read(of(4), 'on another mount', other);
  await w.run(other.kernel.write(ino, 0, of(5)));
  await w.run(other.kernel.fsync(ino));
  await read(of(5), 'changed there');

  await w.run(k.write(ino, 0, of(6)));
  await w.run(k.fsync(ino));
  const { dataVersion } = await w.run(archive.stat(ino));
  await w.run(archive.release(ino, 0, 3, dataVersion));
  await w.run(k.fsync(ROOT_INO));
  await w.run(archive.stage(ino, 0, of(7), dataVersion));
  await w.run(k.fsync(ino));
  await read(of(7), 'staged, though with other contents');

  await w.run(k.write(ino, 0, of(8)));
  const from = await w.run(k.writeFile(ROOT_INO, 'g', of(9, 3 * UNIT)));
  const { dataVersion: version } = await w.run(archive.stat(ino));
  await w.run(archive.release(ino, 0, 3, version));
  await w.run(archive.move(from, ino, { fromBlock: 0, toBlock: 0, lenBlocks: 3,
    stageVersion: version }));
  await w.run(k.fsync(ino));
  t.strictSame(Buffer.from(await w.run(k.read(ino, 0, SIZE))), of(9), 'staged by moving blocks');
  await w.run(other.unmount());

  const late = await w.run(k.writeFile(ROOT_INO, 'h', of(10)));
  await w.run(k.fsync(late));
  const dying = await w.run(SimMount.start(w.host(2), v, { slotNr: null }));
  await w.run(dying.kernel.lookup(ROOT_INO, 'h'));
  await w.run(dying.kernel.write(late, 0, of(11)));
  // enough for the buffer to bring all to the device, though no commit does
  const { ino: big } = await w.run(dying.kernel.create(ROOT_INO, 'big'));
  for (let i = 0; i < 6; i++) await w.run(dying.kernel.write(big, i * MIB, of(1, MIB)));
  await w.run(w.clock.sleep(100));
  dying.crash();
  const there = await w.run(k.readBy(late, 0, SIZE, true));
  t.equal(there[0], 11, 'a mount wrote in place before it died');
  t.strictSame(await w.run(k.read(late, 0, SIZE)), there, 'and all readers see its bytes');
  await w.run(m.unmount());
});

void t.test('the oldest files are evicted', (t) => {
  const files = new SmallFiles();
  const into = new Uint8Array(4 * UNIT);
  // sizes that do not fill the ring evenly
  const sizes = Array.from({ length: 9000 }, (_, i) => 1 + i * 6151 % SMALL_FILE_BYTES);
  let kept = 0;
  sizes.forEach((lenBytes, i) => { files.put(i, 1, 100 * i, of(i % 251, lenBytes)); });
  for (const [i, lenBytes] of sizes.entries()) {
    const blocks = Math.ceil(lenBytes / UNIT);
    if (!files.read(i, 1, 100 * i, into.subarray(0, blocks * UNIT))) {
      if (kept > 0) t.fail(`${i} is gone, an older one is there`);
      continue;
    }
    kept += 1;
    const expected = Buffer.concat([of(i % 251, lenBytes), of(0, blocks * UNIT - lenBytes)]);
    if (!expected.equals(into.subarray(0, blocks * UNIT))) t.fail(`${i} has other contents`);
  }
  t.ok(kept > 1000 && kept < sizes.length, `${kept} are kept`);
  const last = sizes.length - 1;
  const blocks = Math.ceil((sizes[last] ?? 0) / UNIT);
  const read = (version: number, blkno: number, nr: number): boolean =>
    files.read(last, version, blkno, into.subarray(0, nr * UNIT));
  t.ok(read(1, 100 * last, blocks));
  t.notOk(read(2, 100 * last, blocks), 'another version');
  t.notOk(read(1, 100 * last - 1, 1), 'a block before it');
  t.notOk(read(1, 100 * last + blocks, 1), 'a block after it');
  t.notOk(read(1, 100 * last, blocks + 1), 'more than there is');
  files.drop(last, 1);
  t.notOk(read(1, 100 * last, blocks), 'its lock went away');
  t.end();
});
