/**
 * The log tree of the open transaction, in core memory: its item tree, allocators and search file.
 *
 *   begin(value from the server) --> changes, early writes --> finish() --> value to commit
 *
 * Invariants
 *   - an early write and `finish` never run at the same time
 *   - `finish` may be repeated, and does not apply an item twice
 *
 * Source: trans.md 5; forest.md 4.
 */
import type { Core } from '../core/core.js';
import { AllocListHead, AllocRoot, ALLOC_FLAG_LOW, LogTrees } from '../core/format.js';
import type { SharedBlock } from '../core/shared_blocks.js';
import { Rec, TreeSpace } from '../core/trees.js';
import type { Clock } from '../env/clock.js';
import { decode, encode } from '../net/messages.js';
import { assert } from '../observe/errors.js';
import { DataExtents } from './data_extents.js';
import { SrchLog } from './srch.js';

/** Offset of srch_file in a log_trees struct. */
const SRCH_FILE_OFFSET = 184;
/** The bytes of that struct other than item_root, bloom_ref and max_item_seq. */
const NON_ITEM_RANGES = [[0, 64], [104, 432], [440, LogTrees.size]] as const;
/** Dirty items written between yields to the event loop, to keep ticks short. */
const WRITE_BATCH_ITEMS = 2000;
/**
 * After one more dirty item per this many bytes of core memory, items are written to the log tree
 * ahead of the commit, in small batches, because a commit blocks changes while it writes them. The
 * threshold is not lower, so that items of short-lived files are never written.
 */
const EARLY_ITEM_BYTES = 65536;
const EARLY_BATCH_ITEMS = 200;

export class OpenLogTree {
  /** Inodes created minus deleted in this log tree. */
  inodeCountDelta = 0n;
  readonly space: TreeSpace;
  readonly dataExtents: DataExtents;
  readonly srch: SrchLog;
  private lt: LogTrees | null = null;
  /** The struct and the srch entry count when the transaction was opened. */
  private opened: Uint8Array = new Uint8Array(0);
  private openedSrchEntries = 0;
  /** The struct in core memory: items' roots and seqs and the srch file change in place. */
  private readonly rec: Rec;
  private readonly dataAvail: Rec;
  private readonly dataFreed: Rec;
  /** Items are being written to the log tree while changes continue. */
  private early: Promise<void> | null = null;
  /** The dirty item count after the last early write. */
  private earlyItems = 0;
  private readonly earlyStep: number;

  /** @param isClosed whether a commit has begun, or the mount was forced down */
  constructor(private readonly core: Core, private readonly clock: Clock,
    private readonly stats: { itemsWritten: number }, private readonly isClosed: () => boolean,
    dataDeviceBlocks: () => number) {
    this.earlyStep = core.bytes.length / EARLY_ITEM_BYTES;
    this.space = new TreeSpace(core);
    this.rec = new Rec(core, LogTrees.size);
    this.dataAvail = new Rec(core, AllocRoot.size);
    this.dataFreed = new Rec(core, AllocRoot.size);
    this.dataExtents = new DataExtents(this.space, dataDeviceBlocks);
    this.srch = new SrchLog(this.space);
  }

  /** Whether the server is short of metadata blocks. */
  get metaLow(): boolean {
    return this.lt !== null && (this.lt.metaAvail.flags & ALLOC_FLAG_LOW) !== 0;
  }

  /** Whether the transaction frees data blocks. */
  get freesData(): boolean {
    return this.dataExtents.pendingFrees > 0 ||
      this.core.view.getBigUint64(this.dataFreed.ptr, true) > 0n;
  }

  /** Whether anything has changed besides items, data extents and the inode count. */
  get hasOtherChanges(): boolean {
    const { opened, core: { bytes }, rec: { ptr } } = this;
    for (const [from, to] of NON_ITEM_RANGES) {
      for (let i = from; i < to; i++) if (bytes[ptr + i] !== opened[i]) return true;
    }
    return this.srch.stats.entries !== this.openedSrchEntries;
  }

  /** Loads the value that opens a transaction. */
  begin(lt: LogTrees): void {
    assert(this.core.x.itemDirtyItems() === 0, 'no item changes between two transactions');
    this.lt = lt;
    this.inodeCountDelta = lt.inodeCountDelta;
    this.space.begin(encode(AllocListHead, lt.metaAvail), encode(AllocListHead, lt.metaFreed));
    this.opened = encode(LogTrees, lt);
    this.openedSrchEntries = this.srch.stats.entries;
    this.rec.set(this.opened);
    this.dataAvail.set(encode(AllocRoot, lt.dataAvail));
    this.dataFreed.set(encode(AllocRoot, lt.dataFreed));
    this.dataExtents.begin(this.dataAvail, this.dataFreed,
      (lt.dataAvail.flags & ALLOC_FLAG_LOW) !== 0);
    this.srch.begin(this.rec.ptr + SRCH_FILE_OFFSET);
    this.core.x.itemSetTransSeq(lt.getTransSeq);
    this.earlyItems = 0;
  }

  /** Starts an early write if enough items have become dirty. */
  writeEarlyIfDue(): void {
    if (this.early === null && this.core.x.itemDirtyItems() > this.earlyItems + this.earlyStep) {
      this.early = this.writeEarly().finally(() => { this.early = null; });
    }
  }

  /** Applies all remaining changes to the dirty blocks. @returns the value to commit */
  async finish(): Promise<LogTrees> {
    const { lt } = this;
    assert(lt !== null, 'a transaction is open');
    await this.early;
    assert(this.isClosed() && this.early === null, 'only the commit writes the log tree');
    await this.writeItems();
    await this.dataExtents.finish();
    await this.srch.finish();
    const heads = this.space.finish();
    const written = decode(LogTrees, this.rec.get());
    return {
      ...lt,
      metaAvail: { ...decode(AllocListHead, heads.avail), flags: lt.metaAvail.flags },
      metaFreed: { ...decode(AllocListHead, heads.freed), flags: lt.metaFreed.flags },
      itemRoot: written.itemRoot,
      bloomRef: written.bloomRef,
      maxItemSeq: written.maxItemSeq,
      dataAvail: { ...decode(AllocRoot, this.dataAvail.get()), flags: lt.dataAvail.flags },
      dataFreed: { ...decode(AllocRoot, this.dataFreed.get()), flags: lt.dataFreed.flags },
      srchFile: written.srchFile,
      inodeCountDelta: this.inodeCountDelta,
    };
  }

  /** The written blocks that a server reads for the commit of `lt`: those it refers to directly. */
  blocksOf(lt: LogTrees): SharedBlock[] {
    const refs = [lt.metaAvail.ref, lt.metaFreed.ref, lt.itemRoot.ref, lt.bloomRef,
      lt.dataAvail.root.ref, lt.dataFreed.root.ref, lt.srchFile.ref];
    return this.core.writtenBlocks(this.space.ws, new Set(refs.map((r) => r.blkno)));
  }

  /** Stops when a commit begins; the commit reports any error that occurs here. Never rejects. */
  private async writeEarly(): Promise<void> {
    const { core, clock, rec, space: { al, ws } } = this;
    this.earlyItems = Infinity;
    try {
      for (let more = 1; more > 0;) {
        await clock.sleep(0);
        if (this.isClosed()) return;
        more = await core.runAsync('write items', () =>
          core.x.forestWriteEarly(rec.ptr, al, ws, EARLY_BATCH_ITEMS));
      }
      this.earlyItems = core.x.itemDirtyItems();
    } catch {
      // Do not try again in this transaction.
    }
  }

  private async writeItems(): Promise<void> {
    const { core, clock, rec, space: { al, ws } } = this;
    const dirtyItems = core.x.itemDirtyItems();
    if (dirtyItems === 0) return;
    while (await core.runAsync('write items', () =>
      core.x.forestWrite(rec.ptr, al, ws, WRITE_BATCH_ITEMS)) > 0) await clock.sleep(0);
    this.stats.itemsWritten += dirtyItems;
  }
}
