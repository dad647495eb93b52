/**
 * Finds the files that a recovery has restored online, and that have no copy of their own yet.
 *
 * Invariant: only a file's own record proves its copy.
 */
import { inBatches } from '../../util/async.js';
import type { RestoredRange } from '../state/pending_recovery.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import type { Row } from '../volume/row.js';
import { readRows } from '../volume/row_pages.js';

/** A file that is written after `lastSeq` may never stand still, so it is left to the agent. */
function lacksCopy(ctx: Context, row: Row | null, lastSeq: bigint): boolean {
  if (row?.posix.type !== 'file') return false;
  const { stat } = row;
  if (stat.size === 0 || stat.offlineBlocks > 0 || stat.dataSeq > lastSeq) return false;

  const view = inspectRow(ctx, row);
  return view?.records.length === 0 && !view.isUnverified && view.placement.copies.length > 0;
}

export async function withoutCopy(ctx: Context, inos: readonly bigint[], lastSeq: bigint):
Promise<bigint[]> {
  const uncopied: bigint[] = [];
  for await (const { ino, row } of readRows(ctx, inos, VIEW_PARTS)) {
    if (lacksCopy(ctx, row, lastSeq)) uncopied.push(ino);
  }
  return uncopied;
}

/** In batches, none of them empty. It also finds the files that users have renamed since. */
export async function* restoredWithoutCopy(ctx: Context, { firstSeq, lastSeq }: RestoredRange):
AsyncGenerator<bigint[], void, undefined> {
  const changed = ctx.volume.inodes({ seq: firstSeq, ino: 0n }, await ctx.state.settle(ctx.clock));

  for await (const batch of inBatches(changed, ctx.tuning.batchFiles)) {
    const uncopied = await withoutCopy(ctx, batch.map(({ ino }) => ino), lastSeq);
    if (uncopied.length > 0) yield uncopied;
  }
}
