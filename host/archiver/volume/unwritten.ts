/**
 * Measures the blocks that fallocate(2) or the file system has preallocated.
 */
import { InodeSnapshot } from './inode_snapshot.js';
import type { Inode } from './volume.js';
import { BLOCK_BYTES, roundUpToBlock } from './volume.js';

export async function unwrittenBytes(file: Inode, size: number):
Promise<{ inside: number; pastEof: number }> {
  if (file instanceof InodeSnapshot) {
    return { inside: 0, pastEof: await file.preallocBlocks() * BLOCK_BYTES };
  }
  const end = roundUpToBlock(size);
  let [inside, pastEof] = [0, 0];
  for (const { offset, length, state } of await file.extents()) {
    if (state !== 'unwritten') continue;
    const insideBytes = Math.min(length, Math.max(0, end - offset));
    inside += insideBytes;
    pastEof += length - insideBytes;
  }
  return { inside, pastEof };
}
