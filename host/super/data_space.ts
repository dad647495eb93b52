/**
 * Data block allocation for the file system, and reclaiming space when none is left.
 *
 * A deleted file frees its space in steps: the kernel forgets its inode, the deletion frees its
 * extents, a commit passes them to the server, and the next transaction receives them. Other mounts
 * also hold free blocks, which they return on server request. So ENOSPC is returned only when a
 * commit after all these steps has brought no space.
 */
import type { Clock } from '../env/clock.js';
import type { DataAlloc } from '../fs/block_map.js';
import { Wait } from '../mount/op.js';
import type { SpaceComing, Trans } from '../mount/trans.js';
import type { Counters } from '../observe/counters.js';
import { C } from '../observe/counters.js';

/** Time for other mounts to commit after the server requested their free blocks. */
const SHARE_MS = 150;
const POLL_MS = 10;
/** Limits the wait for stalled deletions: they may need a lock that the waiter holds. */
const IDLE_POLLS_MAX = 500;
/** After this many polls, use the space that a long deletion has freed so far. */
const PARTIAL_POLLS = 20;

/** Commits to regain space. On a full volume it first waits for pending deletions. */
export class SpaceMaker {
  private running: Promise<void> | null = null;

  /** @param deletions the number of deletions in progress */
  constructor(private readonly trans: Trans, private readonly clock: Clock,
    private readonly deletions: () => number) {}

  run(): Promise<void> {
    if (!this.trans.dataExtents.low) return this.trans.commit();
    this.running ??= this.make().finally(() => { this.running = null; });
    return this.running;
  }

  private async make(): Promise<void> {
    const { trans, clock } = this;
    let changes = 0;
    for (let i = 0; i < 2; i++) {
      if (i > 0) await clock.sleep(SHARE_MS);
      await this.removed();
      changes = trans.coming.changes;
      await trans.commit();
      if (trans.dataExtents.totalAvail > 0) return;
    }
    trans.noteNoDataBlocks(changes);
  }

  /** Waits until the space of deleted files is free, or a substantial part of it. */
  private async removed(): Promise<void> {
    const { trans, trans: { coming } } = this;
    let { steps } = coming;
    for (let polls = 0, idle = 0; idle < IDLE_POLLS_MAX; polls++) {
      // Always call hasPendingFrees(): it counts its calls.
      const hasPendingFrees = coming.hasPendingFrees();
      if (!hasPendingFrees && this.deletions() === 0) return;
      if (polls >= PARTIAL_POLLS && trans.givesBack) return;
      await this.clock.sleep(POLL_MS);
      idle = coming.steps === steps ? idle + 1 : 0;
      ({ steps } = coming);
    }
  }
}

export class DataSpace implements DataAlloc {
  constructor(private readonly trans: Trans, private readonly counters: Counters) {}

  expect(coming: SpaceComing): void {
    this.trans.coming = coming;
  }

  alloc(countBlocks: number): { blkno: number; count: number } | 'ENOBUFS' | 'ENOSPC' {
    const { trans } = this;
    const got = trans.dataExtents.alloc(countBlocks);
    if (got === 'empty') return trans.mayGetDataBlocks() ? 'ENOBUFS' : 'ENOSPC';
    if (got === 'need-refill') throw new Wait(trans.dataExtents.refill(countBlocks));
    this.counters.inc(C.alloc_alloc_data);
    return got;
  }

  free(blkno: number, countBlocks: number): void {
    this.counters.inc(C.alloc_free_data);
    this.trans.dataExtents.free(blkno, countBlocks);
  }

  prepare(): void {
    const wait = this.trans.dataExtents.prepare();
    if (wait !== null) throw new Wait(wait);
  }
}
