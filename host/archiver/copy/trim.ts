/**
 * Frees the blocks that the file system has preallocated past EOF for further writes, when a file
 * is copied. A release frees all others (`reclaim/prealloc.ts`).
 *
 * Invariant: the mount frees them only at the copy's data version, and only without a writer.
 */
import { totalLength } from '../format/segments.js';
import { clip } from '../stage/stage_plan.js';
import { ignoreUnlessFatal } from '../stop.js';
import type { Row } from '../volume/row.js';
import { withOpen } from '../volume/row_pages.js';
import { isAutomatic } from '../volume/unwritten.js';
import type { Volume } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';

/** Whether `trimAutomatic` may find something to free. Single calls leave that to the extents. */
export function mayHaveTail({ stat, preallocBlocks }: Pick<Row, 'stat' | 'preallocBlocks'>):
boolean {
  if (stat.retention || stat.offlineBlocks > 0 || preallocBlocks === 0) return false;
  return preallocBlocks === null || isAutomatic(preallocBlocks * BLOCK_BYTES, stat);
}

/** Frees the automatic preallocation past EOF, unless the file has changed or has a writer. */
export async function trimAutomatic(volume: Volume, ino: bigint, version: bigint): Promise<void> {
  // The copy is valid after an error here, and the release frees those blocks too.
  await withOpen(volume, ino, async (file) => {
    if (file.trim === undefined || await volume.openFor?.(ino) === 'writing') return;
    const stat = await file.stat();
    const end = roundUpToBlock(stat.size);
    const tail = clip(await file.extents(), 'unwritten', { offset: end, length: Infinity });
    const length = totalLength(tail);
    if (!mayHaveTail({ stat, preallocBlocks: length / BLOCK_BYTES })) return;

    // The file system preallocates directly after the last block.
    if (tail.some((range) => range.offset + range.length > end + length)) return;
    await file.trim(end, length, version);
  }).catch(ignoreUnlessFatal);
}
