/**
 * Measures the blocks that fallocate(2) or the file system has preallocated.
 */
import type { Row } from './row.js';
import type { InodeStat } from './volume.js';
import { BLOCK_BYTES, dataBytesOf, roundUpToBlock } from './volume.js';

/** The default of data_prealloc_blocks. */
const PREALLOC_BYTES = 8 << 20;

/**
 * Whether the file system can have preallocated so much past EOF by itself. An extent does not
 * record who has asked for it, so a reservation of fallocate(2) that is this small counts too.
 */
export function isAutomatic(pastEofBytes: number, stat: InodeStat): boolean {
  return pastEofBytes <= Math.min(dataBytesOf(stat), PREALLOC_BYTES);
}

interface Unwritten {
  inside: number;
  pastEof: number;
}

/** For `RowParts.extents`: whether `unwrittenIn` needs them. */
export const hidesUnwritten = ({ preallocBlocks }: Pick<Row, 'preallocBlocks'>): boolean =>
  preallocBlocks === null;

/** In bytes. */
export function unwrittenIn({ preallocBlocks, extents, stat }: Row): Unwritten {
  if (preallocBlocks !== null) return { inside: 0, pastEof: preallocBlocks * BLOCK_BYTES };

  const end = roundUpToBlock(stat.size);
  let [inside, pastEof] = [0, 0];
  for (const { offset, length, state } of extents ?? []) {
    if (state !== 'unwritten') continue;
    const insideBytes = Math.min(length, Math.max(0, end - offset));
    inside += insideBytes;
    pastEof += length - insideBytes;
  }
  return { inside, pastEof };
}
