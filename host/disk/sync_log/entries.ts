/**
 * The entries of a sync log record. Each is one change to the open transaction.
 *
 *   ╒════════╤══════════════════╤═════════╤══════════════════════════╕
 *   │ kind 4 │ payload length 4 │ payload │ zeros to a multiple of 8 │
 *   ╘════════╧══════════════════╧═════════╧══════════════════════════╛
 *
 * Entries are addressed by their offset in a buffer, which may be the core's memory, so writing and
 * reading create no objects. Spec: sync-log.md 4.
 */
import {
  BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, FS_ZONE, INODE_INDEX_DATA_SEQ_TYPE,
  INODE_INDEX_META_SEQ_TYPE, INODE_INDEX_ZONE, Key, MAX_VAL_SIZE, ORPHAN_TYPE, ORPHAN_ZONE,
} from '../../core/format.js';
import { anyU64, setU64, u64 } from '../../core/u64.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';

export const EntryKind = {
  item: 1, tombstone: 2, forget: 3, alloc: 4, free: 5, inodeCount: 6, data: 7, dataFlushed: 8,
} as const;

/** Offsets in an entry. */
const PAYLOAD = 8;
const SEQ = PAYLOAD + Key.size;
const VALUE = SEQ + 8;
const AFTER_BLKNO = PAYLOAD + 8;
const ITEM_HEAD_BYTES = VALUE - PAYLOAD;
const SEQ_AHEAD_MAX = 2 ** 32;
const INODE_DELTA_MAX = 2n ** 40n;

/** What valid entries of one transaction stay within. */
export interface EntryBounds {
  readonly transSeq: number;
  readonly totalDataBlocks: number;
}

function entryBytes(payloadBytes: number): number {
  return PAYLOAD + Math.ceil(payloadBytes / 8) * 8;
}

/** The `put` methods return the offset of the next entry. The caller ensures that there is room. */
export class Entries {
  private readonly view: DataView;

  constructor(readonly bytes: Uint8Array) {
    this.view = viewOf(bytes);
  }

  /** @param value null for a tombstone */
  putItem(at: number, key: Uint8Array, seq: number, value: Uint8Array | null): number {
    const end = this.begin(at, value === null ? EntryKind.tombstone : EntryKind.item,
      ITEM_HEAD_BYTES + (value?.length ?? 0));
    this.bytes.set(key, at + PAYLOAD);
    setU64(this.view, at + SEQ, seq);
    if (value !== null) this.bytes.set(value, at + VALUE);
    return end;
  }

  putForget(at: number, key: Uint8Array): number {
    const end = this.begin(at, EntryKind.forget, Key.size);
    this.bytes.set(key, at + PAYLOAD);
    return end;
  }

  putExtent(at: number, kind: 'alloc' | 'free', blkno: number, count: number): number {
    const end = this.begin(at, EntryKind[kind], 16);
    setU64(this.view, at + PAYLOAD, blkno);
    setU64(this.view, at + AFTER_BLKNO, count);
    return end;
  }

  putInodeCount(at: number, delta: bigint): number {
    const end = this.begin(at, EntryKind.inodeCount, 8);
    this.view.setBigInt64(at + PAYLOAD, delta, true);
    return end;
  }

  putData(at: number, blkno: number, blocks: Uint8Array): number {
    const end = this.begin(at, EntryKind.data, 8 + blocks.length);
    setU64(this.view, at + PAYLOAD, blkno);
    this.bytes.set(blocks, at + AFTER_BLKNO);
    return end;
  }

  putDataFlushed(at: number): number {
    return this.begin(at, EntryKind.dataFlushed, 0);
  }

  kind(at: number): number { return this.view.getUint32(at, true); }
  next(at: number): number { return at + entryBytes(this.payloadBytes(at)); }
  keyOffset(at: number): number { return at + PAYLOAD; }
  key(at: number): Key { return Key.read(this.view, at + PAYLOAD); }
  seq(at: number): number { return u64(this.view, at + SEQ); }
  value(at: number): Uint8Array { return this.rest(at, VALUE); }
  blkno(at: number): number { return u64(this.view, at + PAYLOAD); }
  count(at: number): number { return u64(this.view, at + AFTER_BLKNO); }
  inodeCount(at: number): bigint { return this.view.getBigInt64(at + PAYLOAD, true); }
  data(at: number): Uint8Array { return this.rest(at, AFTER_BLKNO); }

  /** Why the entry at `at`, in a record that ends at `end`, is invalid; null if it is valid. */
  problem(at: number, end: number, bounds: EntryBounds): string | null {
    if (at + PAYLOAD > end || this.next(at) > end) return 'an entry extends past its record';
    const kind = this.kind(at);
    if (kind < EntryKind.item || kind > EntryKind.dataFlushed) return `unknown entry kind ${kind}`;
    const isPadded = this.isZero(at + PAYLOAD + this.payloadBytes(at), this.next(at));
    return isPadded && this.isValid(at, bounds) ? null : `invalid entry of kind ${kind}`;
  }

  private isValid(at: number, bounds: EntryBounds): boolean {
    const len = this.payloadBytes(at);
    switch (this.kind(at)) {
      case EntryKind.item:
        return len >= ITEM_HEAD_BYTES && len <= ITEM_HEAD_BYTES + MAX_VAL_SIZE &&
          this.hasValidKey(at) && this.hasValidSeq(at, bounds);
      case EntryKind.tombstone:
        return len === ITEM_HEAD_BYTES && this.hasValidKey(at) && this.hasValidSeq(at, bounds);
      case EntryKind.forget: return len === Key.size && this.hasValidKey(at);
      case EntryKind.alloc:
      case EntryKind.free:
        return len === 16 && this.isOnDevice(at, this.number(at + AFTER_BLKNO), bounds);
      case EntryKind.inodeCount:
        return len === 8 && this.inodeCount(at) <= INODE_DELTA_MAX &&
          this.inodeCount(at) >= -INODE_DELTA_MAX;
      case EntryKind.data:
        return len % BLOCK_SM_SIZE === 8 && this.isOnDevice(at, (len - 8) / BLOCK_SM_SIZE, bounds);
      default: return len === 0;
    }
  }

  /** Whether an inode, index or orphan lock covers the key. */
  private hasValidKey(at: number): boolean {
    const k = at + PAYLOAD;
    const zone = this.view.getUint8(k + 25);
    const type = this.view.getUint8(k + 26);
    if (!this.isZero(k + 27, k + Key.size)) return false;
    if (zone === FS_ZONE) return Number.isSafeInteger(this.number(k));
    if (this.number(k) !== 0 || !Number.isSafeInteger(this.number(k + 8))) return false;
    return zone === ORPHAN_ZONE ? type === ORPHAN_TYPE : zone === INODE_INDEX_ZONE &&
      (type === INODE_INDEX_META_SEQ_TYPE || type === INODE_INDEX_DATA_SEQ_TYPE);
  }

  private hasValidSeq(at: number, { transSeq }: EntryBounds): boolean {
    const seq = this.number(at + SEQ);
    return seq >= transSeq && seq <= transSeq + SEQ_AHEAD_MAX;
  }

  private isOnDevice(at: number, count: number, { totalDataBlocks }: EntryBounds): boolean {
    const blkno = this.number(at + PAYLOAD);
    return count > 0 && blkno >= DATA_DEV_START_BLKNO && blkno + count <= totalDataBlocks;
  }

  /** A 64-bit field that is not validated yet: rounded above 2^53. */
  private number(offset: number): number { return Number(anyU64(this.view, offset)); }
  private payloadBytes(at: number): number { return this.view.getUint32(at + 4, true); }

  private rest(at: number, from: number): Uint8Array {
    return this.bytes.subarray(at + from, at + PAYLOAD + this.payloadBytes(at));
  }

  private isZero(from: number, to: number): boolean {
    for (let i = from; i < to; i++) if (this.bytes[i] !== 0) return false;
    return true;
  }

  private begin(at: number, kind: number, payloadBytes: number): number {
    const end = at + entryBytes(payloadBytes);
    assert(end <= this.bytes.length, 'a sync log entry fits its buffer');
    this.view.setUint32(at, kind, true);
    this.view.setUint32(at + 4, payloadBytes, true);
    this.bytes.fill(0, at + PAYLOAD + payloadBytes, end);
    return end;
  }
}
