/**
 * Frees the blocks that the file system has preallocated past EOF for further writes, when a file
 * is copied. A release frees all others (`reclaim/prealloc.ts`).
 *
 * Invariant: the mount frees them only at the copy's data version, and only without a writer.
 */
import { totalLength } from '../format/segments.js';
import { clip } from '../stage/stage_plan.js';
import { isFatal } from '../stop.js';
import { isAutomatic, unwrittenBytes } from '../volume/unwritten.js';
import type { Inode, InodeStat, Volume } from '../volume/volume.js';
import { roundUpToBlock } from '../volume/volume.js';

/** Whether `trimAutomatic` may find something to free. For a snapshot it costs no call. */
export async function hasAutomaticTail(file: Inode, stat: InodeStat): Promise<boolean> {
  if (stat.retention || stat.offlineBlocks > 0) return false;
  const { pastEof } = await unwrittenBytes(file, stat.size);
  return pastEof > 0 && isAutomatic(pastEof, stat);
}

/** Frees the automatic preallocation past EOF, unless the file has changed or has a writer. */
export async function trimAutomatic(volume: Volume, ino: bigint, version: bigint): Promise<void> {
  try {
    await using file = await volume.open(ino);
    if (file === null || await volume.openFor?.(ino) === 'writing') return;
    const stat = await file.stat();
    if (!await hasAutomaticTail(file, stat)) return;

    // The file system preallocates directly after the last block.
    const end = roundUpToBlock(stat.size);
    const tail = clip(await file.extents(), 'unwritten', { offset: end, length: Infinity });
    const length = totalLength(tail);
    if (tail.some((range) => range.offset + range.length > end + length)) return;
    await file.trim?.(end, length, version);
  } catch (e) {
    // The copy is valid without this, and the release frees those blocks too.
    if (isFatal(e)) throw e;
  }
}
