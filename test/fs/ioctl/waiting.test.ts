/**
 * DATA_WAITING and DATA_WAIT_ERR: checks, order, continuation, and which waiters an error fails.
 */
import koffi from 'koffi';
import t from 'tap';
import { DataWaitingEntry } from '../../../host/fs/ioctl/table.js';
import { SET_SIZE } from '../../../host/fs/vfs.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { Archive, BLOCK, ioctl } from '../../lib/archive.js';
import { File } from '../../lib/fakefile.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';
import { SHORT_WAIT_MS, until } from '../../lib/until.js';

const END = 2n ** 64n;

async function offline(m: FakeMount, name: string, lenBlocks: number): Promise<Archive> {
  const out = newEntry();
  await m.run((op) => {
    m.fs.create(op, m.caller, 1, nameOf(name), 0o100644, 0, 0, out, newOpen());
  });
  const a = new Archive(new File(m, out.ino));
  if (lenBlocks > 0 && await a.restore(lenBlocks * BLOCK) !== 0) throw new Error('not restored');
  return a;
}

async function list(m: FakeMount, fields: Record<string, bigint | number>):
Promise<string[] | string> {
  const buffer = Buffer.alloc(DataWaitingEntry.size * 100, 0xee);
  const { result } = await ioctl(m, 1, 'DATA_WAITING',
    { entsPtr: koffi.address(buffer), entsNr: 100, ...fields });
  if (typeof result === 'string') return result;
  if (!buffer.subarray(result * DataWaitingEntry.size).every((b) => b === 0xee)) return 'too much';
  return DataWaitingEntry.decodeAll(buffer, result)
    .map(({ ino, iblock, op }) => `${ino} ${iblock} ${op}`);
}

t.test('listing data waiters', async (t) => {
  const m = new FakeMount();
  const [a, b] = [await offline(m, 'a', 9), await offline(m, 'b', 9)];
  t.strictSame(await list(m, { flags: 1n }), 'EINVAL');
  t.strictSame(await list(m, {}), []);
  t.equal(await a.stage(0, Buffer.alloc(2 * BLOCK, 1)), 2 * BLOCK);
  const ends = [
    b.f.read(5 * BLOCK, 10), a.f.read(7 * BLOCK, 10), a.f.read(7 * BLOCK + 9, 10),
    a.f.write(0, Buffer.from('x')), a.f.setattr({ valid: SET_SIZE, size: 3 * BLOCK }),
  ];
  await until(() => m.fs.waiters.of(a.f.ino).length === 4 && m.fs.waiters.of(b.f.ino).length === 1,
    'five waiters', SHORT_WAIT_MS);
  const all = [`${a.f.ino} 2 6`, `${a.f.ino} 7 1`, `${b.f.ino} 5 1`];
  t.strictSame(await list(m, {}), all, 'in order, once for each block, kinds together');
  t.strictSame(await list(m, { entsNr: 2 }), all.slice(0, 2));
  t.strictSame(await list(m, { entsNr: 0 }), []);
  const ino = BigInt(a.f.ino);
  t.strictSame(await list(m, { afterIno: ino, afterIblock: 2n }), all.slice(1), 'strictly after');
  t.strictSame(await list(m, { afterIno: ino, afterIblock: END - 1n }), all.slice(2));
  t.strictSame(await list(m, { afterIno: ino - 1n, afterIblock: END - 1n }), all);
  t.strictSame(await list(m, { afterIno: END - 1n }), []);
  t.strictSame(await list(m, { entsPtr: 8n }), 'EFAULT');

  t.equal(await a.stage(7 * BLOCK, Buffer.alloc(BLOCK, 1)), BLOCK);
  await Promise.all(ends.slice(1, 3));
  t.strictSame(await list(m, {}), [all[0], all[2]], 'only waiters of a staged block continue');
  t.equal(await a.stage(0, Buffer.alloc(9 * BLOCK, 1)), 9 * BLOCK);
  t.equal(await b.stage(0, Buffer.alloc(9 * BLOCK, 1)), 9 * BLOCK);
  await Promise.all(ends);
  t.strictSame(await list(m, {}), []);
});

t.test('failing data waiters with an error', async (t) => {
  const m = new FakeMount();
  const a = await offline(m, 'a', 6);
  const empty = await offline(m, 'empty', 0);
  const fail = async (more: Record<string, bigint>): Promise<number | string> =>
    (await ioctl(m, 1, 'DATA_WAIT_ERR', {
      ino: BigInt(a.f.ino), count: BigInt(6 * BLOCK), op: 1n, err: -5n, ...more,
    })).result;
  m.admin = false;
  t.equal(await fail({ count: 0n }), 'EPERM', 'capability before count');
  m.admin = true;
  t.equal(await fail({ count: 0n, op: 8n, err: 1n }), 0, 'count before the others');
  for (const op of [8n, 1n << 10n]) t.equal(await fail({ op }), 'EINVAL');
  t.equal(await fail({ op: 1n << 11n }), 0, 'ignored bits');
  for (const err of [0n, 5n, -4096n]) t.equal(await fail({ err }), 'EINVAL');
  t.equal(await fail({ err: -4095n }), 0);
  t.equal(await fail({ offset: END - 1n, count: 2n }), 'EINVAL');
  t.equal(await fail({ ino: 2n ** 50n }), 'ESTALE');
  t.equal(await fail({ ino: END - 1n }), 'ESTALE');
  t.equal(await fail({ ino: 2n ** 50n, op: 8n }), 'EINVAL', 'op before inode');
  m.openMap.set(1);
  t.equal(await fail({ ino: 1n }), 'EINVAL', 'a directory');
  t.equal(await fail({ ino: BigInt(empty.f.ino) }), 0);

  const read = (block: number): Promise<number> => a.f.read(block * BLOCK, BLOCK)
    .then(() => 0, (e: unknown) => asScoutfsError(e).errnoNr);
  const ends = [0, 2, 4].map(read);
  await until(() => m.fs.waiters.of(a.f.ino).length === 3, 'three waiters', SHORT_WAIT_MS);
  t.equal(await fail({ op: 6n }), 0, 'other kinds');
  t.equal(await fail({ offset: BigInt(BLOCK), count: BigInt(BLOCK) }), 0, 'between them');
  t.equal(await fail({ offset: BigInt(2 * BLOCK + 1), count: 1n, err: -116n }), 1);
  t.equal(await ends[1], 116, 'an errno without a name here');
  t.equal(await fail({ dataVersion: 99n, err: -2n }), 2, 'the version does not count');
  t.strictSame(await Promise.all([ends[0], ends[2]]), [2, 2]);
  const later = read(0);
  await until(() => m.fs.waiters.of(a.f.ino).length === 1, 'one waiter', SHORT_WAIT_MS);
  t.equal(await fail({ err: -600n }), 1);
  t.equal(await later, 5, 'what the kernel does not pass on is EIO');
});
