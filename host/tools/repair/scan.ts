/**
 * Finds btree blocks without following references: children of a lost parent, old roots, and older
 * copies of leaves in free space.
 *
 * A block counts if it has the btree magic, the volume's fsid, a valid checksum and a valid
 * structure. Header seqs are random, so only item seqs give an order.
 *
 * Invariant: blocks that an interrupted repair wrote are never evidence for the next attempt.
 * Otherwise that attempt would take their invented items for confirmed ones, and report too little.
 * Their header seqs therefore carry a tag, which is derived from the state being repaired:
 *
 *   header seq:  mark 16 bits | tag 24 bits | random 24 bits
 */
import { BLOCK_LG_SIZE, BLOCK_MAGIC_BTREE, BLOCK_SM_SIZE, BTREE_MAX_HEIGHT, FS_ZONE,
  ITEM_FLAG_DELETION, META_DEV_START_BLKNO } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { assert } from '../../observe/errors.js';
import { newBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { crcOk, refAt, refOf } from '../check/blocks.js';
import type { Ref } from '../check/blocks.js';
import { BLOCK_ITEMS_MAX, BtreeBlockCheck, ITEM_FLAGS, ITEM_KEY, ITEM_SEQ } from
  '../check/btree.js';
import { ONES, num, zoneOf } from '../check/keys.js';
import { MemoryBudget } from '../check/memory.js';
import { Reporter } from '../check/report.js';
import { BlockSet } from '../check/table.js';
import { idAt } from './version.js';
import type { IdRange } from './version.js';

const MARK = 0x7265;
const TAG_MASK = 0xffffff;
const PROGRESS_BLOCKS = 1024;

/** The first range of bytes at or after an offset that is not a hole; null if there is none. */
export type NextData = (offset: number) => readonly [start: number, end: number] | null;

/** A header seq for a block that a repair writes. */
export function taggedSeq(tag: number, random: Random): bigint {
  const seq = (BigInt(MARK) << 48n) | (BigInt(tag & TAG_MASK) << 24n) | (random.u64() >> 40n);
  assert(isTagged(refOf({ blkno: 0, seq }), tag), 'the next attempt recognises the tag');
  return seq;
}

/** The tag of a block that a repair wrote; null for other blocks. */
export function tagOf({ seqLo, seqHi }: Ref): number | null {
  return seqHi >>> 16 === MARK ? ((seqHi & 0xffff) << 8) | (seqLo >>> 24) : null;
}

export const isTagged = (ref: Ref, tag: number): boolean => tagOf(ref) === (tag & TAG_MASK);

/** A btree block with at least one item. Its memory is reused for the next one. */
export class Found {
  constructor(readonly ref: Ref, private readonly bytes: Uint8Array, readonly view: DataView,
    /** Offsets of the items in key order. */
    readonly order: Uint16Array) {}

  get level(): number {
    return this.view.getUint8(40);
  }

  /** From its least to its greatest key. */
  get span(): IdRange {
    return [idAt(this.view, (this.order[0] ?? 0) + ITEM_KEY),
      idAt(this.view, (this.order[this.order.length - 1] ?? 0) + ITEM_KEY)];
  }

  /** The zone of its least key. */
  get zone(): number {
    return zoneOf(this.view, (this.order[0] ?? 0) + ITEM_KEY);
  }

  /** A leaf of the fs tree or of a log tree. */
  get isItemLeaf(): boolean {
    return this.level === 0 && this.zone <= FS_ZONE;
  }

  /** Only log trees have deletion items. */
  get hasDeletion(): boolean {
    return this.order.some((o) => (this.view.getUint8(o + ITEM_FLAGS) & ITEM_FLAG_DELETION) !== 0);
  }

  get maxSeq(): number {
    return this.order.reduce((most, o) => Math.max(most, num(this.view, o + ITEM_SEQ)), 0);
  }

  /** False if a misdirected write or a copy put the block here. */
  get isInPlace(): boolean {
    return num(this.view, 24) === this.ref.blkno;
  }

  /** Checksums are the main cost of a scan, so a caller verifies only the blocks that it wants. */
  verify(): boolean {
    return crcOk(this.bytes, this.view);
  }
}

export class Scanner {
  /** Blocks with this tag are skipped. */
  tag: number | null = null;
  /** Blocks that the plan depends on, although no tree references them. */
  readonly pinned = new BlockSet(new MemoryBudget());
  private readonly bytes = newBlock('large');
  private readonly view = viewOf(this.bytes);
  private readonly order = new Uint16Array(BLOCK_ITEMS_MAX);
  private readonly check = new BtreeBlockCheck(new Reporter(0), true);

  constructor(private readonly dev: Device, private readonly fsid: bigint,
    private readonly nextData: NextData = (offset) => [offset, dev.sizeBytes],
    private readonly onProgress?: (done: number, total: number) => void) {}

  /** The magic of a valid block of this volume, of any type; null for anything else. */
  magicAt(blkno: number): number | null {
    const { view: v } = this;
    return this.load(blkno, BLOCK_LG_SIZE) && crcOk(this.bytes, v) && num(v, 24) === blkno
      ? v.getUint32(4, true) : null;
  }

  /** The btree block at a location, with its checksum not yet verified. */
  at(blkno: number): Found | null {
    const { view: v, bytes } = this;
    if (!this.load(blkno, BLOCK_LG_SIZE) || v.getUint32(4, true) !== BLOCK_MAGIC_BTREE) return null;
    const level = v.getUint8(40);
    const ref = { ...refAt(v, 8), blkno };
    if (level >= BTREE_MAX_HEIGHT || (this.tag !== null && isTagged(ref, this.tag))) return null;
    const n = this.check.check({ blkno, bytes, view: v }, {
      level, isRoot: true, rightEdge: false, low: null, high: ONES, leafFlags: 0, what: 'a scan',
    }, this.order);
    const order = this.order.subarray(0, Math.max(n, 0));
    const isUsable = n > 0 && n === v.getUint16(34, true)
      && order.every((o) => BtreeBlockCheck.valueUsable(v, o, level));
    return isUsable ? new Found(ref, bytes, v, order) : null;
  }

  /** Every btree block below `totalBlocks` that `wanted` accepts, in device order. */
  *blocks(totalBlocks: number, wanted: (blkno: number) => boolean): Generator<Found> {
    yield* this.among(this.written(totalBlocks, wanted));
  }

  /** The btree blocks among some blocks. */
  *among(blknos: Iterable<number>): Generator<Found> {
    let isLikely = true;
    for (const blkno of blknos) {
      // In space that the volume never used, reading the header is enough.
      isLikely ||= this.load(blkno, BLOCK_SM_SIZE);
      if (!isLikely) continue;
      const found = this.at(blkno);
      isLikely = this.view.getBigUint64(8, true) === this.fsid;
      if (found !== null) yield found;
    }
  }

  /** The blocks that are not in a hole of an image file. */
  *written(totalBlocks: number, wanted: (blkno: number) => boolean): Generator<number> {
    for (let blkno = META_DEV_START_BLKNO; blkno < totalBlocks;) {
      const range = this.nextData(blkno * BLOCK_LG_SIZE);
      if (range === null) return;
      blkno = Math.max(blkno, Math.floor(range[0] / BLOCK_LG_SIZE));
      const end = Math.min(totalBlocks, Math.max(blkno + 1, Math.ceil(range[1] / BLOCK_LG_SIZE)));
      for (; blkno < end; blkno++) {
        if (blkno % PROGRESS_BLOCKS === 0) this.onProgress?.(blkno, totalBlocks);
        if (wanted(blkno)) yield blkno;
      }
    }
  }

  /** @returns whether the block is readable and has this volume's fsid */
  private load(blkno: number, lenBytes: number): boolean {
    try {
      this.dev.readSync(blkno * BLOCK_LG_SIZE, this.bytes.subarray(0, lenBytes));
    } catch {
      return false;
    }
    return this.view.getBigUint64(8, true) === this.fsid;
  }
}
