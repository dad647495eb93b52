/**
 * Reclaims everything that a mount held, after its farewell or after it was fenced.
 *
 *   locks -> open log tree -> srch compactions -> merge requests -> open map -> its item
 *
 * A server must replay the mount's sync log first (sync_log_recovery.ts): these steps discard it.
 *
 * Every step is idempotent, and the mounted client item is deleted last: as long as it exists, a
 * later server repeats the reclaim. May take several commits. Source: server.md 8.3, recovery.md 4.
 */
import type { ServerContext } from './context.js';
import type { Finalizer } from './finalize.js';
import type { LogMerges } from './log_merge.js';
import type { SrchCompactions } from './srch.js';

export interface ReclaimParts {
  locks: { reclaim(rid: bigint): void };
  omap: { remove(rid: bigint): void };
  finalizer: Finalizer;
  srch: SrchCompactions;
  merges: LogMerges;
}

/** @throws if it could not finish: the server must stop, and a later one continues */
export async function reclaimMount(s: ServerContext, parts: ReclaimParts, rid: bigint):
Promise<void> {
  parts.locks.reclaim(rid);
  const tx = await s.commits.hold();
  try {
    const skipped = s.triggers.fires('reclaim_skip_finalize');
    // One commit finalizes the tree and deletes the item. A mount that could reconnect in between
    // would find its lost transaction marked as committed.
    if (!skipped) await parts.finalizer.reclaimLogTrees(tx, rid);
    await parts.srch.reclaim(tx, rid);
    await parts.merges.reclaim(tx, rid);
    parts.omap.remove(rid);
    await s.mounted.delete(tx, rid);
  } finally {
    if (tx.held) await tx.apply();
  }
}
