/**
 * Lets a long fallocate(2) return a revoked lock between two transactions.
 *
 * The call saves its position, releases its locks and runs again from the top. The FUSE layer thus
 * ends its holds, which other users of the lock can wait for, and every check is repeated.
 *
 * Invariants
 *   - a call resumes only if the inode is as it left it. Otherwise it starts over, so the result is
 *     that of the other change followed by the whole call
 *   - a call that has started over keeps its lock, so a busy file cannot starve it
 *   - a `Wait` with `unlock` forgets all this, so no later turn may throw one periodically
 *
 * Spec: data.md 7.
 */
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait, progressOf } from '../mount/op.js';
import { repeat } from './context.js';
import type { DataContext } from './data_context.js';
import type { InodeRec } from './inode_item.js';

interface LastTurn {
  /** The block before which the call is complete. */
  next: number;
  /** The inode at the end of that turn. */
  left: Pick<InodeRec, 'metaSeq' | 'version'> | null;
  keepsLock: boolean;
}

function lastTurnOf(op: Op): LastTurn {
  return progressOf(op, 'turn', { next: 0, left: null, keepsLock: false });
}

/** Call at the top of each run, with the locked inode. @returns the block to resume at, or 0 */
export function beginTurn(op: Op, inode: InodeRec): number {
  const last = lastTurnOf(op);
  if (last.left === null) return 0;

  // Every update by another mount has another seq. One by this mount may have the same.
  last.keepsLock ||= inode.metaSeq !== last.left.metaSeq || inode.version !== last.left.version;
  return last.keepsLock ? 0 : last.next;
}

/** Call after a step, so that each turn makes progress. */
export function shouldEndTurn(op: Op): boolean {
  return op.holdsRevokedLock === true && op.pace !== undefined && !lastTurnOf(op).keepsLock;
}

/** Call before the exclusion ends, so that the next turn notices every later change. */
export async function saveTurn(d: DataContext, op: Op, ino: number, next: number): Promise<void> {
  const { metaSeq, version } =
    await repeat(op, () => d.inodes.read(op.lockInode(ino, MODE_WRITE), ino));
  Object.assign(lastTurnOf(op), { next, left: { metaSeq, version } });
}

/** Call after the exclusion has ended, because the drain can wait for that. @throws Wait */
export async function endTurn(d: DataContext, op: Op): Promise<never> {
  await d.sizes.after(op, undefined);
  op.unlockAll();
  throw new Wait(Promise.resolve());
}
