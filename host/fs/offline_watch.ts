/**
 * Wakes offline data waiters when another mount has staged their data.
 *
 * A mount that stages a file takes the inode's lock from this one. After losing the lock, this
 * mount rechecks the blocks that its operations wait for, once for all waiters and under a READ
 * lock. It wakes only the waiters that can continue. If every waiter woke and took its own lock,
 * waiters on two mounts, one of them a writer, would take the lock from each other indefinitely.
 * For the same reason there is no recheck after a downgrade to READ: a mount that only reads
 * changes nothing. Source: data.md 4.
 */
import { SEF_OFFLINE } from '../core/constants.js';
import type { Clock } from '../env/clock.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import { repeat } from './context.js';
import type { DataWaiter, DataWaiters } from './data_waiters.js';
import { newExt } from './ext.js';
import type { Extents } from './ext.js';
import type { Inodes } from './inode.js';
import type { OpSource } from './vfs.js';

/** How long a staging mount keeps the lock before this mount requests it again. */
const RECHECK_DELAY_MS = 20;

export interface WatchDeps {
  waiters: DataWaiters;
  inodes: Inodes;
  extents: Extents;
  ops: OpSource;
  clock: Clock;
}

export class OfflineWatch {
  private readonly due = new Set<number>();
  private readonly e = newExt();

  constructor(private readonly d: WatchDeps) {}

  /** Call when another mount has taken the lock of inodes `firstIno .. firstIno + nr - 1`. */
  lockLost(firstIno: number, nr: number): void {
    for (const ino of this.d.waiters.inodes()) {
      if (ino < firstIno || ino >= firstIno + nr || this.due.has(ino)) continue;
      this.due.add(ino);
      this.d.clock.after(RECHECK_DELAY_MS, () => {
        this.due.delete(ino);
        void this.recheck(ino);
      });
    }
  }

  private async recheck(ino: number): Promise<void> {
    const { ops, waiters } = this.d;
    const op = ops.begin(false);
    try {
      for (const w of await repeat(op, () => this.online(op, ino))) w.wake(null);
    } catch {
      // Wake all waiters. Each one gets the error when it runs again.
      waiters.changed(ino);
    } finally {
      ops.end(op);
    }
  }

  /** The waiters whose block is no longer offline. @throws Wait, ENOENT, EIO */
  private online(op: Op, ino: number): DataWaiter[] {
    const { inodes, extents, waiters } = this.d;
    const lock = op.lockInode(ino, MODE_READ);
    inodes.read(lock, ino);
    return waiters.of(ino).filter(({ block }) => !extents.find(lock, ino, block, this.e)
      || this.e.start > block || (this.e.flags & SEF_OFFLINE) === 0);
  }
}
