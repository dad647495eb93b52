/**
 * How much data of a named file a command has to process. These are estimates for the progress
 * line, and no decision depends on them.
 */
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { RowLookup, tasksAhead } from '../volume/row_pages.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import type { NamedFile, StageMethod } from './stage_named.js';

export interface PendingBytes {
  parallel: number;
  of(file: NamedFile): Promise<number>;
}

/** The online data that has a copy, or that the policy still has to copy. */
export function pendingOnline(ctx: Context, which: 'copied' | 'uncopied'): PendingBytes {
  const rows = new RowLookup(ctx, VIEW_PARTS);
  return { parallel: tasksAhead(ctx), async of({ ino }) {
    const view = inspectRow(ctx, await rows.get(ino));
    if (view === null) return 0;
    const { record, placement, stat } = view;
    const counts = which === 'copied' ? record !== null
      : record === null && placement.copies.length > 0;
    return counts ? Math.min(stat.size, stat.onlineBlocks * BLOCK_BYTES) : 0;
  } };
}

export function pendingOffline(method: StageMethod): PendingBytes {
  return { parallel: method.parallel, async of(file) {
    const { stat } = await method.view(file);
    return Math.min(stat.size, stat.offlineBlocks * BLOCK_BYTES);
  } };
}
