/**
 * How much data of a named file a command has to process. These are estimates for the progress
 * line, and no decision depends on them.
 */
import type { Context } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { BLOCK_BYTES } from '../volume/volume.js';
import type { NamedFile, StageMethod } from './stage_named.js';

export interface PendingBytes {
  parallel: number;
  of(file: NamedFile): Promise<number>;
}

/** The online data that has a copy, or that the policy still has to copy. */
export function pendingOnline(ctx: Context, which: 'copied' | 'uncopied'): PendingBytes {
  const inodes = new InodeBatch(ctx);
  return { parallel: inodes.parallel, async of({ ino }) {
    const view = await inodes.use(ino, (file) => inspect(ctx, file));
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
