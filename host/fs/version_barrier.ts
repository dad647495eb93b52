/**
 * Makes a file's new data version durable before its archived bytes are overwritten.
 *
 * File data is written in place, and can reach the device long before the commit. After a crash the
 * file would have its old version with new bytes, which looks like corruption to the mount's check
 * and to the archive manager.
 *
 * Invariant: no byte that a record covers changes on the device until a later version is durable.
 * Freeing or replacing a block changes no byte of it before the commit, so only an overwrite waits.
 *
 * Spec: data.md 14.
 */
import type { BytePos } from '../core/bytepos.js';
import { blocksRoundUp, maxPos, posOfBlock } from '../core/bytepos.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { Wait } from '../mount/op.js';
import type { CurrentRecords } from './current_records.js';
import type { IndexHold } from './index_hold.js';
import type { InodeRec } from './inode_item.js';

/** A file that has left a version with a record in the open transaction. */
interface Change {
  /** The blocks before this position may have bytes of that version. */
  coveredEnd: BytePos;
  durable: Promise<void> | null;
}

export class VersionBarrier {
  private readonly changes = new Map<number, Change>();
  /** The transaction of `changes`. */
  private transSeq = 0;

  constructor(private readonly records: CurrentRecords, private readonly hold: IndexHold,
    private readonly fsync: () => Promise<void>) {}

  /** Call in the read phase of each step that may raise the data version. @throws Wait */
  beforeChange(op: Op, lock: LockPtr, inode: InodeRec): void {
    if (!this.records.mayExist(op, lock, inode)) return;

    this.forgetCommitted(op);
    const coveredEnd = maxPos(inode.size, this.changes.get(inode.ino)?.coveredEnd ?? 0);
    this.changes.set(inode.ino, { coveredEnd, durable: null });
  }

  /**
   * `beforeChange` for a step that writes from `pos` on. The file must be wholly online, because
   * this raises its version first if it has a record. @throws Wait
   */
  beforeWrite(op: Op, lock: LockPtr, inode: InodeRec, pos: BytePos): void {
    this.beforeChange(op, lock, inode);
    if (!this.covers(op, inode.ino, pos)) return;

    if (this.records.mayExist(op, lock, inode)) this.raiseVersion(op, lock, inode);
    throw new Wait(this.durable(inode.ino));
  }

  /** Call before writing bytes that the present version does not have. @throws Wait */
  requireUncovered(op: Op, ino: number, pos: BytePos): void {
    if (this.covers(op, ino, pos)) throw new Wait(this.durable(ino));
  }

  /** Whether the bytes from `pos` on must not be overwritten yet. @throws Wait during a commit */
  covers(op: Op, ino: number, pos: BytePos): boolean {
    if (!this.changes.has(ino)) return false;

    this.forgetCommitted(op);
    return pos < (this.changes.get(ino)?.coveredEnd ?? 0);
  }

  /** The blocks past the file's size are freed, so data that is written there gets other blocks. */
  noteTruncated({ ino, size }: InodeRec): void {
    const change = this.changes.get(ino);
    if (change === undefined || size >= change.coveredEnd) return;

    // A write anywhere in the last block zeroes the bytes between the new size and its offset.
    change.coveredEnd = posOfBlock(blocksRoundUp(size));
  }

  /** Resolves when the version that the file has left, if any, can no longer return in a crash. */
  durable(ino: number): Promise<void> {
    const change = this.changes.get(ino);
    if (change === undefined) return Promise.resolve();

    return change.durable ??= this.fsync().then(() => {
      if (this.changes.get(ino) === change) this.changes.delete(ino);
    }).finally(() => { change.durable = null; });
  }

  private forgetCommitted(op: Op): void {
    const transSeq = op.transSeq();
    if (transSeq !== this.transSeq) this.changes.clear();
    this.transSeq = transSeq;
  }

  private raiseVersion(op: Op, lock: LockPtr, inode: InodeRec): void {
    const { hold } = this;
    hold.begin(op);
    hold.declareUpdate(inode, true);
    hold.hold(op, false);

    inode.newDataVersion(hold.transSeq);
    inode.dataSeq = hold.transSeq;
    inode.version += 1;
    hold.update(lock, inode);
  }
}
