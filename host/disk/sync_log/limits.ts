/**
 * How much a mount may log, so that replay cannot run out of metadata blocks.
 *
 * Replay allocates from the dead mount's list, and may need more than that mount's commit would.
 * The bound here is a worst case that needs no reads. Spec: sync-log.md 6.
 */
import type { LogTrees } from '../../core/format.js';
import { syncLogBlocks } from './location.js';

const CHILDREN_MAX = 910;
/** A block that has just split takes at least this many bytes of entries before it splits again. */
const SPLIT_BYTES = 12_288;
/** One extent changes up to six items, and each may join its block with a sibling. */
const EXTENT_PATHS = 12;
const EXTENT_BYTES = 512;
/** For new parents, and for the paths that replay copies again after each batch of writes. */
const OVERHEAD = 1.25;
/** For the lists, the bloom block, and what one change requires to be free. */
const SPARE_BLOCKS = 128;

/** Totals over all records of a log. Overestimates are safe. */
export interface SyncLogUsage {
  /** Item and tombstone entries, and their bytes. Only the last one of each key has to count. */
  items: number;
  itemBytes: number;
  /** Extent entries. One that adjoins an earlier one of its kind does not have to count. */
  allocs: number;
  frees: number;
}

/** Every existing block on a path is copied, and may split at once. */
function treeBlocks(height: number, paths: number, addedBytes: number): number {
  let copied = 0;
  for (let depth = 0; depth < height; depth++) copied += Math.min(paths, CHILDREN_MAX ** depth);
  return 2 * copied + addedBytes / SPLIT_BYTES;
}

/** Whether the transaction that `lt` opened has enough blocks to replay such a log. */
export function fitsReplay(lt: LogTrees, u: SyncLogUsage): boolean {
  const blocks = treeBlocks(lt.itemRoot.height, u.items, u.itemBytes) +
    treeBlocks(lt.dataAvail.root.height, u.allocs * EXTENT_PATHS, u.allocs * EXTENT_BYTES) +
    treeBlocks(lt.dataFreed.root.height, u.frees * EXTENT_PATHS, u.frees * EXTENT_BYTES);
  return blocks * OVERHEAD + SPARE_BLOCKS <= lt.metaAvail.firstNr - syncLogBlocks(lt);
}
