/**
 * Releases archived file data, and discards offline data that will never be staged.
 *
 *   release   allocated blocks become offline, and their space is free after the commit; if no
 *             block of the file remains online, extents past EOF are freed too
 *   trim      a release of a range past EOF, which frees its blocks and leaves nothing offline
 *   punch     offline blocks become holes, as if they had never been written
 *
 * All keep the size, times and data version. A stale version is rejected, because the archive copy
 * then differs from the file. Source: data.md 6 and 8, ioctl.md 3.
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
import type { BlockRange, Exclusive } from './exclusive.js';
import { ALL_BLOCKS } from './exclusive.js';
import { BLOCK_MAX, newExt } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { Space } from './space.js';
import { TRUNCATE_BATCH_EXTENTS } from './space.js';

/** Validates the inode at the start and again in each transaction. @throws if it is invalid */
export type Check = (inode: InodeRec) => void;

export class Releases {
  private readonly e = newExt();

  constructor(private readonly d: DataContext, private readonly space: Space,
    private readonly exclusive: Exclusive) {}

  /** @throws Wait before anything is changed, and the errors of `check` */
  release(op: Op, ino: number, range: BlockRange, check: Check): Promise<void> {
    check(this.d.inodes.read(op.lockInode(ino, MODE_WRITE), ino));
    // Drop all pages: while a mapping can write to any page, the whole file must be online.
    return this.exclusive.run(op, [{ ino, ...ALL_BLOCKS }], async () => {
      await this.space.finishTruncate(op, ino);
      await this.remove(op, ino, range, check, true);
      const rest = await repeat(op, () => this.behindEnd(op, ino));
      if (rest !== null) await this.remove(op, ino, rest, check, false);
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
    checkPastEof(this.d.inodes.read(op.lockInode(ino, MODE_WRITE), ino));

    return this.exclusive.run(op, [{ ino, ...range }], async () => {
      await this.space.finishTruncate(op, ino);
      await this.remove(op, ino, range, checkPastEof, false);
    });
  }

  /** @throws as `release`; EINVAL at an allocated block, after punching everything before it */
  punch(op: Op, ino: number, range: BlockRange, check: Check): Promise<void> {
    check(this.d.inodes.read(op.lockInode(ino, MODE_WRITE), ino));
    return this.exclusive.run(op, [{ ino, ...range }], async () => {
      await this.space.finishTruncate(op, ino);
      for (let { first } = range; first <= range.last;) {
        const { next, stop } = await repeat(op,
          () => this.punchStep(op, ino, first, range.last, check));
        await this.space.ready(stop);
        first = next;
      }
    });
  }

  /** The range past EOF, if it has extents and the file has no online blocks left. */
  private behindEnd(op: Op, ino: number): BlockRange | null {
    const lock = op.lockInode(ino, MODE_WRITE);
    const { onlineBlocks, size } = this.d.inodes.read(lock, ino);
    const first = blocksRoundUp(size);
    if (onlineBlocks > 0 || size === 0) return null;
    return this.d.extents.find(lock, ino, first, this.e) ? { first, last: BLOCK_MAX } : null;
  }

  /** Scans and removes in one tick, because `exclusive` does not hold back an fallocate. */
  private punchStep(op: Op, ino: number, first: number, last: number, check: Check):
  { next: number; stop: Stop | null } {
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

  /** Uses as many transactions as needed, and at least one, so that `meta_seq` changes. */
  private async remove(op: Op, ino: number, { first, last }: BlockRange, check: Check,
    offline: boolean): Promise<void> {
    for (let from = first; ;) {
      const { next, stop } = await repeat(op, () => {
        const lock = op.lockInode(ino, MODE_WRITE);
        const inode = this.d.inodes.read(lock, ino);
        check(inode);
        return this.step(op, lock, inode, from, last, offline);
      });
      if (next === null) return;
      await this.space.ready(stop);
      from = next;
    }
  }

  private step(op: Op, lock: LockPtr, inode: InodeRec, first: number, last: number,
    offline: boolean): { next: number | null; stop: Stop | null } {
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
