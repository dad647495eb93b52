/**
 * The `offline` lines of `debug/pending`: requests that wait for data to be staged, by inode.
 *
 * A recall from tape takes minutes and is not a fault of the cluster, so these waits are not
 * logged and are not part of the `scoutfs_waits` metrics; `scoutfs_offline_waiters` counts them.
 */
import type { DataWaiter, DataWaiters } from '../fs/data_waiters.js';
import { WAIT_CHANGE_SIZE, WAIT_READ, WAIT_WRITE } from '../fs/data_waiters.js';
import type { Pending } from '../observe/pending.js';

/** Inodes with a line of their own; one more line sums up the rest. */
const LINES_MAX = 20;
const OPS =
  [[WAIT_READ, 'read'], [WAIT_WRITE, 'write'], [WAIT_CHANGE_SIZE, 'change_size']] as const;

function oldestOf(waiters: readonly DataWaiter[]): DataWaiter {
  return waiters.reduce((a, b) => b.sinceMs < a.sinceMs ? b : a);
}

/** The longest waits come first. */
export function offlineWaits(all: Pick<DataWaiters, 'inodes' | 'of'>): Pending[] {
  const inodes = all.inodes().map((ino) => all.of(ino))
    .map((waiters) => ({ waiters, oldest: oldestOf(waiters) }))
    .sort((a, b) => a.oldest.sinceMs - b.oldest.sinceMs);
  const lines = inodes.slice(0, LINES_MAX).map(({ waiters, oldest }): Pending => {
    const ops = OPS.filter(([bit]) => waiters.some((w) => (w.op & bit) !== 0)).map(([, op]) => op);
    return {
      kind: 'offline', sinceMs: oldest.sinceMs,
      text: `ino ${oldest.ino} iblock ${oldest.block} ops ${ops.join()} requests ${waiters.length}`,
    };
  });
  const next = inodes[LINES_MAX];
  return next === undefined ? lines : [...lines, {
    kind: 'offline', sinceMs: next.oldest.sinceMs, text: `${inodes.length - LINES_MAX} more inodes`,
  }];
}
