/**
 * Reads the items in the intact sectors of a leaf that fails its checksum.
 *
 * A single flipped bit is found from the checksum, and corrected. Otherwise the items have no
 * checksum, so the damage must be located before they are used: the leaf must have sectors that
 * cannot be read, or that are zeros or noise where the structure requires other bytes. Items that
 * touch any such sector are dropped. If one of the others is invalid, the damage is of another
 * kind, such as a torn write, and nothing in the leaf is used.
 *
 *  ╒════════╤═══════╤══════════╤════════╤════════════╕
 *  │ header │ items │ free gap │ values │ hash table │   without the header, the hash table
 *  ╘════════╧═══════╧══════════╧════════╧════════════╛   gives the number of items
 */
import { CRC_INIT, crc32c, flippedBit } from '../../core/crc32c.js';
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BLOCK_SM_SIZE, BTREE_LEAF_ITEM_HASH_BYTES,
  BTREE_LEAF_ITEM_HASH_NR, BTREE_VALUE_ALIGN, BtreeBlock, DATA_EXTENT_TYPE, FS_ZONE, INODE_TYPE,
  ITEM_FLAG_DELETION, QUOTA_ZONE, SEF_UNKNOWN, XATTR_TYPE, Xattr } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import { fnv1a64 } from '../../core/hash.js';
import { leafHashBucket } from '../../core/keys.js';
import type { Device } from '../../env/device.js';
import { blockCrc, newBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { popcount } from '../check/accounting.js';
import { BLOCK_ITEMS_MAX, BtreeBlockCheck, ITEM_BYTES, ITEM_FLAGS, ITEM_KEY, ITEM_VAL_LEN,
  ITEM_VAL_OFF } from '../check/btree.js';
import type { Child } from '../check/cursor.js';
import { dtOfMode } from '../check/dir.js';
import { hasValidTimes } from '../check/inode.js';
import { itemProblem } from '../check/items.js';
import { KEY_BYTES, num } from '../check/keys.js';
import { hashBuckets } from '../../disk/tree.js';
import { rangeOfChild } from './gaps.js';
import { fourthOfId, isEntryType, isStored, keyOf, linkOf, secondOfId, typeOfId, versionAt,
  zoneOfId } from './version.js';
import type { Id, Stored, Version } from './version.js';

const SECTOR_BYTES = 512;
const HASH_START = BLOCK_LG_SIZE - BTREE_LEAF_ITEM_HASH_BYTES;
const INODE_MODE = 84;
const CRC_BYTES = 4;
/** Far more than a lookup needs in a full leaf. */
const PROBES_MAX = 400;
/** Except in long xattrs, 4 KiB of a leaf have far more zero bytes; random data has 16. */
const ZEROS_LEAST = 48;

export interface Torn {
  items: Version[];
  /** Items of which only the key and the seq are left. */
  withoutValue: Version[];
  /** The two lists have every key of the leaf. */
  hasAllKeys: boolean;
  /** False if the hash table shows that a key was not among the lost ones. */
  mayLack: (id: Id) => boolean;
  /** The value area without the values of `items`; undefined if it may be damaged. */
  loose: Buffer | undefined;
}

const isZero = (bytes: Uint8Array): boolean => bytes.every((b) => b === 0);

/** Reads a block in small pieces; those that fail are left zero. */
export function readPieces(dev: Device, blkno: number):
    { bytes: Uint8Array; hasFailed: boolean } {
  const bytes = newBlock('large');
  let hasFailed = false;
  for (let at = 0; at < BLOCK_LG_SIZE; at += BLOCK_SM_SIZE) {
    const piece = bytes.subarray(at, at + BLOCK_SM_SIZE);
    try {
      dev.readSync(blkno * BLOCK_LG_SIZE + at, piece);
    } catch {
      piece.fill(0);
      hasFailed = true;
    }
  }
  return { bytes, hasFailed };
}

/** Whether a value agrees with its key and with itself. */
function isPlausible(item: Stored): boolean {
  const { id, value } = item;
  const [type, v] = [typeOfId(id), viewOf(value)];
  if (zoneOfId(id) === QUOTA_ZONE) {
    return viewOf(keyOf(id)).getBigUint64(8, true) === fnv1a64(value);
  }
  if (zoneOfId(id) !== FS_ZONE) return true;
  if (isEntryType(type)) return linkOf(item) !== null;
  if (type === INODE_TYPE) {
    return dtOfMode(v.getUint32(INODE_MODE, true)) !== undefined && hasValidTimes(v, 0);
  }
  if (type === DATA_EXTENT_TYPE) {
    return (v.getUint8(8) & SEF_UNKNOWN) === 0 && isZero(value.subarray(9));
  }
  if (type !== XATTR_TYPE || fourthOfId(id) !== 0) return true;
  const name = value.subarray(Xattr.size, Xattr.size + (value[2] ?? 0));
  return crc32c(CRC_INIT, name) === secondOfId(id);
}

/** Whether a lookup of a key in the hash table would pass one of these item offsets. */
function probeReaches(v: DataView, id: Id, slots: ReadonlySet<number>): boolean {
  for (let b = leafHashBucket(keyOf(id)); ; b = (b + 1) % BTREE_LEAF_ITEM_HASH_NR) {
    const slot = v.getUint16(HASH_START + 2 * b, true);
    if (slot === 0 || slots.has(slot)) return slot !== 0;
  }
}

/** For each sector: whether it is zeros, or part of 4 KiB that have almost no zeros. */
function badSectors(bytes: Uint8Array): boolean[] {
  const pieces = (len: number): Uint8Array[] =>
    Array.from({ length: BLOCK_LG_SIZE / len }, (_, i) => bytes.subarray(i * len, (i + 1) * len));
  const isNoise = pieces(BLOCK_SM_SIZE).map((p) => p.filter((b) => b === 0).length < ZEROS_LEAST);
  return pieces(SECTOR_BYTES).map((p, s) =>
    isZero(p) || isNoise[Math.floor(s * SECTOR_BYTES / BLOCK_SM_SIZE)] === true);
}

/**
 * Whether the free gap shows damage. It has zeros and leftovers of earlier items, so the signs are
 * noise, or a run of zeros that cuts leftovers off at a 4 KiB boundary or between two sectors.
 */
function hasDamagedGap(bytes: Uint8Array, bad: boolean[], start: number, end: number): boolean {
  const hasBytes = (at: number, len: number): boolean => !isZero(bytes.subarray(at, at + len));
  return bad.some((isBad, s) => {
    const at = s * SECTOR_BYTES;
    if (!isBad || at < start || at + SECTOR_BYTES > end) return false;
    const piece = at - at % BLOCK_SM_SIZE;
    const isCut = (from: number, len: number): boolean[] =>
      [hasBytes(from - ITEM_BYTES, ITEM_BYTES), hasBytes(from + len, ITEM_BYTES)];
    return hasBytes(at, SECTOR_BYTES) || !isCut(at, SECTOR_BYTES).includes(false)
      || (!hasBytes(piece, BLOCK_SM_SIZE) && isCut(piece, BLOCK_SM_SIZE).includes(true));
  });
}

/** Where the values of a leaf without a header start; 0 if zeros may have cut some off. */
function firstValue(bytes: Uint8Array, itemsEnd: number): number {
  const from = Math.ceil(itemsEnd / BLOCK_SM_SIZE) * BLOCK_SM_SIZE;
  const at = from + bytes.subarray(from).findIndex((b) => b !== 0);
  return at % SECTOR_BYTES < ITEM_BYTES ? 0 : at - at % SECTOR_BYTES;
}

/** Corrects the block if one flipped bit explains its checksum. @returns whether it does */
export function correctBit(bytes: Uint8Array): boolean {
  const syndrome = (blockCrc(bytes) ^ viewOf(bytes).getUint32(0, true)) >>> 0;
  const bit = flippedBit(syndrome, bytes.length - CRC_BYTES);
  if (bit === null) return popcount(syndrome) === 1;
  const at = CRC_BYTES + (bit >>> 3);
  bytes[at] = (bytes[at] ?? 0) ^ (1 << (bit & 7));
  return true;
}

/** @param bad the sectors not to use; none if the checksum is right */
function parse(bytes: Uint8Array, bad: boolean[], sb: SuperBlock, child: Child):
    (Torn & { isLocated: boolean }) | null {
  const { ref } = child;
  const v = viewOf(bytes);
  const sectors = (at: number, len: number): boolean[] => (len === 0 ? []
    : bad.slice(Math.floor(at / SECTOR_BYTES), Math.ceil((at + len) / SECTOR_BYTES)));
  const hasHeader = bad[0] !== true;
  if (hasHeader && (v.getUint32(4, true) !== BLOCK_MAGIC_BTREE || v.getUint8(40) !== 0
      || v.getBigUint64(8, true) !== sb.hdr.fsid || num(v, 24) !== ref.blkno
      || v.getUint32(16, true) !== ref.seqLo || v.getUint32(20, true) !== ref.seqHi)) return null;
  const slots = hashBuckets(v).map(([, o]) => Math.floor((o - BtreeBlock.size) / ITEM_BYTES));
  const hashed = slots.length;
  // Items have consecutive slots, so one that the table lacks shows that the table is damaged.
  const nr = hasHeader ? v.getUint16(34, true) : Math.max(-1, ...slots) + 1;
  if (nr <= 0 || nr > BLOCK_ITEMS_MAX) return null;
  const itemsEnd = BtreeBlock.size + nr * ITEM_BYTES;
  let isLocated = !hasHeader
    || hasDamagedGap(bytes, bad, itemsEnd, itemsEnd + v.getUint16(38, true))
    || (hashed !== nr && !sectors(HASH_START, BTREE_LEAF_ITEM_HASH_BYTES).includes(false));
  const [first, last] = rangeOfChild(child);
  const [items, withoutValue, lostSlots] = [[] as Version[], [] as Version[], new Set<number>()];
  const loose = Buffer.from(bytes.subarray(0, HASH_START));
  for (let o = BtreeBlock.size; o < itemsEnd; o += ITEM_BYTES) {
    const [flags, len] = [v.getUint8(o + ITEM_FLAGS), v.getUint16(o + ITEM_VAL_LEN, true)];
    const isItem = flags <= ITEM_FLAG_DELETION && BtreeBlockCheck.valueUsable(v, o, 0)
      && itemProblem(v, o + ITEM_KEY, len, flags !== 0, sb.fmtVers) === null;
    if (sectors(o, ITEM_BYTES).includes(true)) {
      isLocated ||= !isItem;
      lostSlots.add(o);
      continue;
    }
    const item = isItem ? versionAt(v, o) : null;
    if (item === null || item.id < first || item.id > last || item.seq > sb.seq) return null;
    const isValid = !isStored(item) || isPlausible(item);
    // The value of an xattr may be zeros or noise, so only an invalid item locates the damage.
    const valOff = v.getUint16(o + ITEM_VAL_OFF, true);
    const isLost = sectors(valOff, len).includes(true);
    loose.fill(0, valOff, valOff + len);
    if (!isLost && !isValid) return null;
    isLocated ||= !isValid;
    (isLost ? withoutValue : items).push(item);
  }
  // After a torn write, the end of the block has the hash table of another leaf.
  const isForeign = ([bucket, o]: [number, number]): boolean => {
    if (sectors(HASH_START + 2 * bucket, 2).includes(true) || lostSlots.has(o)) return false;
    const home = leafHashBucket(bytes.subarray(o + ITEM_KEY, o + ITEM_KEY + KEY_BYTES));
    return (hasHeader && o >= itemsEnd)
      || (bucket - home + BTREE_LEAF_ITEM_HASH_NR) % BTREE_LEAF_ITEM_HASH_NR > PROBES_MAX;
  };
  if (hashBuckets(v).some(isForeign)) return null;
  const start = hasHeader ? itemsEnd + v.getUint16(38, true) : firstValue(bytes, itemsEnd);
  const hasValues = start >= itemsEnd && !sectors(start, HASH_START - start).includes(true);
  return {
    items, withoutValue, isLocated, hasAllKeys: hasHeader && lostSlots.size === 0,
    mayLack: (id) => hashed !== nr || probeReaches(v, id, lostSlots),
    loose: hasValues ? loose.subarray(start - start % BTREE_VALUE_ALIGN) : undefined,
  };
}

/** @returns null if the damage cannot be located */
export function readTorn(dev: Device, sb: SuperBlock, child: Child): Torn | null {
  const { bytes, hasFailed } = readPieces(dev, child.ref.blkno);
  const torn = parse(bytes, badSectors(bytes), sb, child);
  if (hasFailed) return torn;
  const corrected = correctBit(bytes) ? parse(bytes, [], sb, child) : null;
  // Other damage imitates one flipped bit once in 8192 times, and may then pass as valid.
  return torn?.isLocated === true && torn.withoutValue.length > 0 ? torn
    : corrected ?? (torn?.isLocated === true ? torn : null);
}
