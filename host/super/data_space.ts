/**
 * Data block allocation for the file system, and reclaiming space when none is left.
 *
 * A deleted file frees its space in steps: the kernel forgets its inode, the deletion frees its
 * extents, a commit passes them to the server, and the next transaction receives them. Other mounts
 * also hold free blocks, which they return on server request. So ENOSPC is returned only when a
 * commit after all these steps has brought no space.
 */
import type { Clock } from '../env/clock.js';
import type { DataAlloc, SpaceComing } from '../fs/block_map.js';
import type { DataExtents } from '../mount/data_extents.js';
import { Wait } from '../mount/op.js';
import type { Trans } from '../mount/trans.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';
import { backoffMs } from '../util/async.js';

/** The longest wait for a mount that holds free blocks. A dead one is usually fenced by then. */
const HELD_BLOCKS_MS = 60_000;
/** The same when no mount is known to hold any: one may have freed some since its last commit. */
const FREED_BLOCKS_MS = 5000;
/** Upstream's server never requests free blocks back, so there is no answer to wait for. */
const NO_SHARING_MS = 150;
const SHARE_POLL_MIN_MS = 5;
const SHARE_POLL_MAX_MS = 250;
/** Other writers can take the blocks first. This many answers without any end the search. */
const ANSWERS_MAX = 16;
/** Each mount keeps a few blocks (`server/data_share.ts`), so fewer are not worth another round. */
const SCRAP_BLOCKS = 512;
const POLL_MS = 10;
/** Limits the wait for stalled deletions: they may need a lock that the waiter holds. */
const IDLE_POLLS_MAX = 500;
/** After this many polls, use the space that a long deletion has freed so far. */
const PARTIAL_POLLS = 20;
/** After a failed search for free space, another one is not started for this long. */
const SEARCH_PAUSE_MS = 50;
/**
 * Limits retries, so that short-lived files that free no space cannot delay ENOSPC indefinitely.
 */
const FAILED_SEARCHES_MAX = 3;
const NO_DELETIONS: SpaceComing = { changes: 0, steps: 0, hasPendingFrees: () => false };

/** What the server knows about the other mounts. */
export interface OtherMounts {
  /** Whether the server requests their free blocks for a mount that has none. */
  sharesBlocks(): boolean;
  /** All transactions up to this seq are committed. */
  committedSeq(): Promise<number>;
  /** Of the whole volume, as committed. */
  freeBlocks(): Promise<number>;
}

/** Commits to regain space. On a full volume it first waits for pending deletions. */
export class SpaceMaker {
  /** Space that deleted files are about to free. */
  coming = NO_DELETIONS;
  private running: Promise<void> | null = null;
  /** Consecutive failed searches for data blocks, the time of the last, `coming.changes` then. */
  private failed = { times: 0, atMs: -Infinity, changes: 0 };

  /** @param deletions the number of deletions in progress */
  constructor(private readonly trans: Trans, private readonly clock: Clock,
    private readonly deletions: () => number, private readonly others: OtherMounts) {}

  get isRunning(): boolean {
    return this.running !== null;
  }

  run(): Promise<void> {
    if (!this.trans.tree.dataExtents.low) return this.trans.commit();
    this.running ??= this.make(1).finally(() => { this.running = null; });
    return this.running;
  }

  /** Commits once, after pending deletions. */
  async reclaim(): Promise<void> {
    await this.removed();
    await this.trans.commit();
  }

  /** Commits, and searches for space if the mount then has fewer free blocks than `minBlocks`. */
  async refill(minBlocks: number): Promise<void> {
    await this.trans.commit();
    if (this.trans.tree.dataExtents.totalAvail < minBlocks) await this.make(minBlocks);
  }

  /**
   * Whether a commit may bring data blocks to a mount that has none left. That is so if the server
   * has plenty, if this commit frees some, or if the last commit freed some that the server may not
   * have processed yet. It is also assumed if there was no recent search, or if more files were
   * deleted since the last one.
   */
  mayHelp(): boolean {
    const { failed, trans: { tree, lastFreedData } } = this;
    return !tree.dataExtents.low || lastFreedData || tree.freesData || !this.searchedRecently ||
      (failed.times < FAILED_SEARCHES_MAX && failed.changes !== this.coming.changes);
  }

  private get searchedRecently(): boolean {
    return this.clock.monotonicMs() - this.failed.atMs < SEARCH_PAUSE_MS;
  }

  private async make(minBlocks: number): Promise<void> {
    const { trans, clock, others } = this;
    let changes: number;
    // A commit that brings nothing makes the server ask the others. Their commits are the answer.
    let asked: { seq: number; atMs: number } | null = null;
    for (let pollMs = SHARE_POLL_MIN_MS, answers = 0; ;) {
      await this.removed();
      changes = this.coming.changes;
      const isAnswered = asked !== null && await others.committedSeq() >= asked.seq;
      await trans.commit();
      const { totalAvail } = trans.tree.dataExtents;
      if (totalAvail >= minBlocks) return;
      if (asked !== null) {
        const isHeld = await others.freeBlocks() - totalAvail >= SCRAP_BLOCKS;
        const limitMs = !others.sharesBlocks() ? NO_SHARING_MS
          : isHeld ? HELD_BLOCKS_MS : FREED_BLOCKS_MS;
        if (isAnswered ? !isHeld || ++answers === ANSWERS_MAX
          : clock.monotonicMs() - asked.atMs >= limitMs) break;
      }
      if (asked === null || isAnswered) asked = { seq: trans.seq - 1, atMs: clock.monotonicMs() };
      await clock.sleep(pollMs);
      pollMs = backoffMs(pollMs, 1, SHARE_POLL_MAX_MS);
    }
    // Another commit may have brought blocks meanwhile.
    if (trans.tree.dataExtents.totalAvail > 0) return;
    // The waiting operations rerun immediately, and see this.
    const times = this.searchedRecently ? this.failed.times + 1 : 1;
    this.failed = { times, changes, atMs: clock.monotonicMs() };
  }

  /** Waits until the space of deleted files is free, or a substantial part of it. */
  private async removed(): Promise<void> {
    const { trans, coming } = this;
    let { steps } = coming;
    for (let polls = 0, idle = 0; idle < IDLE_POLLS_MAX; polls++) {
      // Always call hasPendingFrees(): it counts its calls.
      const hasPendingFrees = coming.hasPendingFrees();
      if (!hasPendingFrees && this.deletions() === 0) return;
      if (polls >= PARTIAL_POLLS && trans.tree.freesData) return;
      await this.clock.sleep(POLL_MS);
      idle = coming.steps === steps ? idle + 1 : 0;
      ({ steps } = coming);
    }
  }
}

export class DataSpace implements DataAlloc {
  constructor(private readonly extents: DataExtents, private readonly maker: SpaceMaker,
    private readonly counters: Counters) {}

  expect(coming: SpaceComing): void {
    this.maker.coming = coming;
  }

  alloc(countBlocks: number): { blkno: number; count: number } | 'ENOBUFS' | 'ENOSPC' {
    const got = this.extents.alloc(countBlocks);
    if (got === 'empty') return this.maker.mayHelp() ? 'ENOBUFS' : 'ENOSPC';
    if (got === 'need-refill') throw new Wait(this.extents.refill(countBlocks));
    this.counters.inc(C.alloc_alloc_data);
    return got;
  }

  free(blkno: number, countBlocks: number): void {
    this.counters.inc(C.alloc_free_data);
    this.extents.free(blkno, countBlocks);
  }

  prepare(): void {
    const wait = this.extents.prepare();
    if (wait !== null) throw new Wait(wait);
  }
}
