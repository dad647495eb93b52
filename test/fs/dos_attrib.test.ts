/** The offline bit in every form of `user.DOSATTRIB`, and which callers get it. */
import t from 'tap';
import { DosAttrib, withOfflineBit } from '../../host/fs/dos_attrib.js';
import type { Inodes } from '../../host/fs/inode.js';
import type { Xattrs } from '../../host/fs/xattr.js';
import type { Op } from '../../host/mount/op.js';

const TIME = '665544332211d001';
const zeros = (bytes: number): string => '00'.repeat(bytes);
const hex = (bytes: Uint8Array | null): string | null =>
  bytes && Buffer.from(bytes).toString('hex');
const bytesOf = (text: string): Buffer => Buffer.from(text, 'hex');

/** Attributes 0x22 and 0x1022. The numbered versions are the output of Samba 4.17's encoder. */
const FORMS = {
  string: ['3078323200', '30783130323200'],
  1: [`30783232000001000100000022000000${zeros(20)}${TIME}${zeros(8)}`,
    `30783130323200000100010022100000${zeros(20)}${TIME}${zeros(8)}`],
  2: [`3078323200000200020000000000000022000000${zeros(20)}${TIME}${zeros(17)}`,
    `3078313032320000020002000000000022100000${zeros(20)}${TIME}${zeros(17)}`],
  3: [`3078323200000300030000001100000022000000${zeros(20)}${TIME}${zeros(8)}`,
    `3078313032320000030003001100000022100000${zeros(20)}${TIME}${zeros(8)}`],
  4: [`00000400040000001100000022000000${zeros(8)}${TIME}`,
    `00000400040000001100000022100000${zeros(8)}${TIME}`],
  5: [`00000500050000001100000022000000${TIME}`, `00000500050000001100000022100000${TIME}`],
} as const;

t.test('every form', async (t) => {
  for (const [name, [online, offline]] of Object.entries(FORMS)) {
    for (const value of [online, offline]) {
      t.equal(hex(withOfflineBit(bytesOf(value), true)), offline, `${name}: set`);
      t.equal(hex(withOfflineBit(bytesOf(value), false)), online, `${name}: cleared`);
    }
  }

  for (const value of ['', '00', '68656c6c6f', '000006000600000011000000220000000000',
    FORMS[5][0].slice(0, 28)]) {
    t.equal(hex(withOfflineBit(bytesOf(value), true)), value, 'an unknown form stays as it is');
  }
});

t.test('the bit is never stored or copied', async (t) => {
  const [online, offline] = FORMS[5];
  const op = { lockInode: () => 0 } as unknown as Op;
  const fileWith = (offlineBlocks: number, stored?: string): DosAttrib => new DosAttrib(
    { read: () => ({ offlineBlocks }) } as unknown as Inodes,
    { find: () => (stored === undefined ? null : { value: bytesOf(stored) }) } as unknown as Xattrs);

  t.equal(hex(fileWith(1, online).get(op, 2, () => true)), offline);
  t.equal(hex(fileWith(1, online).get(op, 2, () => false)), online, 'only Samba gets it');
  t.equal(hex(fileWith(0, offline).get(op, 2, () => true)), online, 'a stale bit is hidden');
  t.equal(Buffer.from(fileWith(1).get(op, 2, () => false) ?? []).toString(), '0x1000\0');
  t.equal(fileWith(0).get(op, 2, () => true), null);

  t.equal(hex(fileWith(1).valueToStore(op, 2, bytesOf(offline))), online);
  t.equal(hex(fileWith(0).valueToStore(op, 2, bytesOf(offline))), offline,
    "an online file keeps another file system's value");
});
