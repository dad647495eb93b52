/**
 * Implements fallocate(2) with FALLOC_FL_PUNCH_HOLE and FALLOC_FL_ZERO_RANGE.
 *
 * Both rewrite the blocks that the range covers partly. A punch frees the others. Zero range makes
 * them unwritten in place, because freed blocks would be reusable only after a commit. Each
 * transaction leaves a valid file, so a crash needs no recovery, and the call can start again.
 *
 * Invariants
 *   - the whole file is online after each change of contents: no copy has the new data version
 *   - the data version and data seq change in exactly the transactions that change contents
 *   - zero range destroys no data before it has allocated all its blocks
 *   - no write that begins after the reply is zeroed, even if the caller was killed
 *
 * A punch returns a revoked lock between transactions (`turns.ts`). A zero range keeps it once it
 * has allocated: if it had to start over, it could run out of space after it has destroyed data.
 *
 * Spec: data.md 7.
 */
import type { BytePos } from '../core/bytepos.js';
import {
  addPos, blockOf, blocksRoundUp, distance, isPos, maxPos, offsetInBlock, posOfBlock,
} from '../core/bytepos.js';
import { SEF_OFFLINE } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import type { Stop } from './block_map.js';
import { isProtected, repeat } from './context.js';
import type { DataContext } from './data_context.js';
import { WAIT_WRITE } from './data_waiters.js';
import type { Exclusive } from './exclusive.js';
import { BLOCK_BYTES, BLOCK_MAX, isOnline, newExt } from './ext.js';
import type { Scan } from './extent_scan.js';
import { isOffline, scanExtents } from './extent_scan.js';
import type { InodeRec } from './inode_item.js';
import type { Space } from './space.js';
import { TRUNCATE_BATCH_EXTENTS } from './space.js';
import { beginTurn, endTurn, saveTurn, shouldEndTurn } from './turns.js';
import type { Call } from './vfs.js';
import { FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE, FALLOC_ZERO_RANGE } from './vfs.js';
import type { PartsChange } from './xattr.js';

const PUNCH = FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE;
const MODES = [PUNCH, FALLOC_ZERO_RANGE, FALLOC_ZERO_RANGE | FALLOC_KEEP_SIZE];

/** What stays the same over the transactions of a call. */
interface Zeroing {
  ino: number;
  mode: number;
  offset: BytePos;
  end: BytePos;
}

/** The file in one transaction. */
interface Target {
  lock: LockPtr;
  inode: InodeRec;
  /** Removes the file capabilities. */
  caps: PartsChange | null;
}

export class ZeroRanges {
  private readonly e = newExt();

  constructor(private readonly d: DataContext, private readonly space: Space,
    private readonly exclusive: Exclusive) {}

  /** @throws Wait, EOPNOTSUPP, EISDIR, EINVAL, EFBIG, EPERM, ENOSPC; EDQUOT unless it punches */
  zero(op: Op, caller: Call, ino: number, mode: number, offset: BytePos, lenBytes: BytePos):
  Promise<void> | undefined {
    if (!MODES.includes(mode)) throw errnoError('EOPNOTSUPP');
    if (lenBytes === 0) return undefined;

    const end = addPos(offset, lenBytes);
    if (!isPos(end)) throw errnoError('EFBIG');

    const call: Zeroing = { ino, mode, offset, end };
    const { lock, inode } = this.target(op, call, mode === PUNCH);
    this.d.checks?.beforeChange(op, lock, inode, BLOCK_MAX);
    const cleared = mode === PUNCH ? beginTurn(op, inode) : 0;
    const allocating = mode === PUNCH ? undefined
      : this.space.fallocate(op, ino, mode & FALLOC_KEEP_SIZE, offset, lenBytes);
    return Promise.resolve(allocating).then(() => this.clear(op, caller, call, cleared));
  }

  /** @param cleared the result of `beginTurn` */
  private async clear(op: Op, caller: Call, call: Zeroing, cleared: number): Promise<void> {
    const { ino, mode, offset, end } = call;
    const { barrier, cx: { clock } } = this.d;
    const beganMs = clock.monotonicMs();
    const work = async (): Promise<boolean> => {
      // Writes wait only from here on. If the caller was killed earlier, one may have completed.
      if (caller.replied === true) throw errnoError('EINTR');

      // Each turn scans the remaining extents for the exclusion, which must not take all its time.
      const exclusionMs = clock.monotonicMs() - beganMs;
      if (cleared === 0) await this.clearOfflineAndEdges(op, call);
      return this.clearBlocks(op, call, cleared, beganMs + 2 * exclusionMs);
    };

    // The kernel drops its pages only after success, and a failure can leave a part zeroed.
    const first = Math.max(blockOf(offset), cleared);
    const claim = { ino, first, last: blocksRoundUp(end) - 1, bytes: call };
    // An append to a block that has become unwritten would overwrite the rest of it with zeros.
    const settle = (): unknown => (mode === PUNCH ? null : barrier.durable(ino));
    const isDone = await this.exclusive.run(op, [claim], () => work().finally(settle));
    if (!isDone) await endTurn(this.d, op);
  }

  private async clearOfflineAndEdges(op: Op, call: Zeroing): Promise<void> {
    for (const rest = { position: 0 }; call.mode === PUNCH;) {
      const batch = await repeat(op, () => this.punchOffline(op, call, rest));
      if (batch === null) break;
      await this.space.ready(batch.stop);
    }

    const { offset, end } = call;
    const edges = [offset, end].filter((pos) => offsetInBlock(pos) !== 0).map(blockOf);
    for (const block of new Set(edges)) {
      await repeat(op, () => { this.zeroEdge(op, call, block); });
    }
  }

  /** @returns false if it has saved its position for the next turn */
  private async clearBlocks(op: Op, call: Zeroing, cleared: number, earliestEndMs: number):
  Promise<boolean> {
    const { clock } = this.d.cx;
    const from = Math.max(blocksRoundUp(call.offset), cleared);
    const last = blockOf(call.end) - 1;
    for (let first = from; first <= last;) {
      const mayEnd = call.mode === PUNCH && first > from && clock.monotonicMs() >= earliestEndMs;
      if (mayEnd && shouldEndTurn(op)) {
        await saveTurn(this.d, op, call.ino, first);
        return false;
      }

      const { next, stop } = await repeat(op, () => this.zeroBlocks(op, call, first, last));
      await this.space.ready(stop);
      first = next ?? last + 1;
    }
    return true;
  }

  /**
   * Removes a batch of extents from the first offline block on, if the range covers all offline
   * blocks. While some remain, the batch becomes one offline extent, so the file stays stageable.
   * @returns null if there is nothing to remove
   */
  private punchOffline(op: Op, call: Zeroing, rest: Scan): { stop: Stop | null } | null {
    const { map, extents, waiters } = this.d;
    const target = this.target(op, call, true);
    const { lock, inode, inode: { ino, size } } = target;
    const last = (call.end >= size ? blocksRoundUp(size) : blockOf(call.end)) - 1;
    const first = inode.offlineBlocks > 0 ? this.space.offline.find(op, lock, ino, 0, last) : null;
    if (first === null || first < blocksRoundUp(call.offset)) return null;

    rest.position = Math.max(rest.position, last + 1);
    if (scanExtents(extents, op, lock, ino, rest, BLOCK_MAX, isOffline) !== null) return null;

    map.prefetchRange(lock, ino, first, last, TRUNCATE_BATCH_EXTENTS);
    this.enter(op, target);
    const { next, stop } = map.remove(lock, ino, inode, first, last, false, TRUNCATE_BATCH_EXTENTS);
    const lenBlocks = (next ?? last + 1) - first;
    const isDone = next === null || inode.offlineBlocks === 0;
    if (isDone) waiters.changed(ino);
    else if (lenBlocks > 0) extents.set(lock, ino, inode, newExt(first, lenBlocks, 0, SEF_OFFLINE));
    this.store(target, isDone);
    return { stop };
  }

  private zeroEdge(op: Op, call: Zeroing, block: number): void {
    const { e, d: { extents, blocks, writer, barrier } } = this;
    const target = this.target(op, call);
    const { lock, inode } = target;
    const isMapped = extents.find(lock, inode.ino, block, e) && e.start <= block;
    if (!isMapped || !isOnline(e)) {
      this.enter(op, target);
      this.store(target, false);
      return;
    }

    const blkno = e.blkno + (block - e.start);
    const old = blocks.get(blkno, inode.ino, inode.version);
    const full = writer.room();
    if (full !== null) throw new Wait(full);

    const inBlock = (pos: BytePos): number =>
      Math.max(0, Math.min(BLOCK_BYTES, distance(posOfBlock(block), pos)));
    const from = inBlock(call.offset);
    const to = inBlock(call.end);
    const beforeEof = old.subarray(from, Math.min(to, inBlock(inode.size)));
    const hasData = beforeEof.some((byte) => byte !== 0);

    const pos = addPos(posOfBlock(block), from);
    if (hasData) barrier.beforeWrite(op, lock, inode, pos);
    else barrier.requireUncovered(op, inode.ino, pos);

    // Zeros are written again: a mount that crashed may have left them unflushed.
    this.enter(op, target);
    this.rewrite(inode.ino, blkno, old, from, to);
    this.store(target, hasData);
  }

  private rewrite(ino: number, blkno: number, old: Uint8Array, from: number, to: number): void {
    const { buffers, writer } = this.d;
    const bytes = buffers.acquire(BLOCK_BYTES);
    bytes.set(old);
    bytes.fill(0, from, to);

    void writer.send(ino, [{ offset: blkno * BLOCK_BYTES, bytes }]);
    buffers.release(bytes);
  }

  /** Handles one batch of extents. @returns as `BlockMap.remove` */
  private zeroBlocks(op: Op, call: Zeroing, first: number, last: number):
  { next: number | null; stop: Stop | null } {
    const { map, waiters } = this.d;
    const target = this.target(op, call);
    const { lock, inode } = target;
    const { ino, onlineBlocks, offlineBlocks } = inode;
    map.prefetchRange(lock, ino, first, last, TRUNCATE_BATCH_EXTENTS);

    this.enter(op, target);
    const done = call.mode === PUNCH
      ? map.remove(lock, ino, inode, first, last, false, TRUNCATE_BATCH_EXTENTS)
      : { next: map.markUnwritten(lock, inode, first, last, TRUNCATE_BATCH_EXTENTS), stop: null };
    this.store(target, inode.onlineBlocks < onlineBlocks);

    // These blocks lay past EOF, and a size change may be waiting for them.
    if (inode.offlineBlocks < offlineBlocks) waiters.changed(ino);
    return done;
  }

  /** Validates the file, which can change between transactions. @throws as `zero` */
  private target(op: Op, { ino, mode, end }: Zeroing, mayBeOffline = false): Target {
    const { space, d: { inodes, xattrs } } = this;
    const lock = op.lockInode(ino, MODE_WRITE);
    const inode = inodes.read(lock, ino);
    if (!inode.isReg) throw errnoError(inode.isDir ? 'EISDIR' : 'EINVAL');
    if (isProtected(this.d.cx, inode)) throw errnoError('EPERM');
    if (inode.truncating) throw new Wait(space.finishTruncate(op, ino));

    const size = (mode & FALLOC_KEEP_SIZE) === 0 ? maxPos(inode.size, end) : inode.size;
    if (!mayBeOffline) space.requireOnline(op, lock, inode, 0, blocksRoundUp(size) - 1, WAIT_WRITE);
    return { lock, inode, caps: xattrs.planNoFileCaps(lock, inode) };
  }

  /** Splitting an extent adds an item, so the metadata reserve is not available. */
  private enter(op: Op, { lock, inode }: Target): void {
    const { barrier, cx: { hold } } = this.d;
    barrier.beforeChange(op, lock, inode);
    hold.begin(op);
    hold.declareUpdate(inode, true);
    hold.hold(op, true);
  }

  private store({ lock, inode, caps }: Target, hasNewContents: boolean): void {
    const { xattrs, cx: { hold, clock } } = this.d;
    if (hasNewContents) {
      inode.newDataVersion(hold.transSeq);
      // With the old data seq, the archive manager would take its copy for the current contents.
      inode.dataSeq = hold.transSeq;
    }

    if (caps !== null) xattrs.applyParts(lock, caps);
    inode.touch(clock.now(), true);
    hold.update(lock, inode);
  }
}
