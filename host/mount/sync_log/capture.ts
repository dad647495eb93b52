/**
 * Collects the changes of the open transaction since the last record of the sync log.
 *
 * Changes are captured below all operations, where each kind has only one way through:
 *
 *   items         `itemSetDirty` and `removeFound` in the core (assembly/capture.ts)
 *   data extents  `DataExtents.alloc` and `free`
 *   file data     `DataBuffer.hold`; copied only with `sync_log_data=1`
 *   inode count   compared at each cut
 *   anything else `OpenLogTree.hasOtherChanges`, which closes the log
 *
 * Early writes of items and the cached extent need no entries: replay starts from the stored trees.
 * Each buffer stops copying when it is full, which bounds the cost for a transaction without fsync.
 * Spec: sync-log.md 6.
 */
import type { Core, Ptr } from '../../core/core.js';
import { BLOCK_SM_SIZE, MAX_VAL_SIZE } from '../../core/format.js';
import type { DataBuffer } from '../../disk/data_buffer.js';
import { Entries } from '../../disk/sync_log/entries.js';
import type { SyncLogUsage } from '../../disk/sync_log/limits.js';
import { assert } from '../../observe/errors.js';
import type { DataRun } from '../data_extents.js';
import type { OpenLogTree } from '../open_log_tree.js';

/** A result of `captureUsed`. */
const FULL = -2;
const ITEM_BYTES_MAX = 2 << 20;
const ITEM_MEMORY_SHARE = 1 / 128;
const DATA_BYTES_MAX = 256 << 10;
const EXTENTS_MAX = 4096;
/** More than any entry takes besides its value or blocks. */
const ENTRY_HEAD_BYTES = 48;
const EXTENT_KINDS = ['alloc', 'free'] as const;

/** The contents of one record. They are valid until the next change. */
export interface Cut {
  entries: Entries;
  /** The record has DATA_FLUSHED instead of file data. */
  needsDataFlush: boolean;
}

export class Capture {
  /** Per record. Tests lower them. */
  readonly limits: { itemBytes: number; dataBytes: number; extents: number };
  /** Of all cuts in this transaction. */
  usage: SyncLogUsage = { items: 0, itemBytes: 0, allocs: 0, frees: 0 };
  /** Whether this transaction has written any file data. */
  hasWrittenData = false;
  /** Whether it has written to a block that one of its records has. */
  hasOverwrittenLogged = false;
  private readonly items: Ptr;
  /** Starts with the DATA entries. A cut appends the others. */
  private readonly record: Entries;
  private dataEnd = 0;
  private dataBytes = 0;
  private logsData = false;
  /** The data blocks in all cuts of this transaction. */
  private readonly logged = new Set<number>();
  private extents = { alloc: [] as DataRun[], free: [] as DataRun[] };
  /** Where the last extent of each kind ends, also across records. */
  private extentEnds = { alloc: 0, free: 0 };
  private inodeCountDelta = 0n;

  constructor(private readonly core: Core, private readonly tree: OpenLogTree,
    private readonly data: DataBuffer) {
    // The core's heap allocates powers of two.
    const itemBytes =
      Math.min(ITEM_BYTES_MAX, 2 ** Math.floor(Math.log2(core.bytes.length * ITEM_MEMORY_SHARE)));
    const heads = DATA_BYTES_MAX / BLOCK_SM_SIZE + EXTENTS_MAX;
    this.limits = { itemBytes, dataBytes: DATA_BYTES_MAX, extents: EXTENTS_MAX };
    this.items = core.alloc(itemBytes);
    this.record =
      new Entries(new Uint8Array(itemBytes + DATA_BYTES_MAX + heads * ENTRY_HEAD_BYTES));
    data.onWrite = (blkno, blocks) => { this.addData(blkno, blocks); };
    tree.dataExtents.onChange = (kind, blkno, count) => { this.addExtent(kind, blkno, count); };
  }

  get recordMaxBytes(): number { return this.record.bytes.length; }

  /** Why some change has not been captured; null if all have. */
  get gap(): 'buffer_full' | 'unsupported' | null {
    const used = this.core.x.captureUsed();
    if (used === FULL || this.extentCount > this.limits.extents) return 'buffer_full';
    // DATA_FLUSHED would not reach an earlier snapshot of the log. A commit outdates that too.
    if (this.hasOverwrittenLogged && this.omitsData) return 'buffer_full';
    return used < 0 || this.tree.hasOtherChanges ? 'unsupported' : null;
  }

  get isEmpty(): boolean {
    return this.core.x.captureUsed() === 0 && this.dataBytes === 0 && this.extentCount === 0 &&
      this.inodeCountDelta === this.tree.inodeCountDelta;
  }

  get hasLoggedData(): boolean { return this.logged.size > 0; }

  /** Whether a record of this transaction has one of these data blocks. */
  hasLogged(blkno: number, count: number): boolean {
    if (!this.hasLoggedData) return false;

    for (let i = 0; i < count; i++) if (this.logged.has(blkno + i)) return true;
    return false;
  }

  /** A transaction has been opened. */
  begin(logsData: boolean): void {
    this.logsData = logsData;
    this.logged.clear();
    this.hasWrittenData = this.hasOverwrittenLogged = false;
    this.usage = { items: 0, itemBytes: 0, allocs: 0, frees: 0 };
    this.extentEnds = { alloc: 0, free: 0 };
    this.clear();
    if (!this.data.isFlushed) this.dataBytes = Infinity;
  }

  /** Takes all changes since the last cut. Not to be called inside an operation's write phase. */
  cut(): Cut {
    assert(this.gap === null, 'a record has all changes since the last one');
    const { core, record, usage, tree: { inodeCountDelta } } = this;
    const needsDataFlush = this.omitsData;
    if (!needsDataFlush) this.noteLogged();
    const itemBytes = core.x.captureUsed();
    let at = needsDataFlush ? record.putDataFlushed(0) : this.dataEnd;
    record.bytes.set(core.at(this.items, itemBytes), at);
    at += itemBytes;
    for (const kind of EXTENT_KINDS) {
      for (const e of this.extents[kind]) at = record.putExtent(at, kind, e.blkno, e.count);
    }
    if (inodeCountDelta !== this.inodeCountDelta) at = record.putInodeCount(at, inodeCountDelta);
    // Replay applies the last version of each key, and those are the dirty items.
    usage.items = core.x.itemDirtyItems();
    usage.itemBytes =
      Math.min(usage.itemBytes + itemBytes, usage.items * (ENTRY_HEAD_BYTES + MAX_VAL_SIZE));
    this.clear();
    return { entries: new Entries(record.bytes.subarray(0, at)), needsDataFlush };
  }

  private get omitsData(): boolean {
    return this.dataBytes > (this.logsData ? this.limits.dataBytes : 0);
  }

  private noteLogged(): void {
    const { record } = this;
    for (let at = 0; at < this.dataEnd; at = record.next(at)) {
      const count = record.data(at).length / BLOCK_SM_SIZE;
      for (let i = 0; i < count; i++) this.logged.add(record.blkno(at) + i);
    }
  }

  private get extentCount(): number {
    return this.extents.alloc.length + this.extents.free.length;
  }

  private clear(): void {
    this.core.x.captureStart(this.items, this.limits.itemBytes);
    this.dataEnd = this.dataBytes = 0;
    this.extents = { alloc: [], free: [] };
    this.inodeCountDelta = this.tree.inodeCountDelta;
  }

  private addData(blkno: number, blocks: Uint8Array): void {
    this.hasWrittenData = true;
    this.hasOverwrittenLogged ||= this.hasLogged(blkno, blocks.length / BLOCK_SM_SIZE);
    this.dataBytes += blocks.length;
    if (this.omitsData) return;
    this.dataEnd = this.record.putData(this.dataEnd, blkno, blocks);
  }

  private addExtent(kind: 'alloc' | 'free', blkno: number, count: number): void {
    if (this.extentCount > this.limits.extents) return;
    const adjoins = this.extentEnds[kind] === blkno;
    const last = this.extents[kind].at(-1);
    if (adjoins && last !== undefined) last.count += count;
    else this.extents[kind].push({ blkno, count });
    if (!adjoins) this.usage[kind === 'alloc' ? 'allocs' : 'frees'] += 1;
    this.extentEnds[kind] = blkno + count;
  }
}
