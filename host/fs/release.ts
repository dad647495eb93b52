/**
 * Releases archived file data, and discards offline data that will never be staged.
 *
 *   release   allocated blocks become offline, and their space is free after the commit; if no
 *             block of the file remains online, extents past EOF are freed too
 *   trim      a release of a range past EOF, which frees its blocks and leaves nothing offline
 *   punch     offline blocks become holes, as if they had never been written
 *
 * All keep the size, times and data version. A stale version is rejected, because the archive copy
 * then differs from the file. None is atomic: a revoked lock is returned between two transactions,
 * so each of them checks the version again. Source: data.md 6 and 8, ioctl.md 3.
 */
import { blocksRoundUp } from '../core/bytepos.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE } from '../mount/op.js';
import { C } from '../observe/counters.js';
import { errnoError } from '../observe/errors.js';
import type { Stop } from './block_map.js';
import { ignoreStop } from './block_map.js';
import { repeat } from './context.js';
import type { DataContext } from './data_context.js';
import type { BlockRange, Claim, Exclusive } from './exclusive.js';
import { ALL_BLOCKS } from './exclusive.js';
import { newExt } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { Space } from './space.js';
import { TRUNCATE_BATCH_EXTENTS } from './space.js';

/** Validates the inode at the start and again in each transaction. @throws if it is invalid */
export type Check = (inode: InodeRec) => void;

interface StepResult {
  /** The block at which to continue; null at the end. */
  next: number | null;
  stop: Stop | null;
}

export class Releases {
  private readonly e = newExt();

  constructor(private readonly d: DataContext, private readonly space: Space,
    private readonly exclusive: Exclusive) {}

  /** @throws Wait before anything is changed, and the errors of `check` */
  release(op: Op, ino: number, range: BlockRange, check: Check): Promise<void> {
    const data = { ...range };
    const pastEof = { ...ALL_BLOCKS };
    // Drop all pages: while a mapping can write to any page, the whole file must be online.
    return this.inTurns(op, { ino, ...ALL_BLOCKS }, check, async () => {
      if (!await this.remove(op, ino, data, check, true)) return false;
      const first = await repeat(op, () => this.firstPastEof(op, ino));
      if (first === null) return true;
      pastEof.first = Math.max(pastEof.first, first);
      return this.remove(op, ino, pastEof, check, false);
    });
  }

  /**
   * The first transaction of `release` for a whole file, in this tick, unless the file is in use.
   * The caller has checked the inode, and invalidates the kernel's attributes.
   * @returns false if `release` has to do the rest @throws Wait before anything is changed
   */
  releaseAtOnce(op: Op, lock: LockPtr, inode: InodeRec, { first, last }: BlockRange): boolean {
    const { guard, extents } = this.d;
    if (inode.truncating || !guard.isUnused(inode.ino)) return false;
    if (extents.find(lock, inode.ino, last + 1, this.e)) return false;

    const { next, stop } = this.step(op, lock, inode, first, last, true);
    ignoreStop(stop);
    return next === null;
  }

  /** @throws as `release`; EINVAL unless the range begins past EOF */
  trim(op: Op, ino: number, range: BlockRange, check: Check): Promise<void> {
    // Staging by a move can extend the file into the range without a new data version.
    const checkPastEof: Check = (inode) => {
      check(inode);
      if (range.first < blocksRoundUp(inode.size)) throw errnoError('EINVAL');
    };
    const rest = { ...range };
    return this.inTurns(op, { ino, ...range }, checkPastEof,
      () => this.remove(op, ino, rest, checkPastEof, false));
  }

  /** @throws as `release`; EINVAL at an allocated block, after punching everything before it */
  punch(op: Op, ino: number, range: BlockRange, check: Check): Promise<void> {
    const rest = { ...range };
    return this.inTurns(op, { ino, ...range }, check,
      () => this.advance(op, rest, () => this.punchStep(op, ino, rest.first, rest.last, check)));
  }

  /**
   * Runs `turn` with exclusive access until it returns true, and returns the locks in between. The
   * exclusion ends first, because the drain of the lock can wait for an excluded request.
   * @throws Wait before anything is changed, and the errors of `check`
   */
  private inTurns(op: Op, claim: Claim, check: Check, turn: () => Promise<boolean>): Promise<void> {
    const { ino } = claim;
    const lockAndCheck = (): void => {
      check(this.d.inodes.read(op.lockInode(ino, MODE_WRITE), ino));
    };
    const work = async (): Promise<boolean> => {
      await this.space.finishTruncate(op, ino);
      return turn();
    };
    const run = async (): Promise<void> => {
      while (!await this.exclusive.run(op, [claim], work)) {
        op.unlockAll();
        await repeat(op, lockAndCheck);
      }
    };
    lockAndCheck();
    return run();
  }

  /**
   * Runs steps, and moves the start of `rest` past their blocks. A call runs at least one step
   * unless `rest` is empty. @returns false if it has stopped early, for a revoked lock
   */
  private async advance(op: Op, rest: BlockRange, step: () => StepResult): Promise<boolean> {
    while (rest.first <= rest.last) {
      const { next, stop } = await repeat(op, step);
      rest.first = next ?? Infinity;
      if (next !== null) await this.space.ready(stop);
      if (rest.first <= rest.last && op.holdsRevokedLock === true) return false;
    }
    return true;
  }

  /** The first block past EOF, if there are extents past EOF and no online blocks are left. */
  private firstPastEof(op: Op, ino: number): number | null {
    const lock = op.lockInode(ino, MODE_WRITE);
    const { onlineBlocks, size } = this.d.inodes.read(lock, ino);
    const first = blocksRoundUp(size);
    if (onlineBlocks > 0 || size === 0) return null;
    return this.d.extents.find(lock, ino, first, this.e) ? first : null;
  }

  /** Scans and removes in one tick, because `exclusive` does not hold back an fallocate. */
  private punchStep(op: Op, ino: number, first: number, last: number, check: Check): StepResult {
    const lock = op.lockInode(ino, MODE_WRITE);
    const inode = this.d.inodes.read(lock, ino);
    check(inode);

    const end = this.unallocatedEnd(lock, ino, first, last);
    if (end === first) throw errnoError('EINVAL');

    const { next, stop } = this.step(op, lock, inode, first, end - 1, false);
    return { next: next ?? end, stop };
  }

  /** The block after the unallocated ones from `first` on, or after one batch of their extents. */
  private unallocatedEnd(lock: LockPtr, ino: number, first: number, last: number): number {
    const { extents } = this.d;
    const { e } = this;
    let more = extents.find(lock, ino, first, e);
    for (let n = 0; more && e.start <= last; n++) {
      if (e.blkno !== 0 || n === TRUNCATE_BATCH_EXTENTS) return Math.max(e.start, first);
      more = extents.after(lock, ino, e, e);
    }
    return last + 1;
  }

  /** Uses at least one transaction, so that `meta_seq` changes. @returns as `advance` */
  private remove(op: Op, ino: number, rest: BlockRange, check: Check, offline: boolean):
  Promise<boolean> {
    return this.advance(op, rest, () => {
      const lock = op.lockInode(ino, MODE_WRITE);
      const inode = this.d.inodes.read(lock, ino);
      check(inode);
      return this.step(op, lock, inode, rest.first, rest.last, offline);
    });
  }

  private step(op: Op, lock: LockPtr, inode: InodeRec, first: number, last: number,
    offline: boolean): StepResult {
    const { map, cx: { hold }, waiters, counters } = this.d;
    map.prefetchRange(lock, inode.ino, first, last, TRUNCATE_BATCH_EXTENTS);
    const offlineBefore = inode.offlineBlocks;
    hold.begin(op);
    hold.declareUpdate(inode, false);
    hold.hold(op, false);
    const done = map.remove(lock, inode.ino, inode, first, last, offline, TRUNCATE_BATCH_EXTENTS);
    this.d.blocks.small.forget(inode.ino);
    this.d.checks?.noteReleased(inode, { first, last });
    hold.update(lock, inode);
    if (offline) counters.add(C.data_released_blocks, inode.offlineBlocks - offlineBefore);
    if (inode.offlineBlocks < offlineBefore) {
      waiters.online(inode.ino, first, done.next === null ? last : done.next - 1);
    }
    return done;
  }
}
