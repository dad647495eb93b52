/**
 * Turns a catalogue line into two records of `runs.ts`: its head (`head.ts`), and its *body*.
 *
 *   body   the items of the inode in key order, except for entries and backrefs
 *   item   key 32 | length of the value u16 | value
 *
 * Invariants
 *   - an inode keeps the number, data version and data_seq of its line, which thus still identify
 *     the same contents
 *   - a directory that is not plain gets the body of an unfinished one, which `rebuild` completes
 *   - `items.ts` sets the fields that depend on other inodes
 */
import { timestampOf } from '../../../api/file.js';
import { CRC_INIT, crc32c } from '../../../core/crc32c.js';
import {
  BTREE_VALUE_ALIGN, BtreeItem, DATA_EXTENT_TYPE, DIRENT_FIRST_POS, DataExtentVal, FS_ZONE,
  INODE_TYPE, INO_FLAG_RETENTION, Inode, SEF_OFFLINE, SYMLINK_TYPE, XATTR_MAX_PART_SIZE, XATTR_TYPE,
  Xattr,
} from '../../../core/format.js';
import { toU64 } from '../../../core/u64.js';
import { rdevFromUser } from '../../../fs/inode.js';
import type { InodeTime } from '../../../fs/inode_item.js';
import { InodeRec, S_IFDIR, encodeInode } from '../../../fs/inode_item.js';
import { KEY_BYTES, makeKey, newKey } from '../../../tools/check/keys.js';
import { BoundedCache } from '../../../util/bounded_cache.js';
import { viewOf } from '../../../util/bytes.js';
import type { InodeLine, Tombstone } from '../../catalogue/line.js';
import { ROOT_INO, isSafeName } from '../../catalogue/line.js';
import type { Contents } from '../../restore/contents.js';
import { holesOf } from '../../restore/contents.js';
import { pinOwnerOf } from '../../restore/recovered_pins.js';
import { UNFINISHED_MODE } from '../../restore/tree.js';
import { RunBuffer } from '../../../tools/rewrite/runs.js';
import { typeOf } from '../../volume/file_type.js';
import { BLOCK_BYTES } from '../../volume/volume.js';
import { KIND, putHead, putKind } from './head.js';
import type { Plain } from './plain.js';
import { asPlain } from './plain.js';

/** The offset of the value in an item. */
export const ITEM_VALUE = KEY_BYTES + 2;
const CACHED_NAMES = 1000;
const BARE: Plain = { contents: null, xattrs: new Map() };

const OFFLINE_EXTENT = new Uint8Array(DataExtentVal.size);
DataExtentVal.write(viewOf(OFFLINE_EXTENT), 0, { blkno: 0, flags: SEF_OFFLINE });

/** The space that an item takes in a btree leaf. */
export const leafBytesOf = (valueBytes: number): number =>
  BtreeItem.size + Math.ceil(valueBytes / BTREE_VALUE_ALIGN) * BTREE_VALUE_ALIGN;

export function setProject(inode: InodeRec, project: bigint): void {
  inode.projLo = Number(project & 0xffffffffn);
  inode.projHi = Number(project >> 32n);
}

function timeOf(ns: bigint): InodeTime {
  const { sec, nsec } = timestampOf(ns);
  return { sec: Number(sec), nsec };
}

/** In blocks, ascending. */
function offlineExtents(line: InodeLine, { record }: Contents): [start: number, end: number][] {
  const end = Math.ceil(Number(line.size) / BLOCK_BYTES);
  const holes = [...holesOf(line, record)]
    .map(([at, length]) => [Number(at) / BLOCK_BYTES, Number(at + length) / BLOCK_BYTES] as const)
    .sort(([a], [b]) => a - b);
  holes.push([end, end]);

  const extents: [number, number][] = [];
  let next = 0;
  for (const [from, to] of holes) {
    if (from > next) extents.push([next, from]);
    next = Math.max(next, to);
  }
  return extents;
}

/** The bytes of the file in each container, as its last record with that container has them. */
function referencesOf(contents: Contents | null): Map<bigint, number> {
  const references = new Map<bigint, number>();
  for (const { segments } of contents === null ? [] : [...contents.kept, contents.record]) {
    for (const { container, length } of segments) references.set(container, length);
  }
  return references;
}

function unfinishedDirectory(line: InodeLine): InodeLine {
  return { ...line, mode: S_IFDIR | UNFINISHED_MODE, uid: 0, gid: 0, rdev: 0n, version: 0n,
    dataSeq: 0n, retention: false, atime: 0n, mtime: 0n, ctime: 0n, crtime: 0n };
}

export class Encoder {
  readonly heads = new RunBuffer();
  readonly bodies = new RunBuffer();
  private readonly names = new BoundedCache<string, { bytes: Buffer; hash: number }>(CACHED_NAMES);
  private readonly key = newKey();
  private readonly keyBytes = new Uint8Array(this.key.buffer);
  private readonly inodeValue = new Uint8Array(Inode.size);
  private readonly inodeView = viewOf(this.inodeValue);
  /** Of the current body. */
  private itemBytes = 0;

  constructor(private readonly fmtVers: number) {}

  /**
   * @param age lower for a later line
   * @param own for a file of the manager, whose xattrs a recovery would drop
   */
  add(line: InodeLine | Tombstone, age: number, lineChars: number, own?: Plain): void {
    this.heads.begin(line.ino, age);
    if ('deleted' in line) {
      putKind(this.heads, KIND.deleted);
      return;
    }

    const isDirectory = typeOf(line) === 'directory';
    const plain = own ?? asPlain(line, this.fmtVers);
    this.itemBytes = 0;
    if (plain !== null) this.addBody(line, age, plain);
    else if (isDirectory) this.addBody(unfinishedDirectory(line), age, BARE);

    // As in `Snapshot`, the root has no name, and any other directory only its first.
    const isRoot = line.ino === ROOT_INO;
    const named = isRoot ? [] : line.links.slice(0, isDirectory ? 1 : undefined);
    const links = named.filter(({ name }) => isSafeName(name)).sort((a, b) => a.dir - b.dir);
    const names = isRoot ? 0 : Math.max(1, named.length);

    let kind: number = plain === null ? KIND.undecided : KIND.plain;
    if (links.length < names) kind = KIND.stray;
    else if (line.incomplete === true) kind = KIND.incomplete;

    const { contents, xattrs } = plain ?? BARE;
    const pinOwners = [...xattrs.keys()].map(pinOwnerOf).filter((uid) => uid !== null);
    putHead(this.heads, line, { kind, names, links, pinOwners, itemBytes: this.itemBytes, lineChars,
      segments: contents?.record.segments ?? [], references: referencesOf(contents) });
  }

  addInvalid(ino: number, age: number): void {
    this.heads.begin(ino, age);
    putKind(this.heads, KIND.invalid);
  }

  private addBody(line: InodeLine, age: number, { contents, xattrs }: Plain): void {
    const { ino } = line;
    const extents = contents === null ? [] : offlineExtents(line, contents);
    const target = typeOf(line) === 'symlink' ? Buffer.concat([line.target, Buffer.of(0)]) : null;

    const inode = this.inodeOf(line);
    inode.size = target?.length ?? inode.size;
    inode.offlineBlocks = extents.reduce((sum, [start, end]) => sum + end - start, 0);
    inode.nextXattrId = xattrs.size;

    this.bodies.begin(ino, age);
    const length = encodeInode(this.inodeView, this.fmtVers, inode);
    makeKey(this.key, FS_ZONE, ino, INODE_TYPE);
    this.putItem(this.inodeValue.subarray(0, length));

    this.putXattrs(ino, xattrs);
    for (let nr = 0; nr * XATTR_MAX_PART_SIZE < (target?.length ?? 0); nr++) {
      makeKey(this.key, FS_ZONE, ino, SYMLINK_TYPE, nr);
      this.putPart(target as Buffer, nr);
    }
    for (const [start, end] of extents) {
      makeKey(this.key, FS_ZONE, ino, DATA_EXTENT_TYPE, end - 1, end - start);
      this.putItem(OFFLINE_EXTENT);
    }
  }

  private inodeOf(line: InodeLine): InodeRec {
    const type = typeOf(line);
    const inode = new InodeRec();
    inode.size = type === 'file' ? Number(line.size) : 0;
    inode.dataSeq = Number(line.dataSeq);
    inode.dataVersion = toU64(line.version);
    inode.nextReaddirPos = DIRENT_FIRST_POS;
    inode.nlink = line.links.length;
    inode.uid = line.uid;
    inode.gid = line.gid;
    inode.mode = line.mode;
    inode.rdev = rdevFromUser(Number(line.rdev));
    inode.flags = line.retention ? INO_FLAG_RETENTION : 0;
    inode.setAtime(timeOf(line.atime));
    inode.setMtime(timeOf(line.mtime));
    inode.setCtime(timeOf(line.ctime));
    // Only the lines of files and directories have a crtime.
    inode.setCrtime(timeOf(type === 'file' || type === 'directory' ? line.crtime : line.ctime));
    setProject(inode, line.project);
    return inode;
  }

  private putXattrs(ino: number, xattrs: Plain['xattrs']): void {
    const sorted = [...xattrs].map(([text, value]) => ({ name: this.nameOf(text), value }))
      .sort((a, b) => a.name.hash - b.name.hash);

    for (const [id, { name, value }] of sorted.entries()) {
      const whole = Buffer.allocUnsafe(Xattr.size + name.bytes.length + value.length);
      whole.writeUInt32LE(value.length | (name.bytes.length << 16), 0);
      whole.writeUInt32LE(0, 4);
      whole.set(name.bytes, Xattr.size);
      whole.set(value, Xattr.size + name.bytes.length);

      for (let nr = 0; nr * XATTR_MAX_PART_SIZE < whole.length; nr++) {
        makeKey(this.key, FS_ZONE, ino, XATTR_TYPE, name.hash, id, nr);
        this.putPart(whole, nr);
      }
    }
  }

  private nameOf(text: string): { bytes: Buffer; hash: number } {
    return this.names.getOrCompute(text, () => {
      const bytes = Buffer.from(text, 'latin1');
      return { bytes, hash: crc32c(CRC_INIT, bytes) };
    });
  }

  /** Xattrs and symlink targets are split alike. */
  private putPart(whole: Buffer, nr: number): void {
    const start = nr * XATTR_MAX_PART_SIZE;
    this.putItem(whole.length <= XATTR_MAX_PART_SIZE ? whole
      : whole.subarray(start, start + XATTR_MAX_PART_SIZE));
  }

  /** Adds an item with the current key. */
  private putItem(value: Uint8Array): void {
    const { bodies } = this;
    const at = bodies.extend(ITEM_VALUE + value.length);
    bodies.bytes.set(this.keyBytes, at);
    bodies.view.setUint16(at + KEY_BYTES, value.length, true);
    bodies.bytes.set(value, at + ITEM_VALUE);
    this.itemBytes += leafBytesOf(value.length);
  }
}
