/**
 * Moves blocks from one file to another without copying data.
 *
 * Each source extent moves to the same relative position in the target and leaves a hole. The
 * target must have a hole there, or offline blocks when staging by moving. Extents move in batches
 * of one transaction each. A batch ends before the first extent that cannot be placed; the call
 * then fails, after the earlier extents have moved.
 *
 * A move keeps a revoked lock, because it cannot start over: another mount's write between two
 * batches would end up partly in each file.
 *
 * Bytes past EOF in a file's last block are undefined (docs/decisions/0008). A move could expose
 * them, so they are zeroed first. Source: data.md 8.
 */
import type { BytePos } from '../core/bytepos.js';
import {
  addPos, blockOf, isPos, maxPos, minPos, posOfBlock, offsetInBlock,
} from '../core/bytepos.js';
import { SEF_OFFLINE } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { VERIFIED } from '../observe/archive/record.js';
import { C } from '../observe/counters.js';
import { errnoError } from '../observe/errors.js';
import type { Stop } from './block_map.js';
import { repeat } from './context.js';
import type { DataContext } from './data_context.js';
import type { Exclusive } from './exclusive.js';
import { extEnd, newExt } from './ext.js';
import type { Ext } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { Space } from './space.js';

/** A transaction takes no further source extent once it has this many parts. */
const BATCH_EXTENTS = 16;
const VERIFIED_NAME = Buffer.from(VERIFIED);

export interface Move {
  from: number;
  to: number;
  fromBlock: number;
  toBlock: number;
  /** The end of the source range, at most the source's size; past the start of `fromBlock`. */
  end: BytePos;
  /** Offline blocks of the target are replaced, and its version stays. */
  stage: boolean;
  /**
   * Validates both files in each transaction, because they may have changed since the call began.
   * @throws the reason why the move is not allowed
   */
  check(pair: Pair): void;
}

/** Both files, locked in the order of their inode numbers. */
export interface Pair {
  fromLock: LockPtr;
  toLock: LockPtr;
  from: InodeRec;
  to: InodeRec;
}

/** What one transaction moves. */
interface Plan {
  /** Parts of source extents, ascending. */
  parts: Ext[];
  /** Where the next batch begins. */
  next: number;
  /** Why the extent at `next` cannot move. */
  failed: 'EINVAL' | 'ENOENT' | null;
}

export class Moves {
  private readonly e = newExt();

  constructor(private readonly d: DataContext, private readonly space: Space,
    private readonly exclusive: Exclusive) {}

  /** @throws Wait, ENOENT */
  read(op: Op, from: number, to: number): Pair {
    const first = op.lockInode(Math.min(from, to), MODE_WRITE);
    const second = op.lockInode(Math.max(from, to), MODE_WRITE);
    const [fromLock, toLock] = from < to ? [first, second] : [second, first];
    const { inodes } = this.d;
    return { fromLock, toLock, from: inodes.read(fromLock, from), to: inodes.read(toLock, to) };
  }

  /**
   * @throws Wait before anything is changed; EFBIG; possibly after partial progress, EINVAL, ENOENT
   *         and the errors of `check`
   */
  move(op: Op, m: Move): Promise<void> {
    const pair = this.read(op, m.from, m.to);
    if (!isPos(targetOf(m, m.end))) throw errnoError('EFBIG');
    this.cleanEnd(op, pair.fromLock, pair.from);
    this.cleanEnd(op, pair.toLock, pair.to);
    const last = lastOf(m);
    const claims = [
      { ino: m.from, first: m.fromBlock, last },
      { ino: m.to, first: m.toBlock, last: m.toBlock + last - m.fromBlock },
    ];
    // After a crash the source would have its blocks again, so the target must not overwrite them.
    const settle = (): Promise<void> => this.d.barrier.durable(m.from);
    return this.exclusive.run(op, claims, () => this.moveAll(op, m).finally(settle));
  }

  private async moveAll(op: Op, m: Move): Promise<void> {
    for (let at = m.fromBlock; at <= lastOf(m);) {
      const { next, failed, stop } = await this.d.sizes.after(op,
        repeat(op, () => this.step(op, m, at)));
      if (stop !== null) await this.space.ready(stop);
      else if (failed !== null) throw errnoError(failed);
      at = next;
    }
  }

  /** @throws Wait until the bytes past EOF are zeroed */
  private cleanEnd(op: Op, lock: LockPtr, inode: InodeRec): void {
    const tail = this.space.planZeroPastEof(op, lock, inode);
    if (tail === null) return;
    this.space.zeroTail(inode, tail);
    const busy = this.d.guard.conflict(inode.ino, tail.block, tail.block);
    if (busy !== null) throw new Wait(busy);
  }

  private step(op: Op, m: Move, at: number): Pick<Plan, 'next' | 'failed'> & { stop: Stop | null } {
    const { map, cx: { hold, clock }, waiters, counters, barrier, checks, xattrs } = this.d;
    const pair = this.read(op, m.from, m.to);
    m.check(pair);

    // The exclusion does not hold back every size change, and a write may have preceded it.
    const { from, to } = pair;
    if (offsetInBlock(m.end) !== 0 && m.end !== from.size) throw errnoError('EINVAL');
    for (const { ino, truncating } of [from, to]) {
      if (truncating) throw new Wait(this.space.finishTruncate(op, ino));
    }

    map.prefetchRange(pair.fromLock, m.from, at, lastOf(m), BATCH_EXTENTS);
    const { parts, next, failed } = this.plan(pair, m, at);
    const isVerified = m.stage && from.nlink === 0 &&
      xattrs.find(pair.fromLock, m.from, VERIFIED_NAME) !== null;
    barrier.beforeChange(op, pair.fromLock, from);
    if (!m.stage) barrier.beforeChange(op, pair.toLock, to);
    hold.begin(op);
    hold.declareUpdate(from, true);
    hold.declareUpdate(to, !m.stage);
    hold.hold(op, false);

    const now = clock.now();
    for (const inode of m.stage ? [from] : [from, to]) {
      inode.touch(now, true);
      inode.newDataVersion(hold.transSeq);
      inode.dataSeq = hold.transSeq;
    }
    for (const ino of [m.from, m.to]) {
      this.d.blocks.small.forget(ino);
      this.d.readAhead.forget(ino);
    }
    const { offlineBlocks: offlineBefore, size: sizeBefore } = to;
    let stop: Stop | null = null;
    let moved = at;
    for (const part of parts) {
      stop = this.movePart(pair, m, part);
      if (stop !== null) break;

      const placed = { first: placeOf(m, part.start), last: placeOf(m, extEnd(part)) - 1 };
      if (m.stage) checks?.forget(to.ino, placed);
      if (isVerified) checks?.noteVerified(to, placed);
      moved = extEnd(part);
    }
    if (moved > at) to.size = maxPos(to.size, targetOf(m, minPos(posOfBlock(moved), m.end)));
    hold.update(pair.fromLock, from);
    hold.update(pair.toLock, to);
    if (to.size > sizeBefore) this.d.sizes.noteGrown(op, pair.toLock, to);
    if (m.stage && moved > at) {
      counters.add(C.data_staged_blocks, offlineBefore - to.offlineBlocks);
      waiters.online(m.to, placeOf(m, at), placeOf(m, moved) - 1);
    }
    return { next: stop === null ? next : moved, failed, stop };
  }

  private movePart({ fromLock, toLock, from, to }: Pair, m: Move, part: Ext): Stop | null {
    const { extents, map } = this.d;
    const place = { ...part, start: placeOf(m, part.start) };
    if (m.stage) {
      const { e } = this;
      extents.find(toLock, m.to, place.start, e);
      // An earlier STAGE may have preallocated blocks here.
      const stop = e.blkno === 0 ? null
        : map.freeBlocks(e.blkno + (place.start - e.start), place.len);
      if (stop !== null) return stop;
      extents.set(toLock, m.to, to, place);
    } else {
      extents.insert(toLock, m.to, to, place);
    }
    extents.set(fromLock, m.from, from, newExt(part.start, part.len, 0, 0));
    return null;
  }

  /** @throws Wait, EIO */
  private plan(pair: Pair, m: Move, first: number): Plan {
    const { extents } = this.d;
    const last = lastOf(m);
    const parts: Ext[] = [];
    const s = newExt();
    let more = extents.find(pair.fromLock, m.from, first, s);
    while (more && s.start <= last) {
      const start = Math.max(s.start, first);
      if (parts.length >= BATCH_EXTENTS) return { parts, next: start, failed: null };
      const part = newExt(start, Math.min(extEnd(s), last + 1) - start,
        s.blkno + (start - s.start), s.flags);
      const place = placeOf(m, start);
      extents.prefetch(pair.toLock, m.to, place, place + part.len - 1, BATCH_EXTENTS);
      const failed = m.stage ? this.stageParts(pair.toLock, m, part, parts)
        : this.isFree(pair.toLock, m.to, place, part.len) ? null : 'EINVAL';
      if (failed !== null) return { parts, next: start, failed };
      if (!m.stage) parts.push(part);
      const next = extEnd(parts.at(-1) ?? part);
      if (next < extEnd(part)) return { parts, next, failed: null };
      more = extents.after(pair.fromLock, m.from, s, s);
    }
    return { parts, next: last + 1, failed: null };
  }

  private isFree(lock: LockPtr, ino: number, first: number, lenBlocks: number): boolean {
    return !this.d.extents.find(lock, ino, first, this.e) || this.e.start >= first + lenBlocks;
  }

  /** Adds at most a batch of pieces of `part` to `parts`, one per offline extent of the target. */
  private stageParts(lock: LockPtr, m: Move, part: Ext, parts: Ext[]): Plan['failed'] {
    const { e } = this;
    const divided: Ext[] = [];
    const end = extEnd(part);
    for (let at = part.start; at < end && divided.length < BATCH_EXTENTS;) {
      const place = placeOf(m, at);
      if (!this.d.extents.find(lock, m.to, place, e)) return 'ENOENT';
      if (e.start > place || (e.flags & SEF_OFFLINE) === 0) return 'EINVAL';
      const len = Math.min(end - at, extEnd(e) - place);
      divided.push(newExt(at, len, part.blkno + (at - part.start), part.flags));
      at += len;
    }
    parts.push(...divided);
    return null;
  }
}

/** The last source block to move. */
function lastOf(m: Move): number {
  return offsetInBlock(m.end) === 0 ? blockOf(m.end) - 1 : blockOf(m.end);
}

/** The target block for a source block. */
function placeOf(m: Move, block: number): number {
  return m.toBlock + (block - m.fromBlock);
}

/** The target offset for a source offset. */
function targetOf(m: Move, pos: BytePos): BytePos {
  return addPos(posOfBlock(placeOf(m, blockOf(pos))), offsetInBlock(pos));
}
