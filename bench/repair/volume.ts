/**
 * Writes a volume with any number of small files directly, through the rebuild writer.
 *
 * Directories below the root have 1,000 files each. Every file has one data block, and every
 * fourth has an xattr. The data device stays empty.
 */
import { CRC_INIT, crc32c } from '../../host/core/crc32c.js';
import { DATA_DEV_START_BLKNO, DATA_EXTENT_TYPE, DIRENT_FIRST_POS, DT_DIR, DT_REG, DataExtentVal,
  FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE, INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE, ROOT_INO,
  SUPER_BLKNO, XATTR_TYPE } from '../../host/core/format.js';
import { writeBlock } from '../../host/disk/block.js';
import { mkfs } from '../../host/tools/mkfs.js';
import { superBlockOf, writeVolume } from '../../host/tools/rewrite/rewrite.js';
import type { Item } from '../../host/tools/rewrite/tree.js';
import { inodeId, inodeValue } from '../../host/tools/repair/inode.js';
import { keyOf, linkIds, linkValue, makeId } from '../../host/tools/repair/version.js';
import type { Id, Link } from '../../host/tools/repair/version.js';
import { realClock } from '../../host/env/clock.js';
import type { Device } from '../../host/env/device.js';
import { realRandom } from '../../host/env/random.js';
import { viewOf } from '../../host/util/bytes.js';

export const FILES_PER_DIR = 1000;
const FIRST_INO = 1024;
const XATTR_NAME = Buffer.from('user.note');
const NOTHING = new Uint8Array(0);
const TIME = { sec: 1_700_000_000n, nsec: 0 };

const item = (id: Id, value: Uint8Array = NOTHING): Item => ({ key: keyOf(id), seq: 1, value });
/** Directory `d` is followed by its files. Each directory is one transaction. */
const dirIno = (d: number): number => FIRST_INO + d * (FILES_PER_DIR + 1);
const seqOf = (ino: number): number =>
  1 + Math.floor(Math.max(0, ino - FIRST_INO) / (FILES_PER_DIR + 1));

function inode(ino: number, mode: number, size: number, nlink: number, entries: number): Item {
  return item(inodeId(ino), inodeValue({
    size, metaSeq: seqOf(ino), dataSeq: seqOf(ino), dataVersion: 1, offlineBlocks: 0,
    onlineBlocks: entries === 0 ? 1 : 0, nextReaddirPos: DIRENT_FIRST_POS + entries,
    nextXattrId: entries === 0 && ino % 4 === 0 ? 1 : 0, version: 1, nlink, uid: 0, gid: 0, mode,
    rdev: 0, flags: 0, atime: TIME, ctime: TIME, mtime: TIME, crtime: TIME, proj: 0,
  }, 2));
}

function entriesOf(dir: number, nr: number, dt: number, inoOf: (i: number) => number): Link[] {
  return Array.from({ length: nr }, (_, i) =>
    ({ dir, ino: inoOf(i), pos: DIRENT_FIRST_POS + i, dt, name: Buffer.from(`name-${inoOf(i)}`) }));
}

const backref = (link: Link): Item => item(linkIds(link)[2], linkValue(link));

function* directory(ino: number, links: readonly Link[]): Generator<Item> {
  const subdirs = links.filter((link) => link.dt === DT_DIR).length;
  const size = links.reduce((n, link) => n + link.name.length, 0);
  yield inode(ino, 0o040755, size, 2 + subdirs, links.length);
  const entries = links.map((link) => ({ ids: linkIds(link), value: linkValue(link) }));
  for (const e of entries.toSorted((a, b) => (a.ids[0] < b.ids[0] ? -1 : 1))) {
    yield item(e.ids[0], e.value);
  }
  for (const e of entries) yield item(e.ids[1], e.value);
}

function* file(link: Link): Generator<Item> {
  const { ino } = link;
  yield inode(ino, 0o100644, 3000, 1, 0);
  if (ino % 4 === 0) {
    const head = Uint8Array.of(40, 0, XATTR_NAME.length, 0, 0, 0, 0, 0);
    yield item(makeId(FS_ZONE, ino, XATTR_TYPE, crc32c(CRC_INIT, XATTR_NAME)),
      Buffer.concat([head, XATTR_NAME, Buffer.alloc(40, 'x')]));
  }
  yield backref(link);
  const extent = new Uint8Array(DataExtentVal.size);
  DataExtentVal.write(viewOf(extent), 0, { blkno: DATA_DEV_START_BLKNO + ino, flags: 0 });
  yield item(makeId(FS_ZONE, ino, DATA_EXTENT_TYPE, 0, 1), extent);
}

function* items(dirs: number): Generator<Item> {
  yield item(makeId(INODE_INDEX_ZONE, 0, INODE_INDEX_META_SEQ_TYPE, seqOf(ROOT_INO), ROOT_INO));
  for (const type of [INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_DATA_SEQ_TYPE]) {
    for (let ino = FIRST_INO; ino < dirIno(dirs); ino++) {
      if (type === INODE_INDEX_DATA_SEQ_TYPE && ino === dirIno(seqOf(ino) - 1)) continue;
      yield item(makeId(INODE_INDEX_ZONE, 0, type, seqOf(ino), ino));
    }
  }
  const top = entriesOf(ROOT_INO, dirs, DT_DIR, dirIno);
  yield* directory(ROOT_INO, top);
  for (const dir of top) {
    const files = entriesOf(dir.ino, FILES_PER_DIR, DT_REG, (i) => dir.ino + 1 + i);
    yield* directory(dir.ino, files);
    yield backref(dir);
    for (const link of files) yield* file(link);
  }
}

export async function makeVolume(meta: Device, data: Device, dirs: number): Promise<void> {
  const empty = await mkfs(meta, data,
    { slots: [{ nr: 0, addr: 0x7f000001, port: 12345 }], allowSmallSize: true },
    { clock: realClock, random: realRandom, remark: () => undefined });
  const inodeCount = 1 + dirs * (FILES_PER_DIR + 1);
  const source = { items: items(dirs), inodeCount, maxSeq: dirs + 1 };
  const { sb } = await writeVolume(source, { ...empty, nextIno: dirIno(dirs) },
    { write: (blkno, block) => writeBlock(meta, 'large', blkno, block) },
    { ...empty, random: realRandom });
  await writeBlock(meta, 'small', SUPER_BLKNO, superBlockOf(sb));
  await meta.flush();
}
