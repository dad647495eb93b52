/**
 * Preallocated blocks: they occupy the data device, but count as neither online nor offline.
 *
 * Inside a released segment they become offline like its data. Elsewhere they become holes, so
 * that they do not count as offline data: a terabyte for a disk image with one megabyte of data.
 * Where holes cannot be made, they stay allocated.
 *
 * Invariant: a range becomes a hole only if it reads as zeros at the record's data version, which
 * both calls check. If it stays offline in between, staging makes it a hole or zeros.
 */
import { totalLength } from '../format/segments.js';
import { punch } from '../stage/holes.js';
import { clip, uncovered } from '../stage/stage_plan.js';
import type { FileRecord } from '../state/record.js';
import type { Range } from '../targets/target.js';
import type { Row } from '../volume/row.js';
import { hidesUnwritten, unwrittenIn } from '../volume/unwritten.js';
import type { Extent, Inode, InodeStat } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';

/** Above this much online data, the estimate is not worth listing a file's extents. */
const ESTIMATED_BYTES_MAX = 2 ** 30;

/** For `RowParts.extents`: whether `releasableUnwrittenIn` needs them. */
export function hidesReleasable(row: Pick<Row, 'stat' | 'preallocBlocks'>): boolean {
  return hidesUnwritten(row) && row.stat.onlineBlocks * BLOCK_BYTES <= ESTIMATED_BYTES_MAX;
}

/** A lower bound. */
export function releasableUnwrittenIn(row: Row): number {
  const { inside, pastEof } = unwrittenIn(row);
  return (row.stat.retention ? 0 : inside) + pastEof;
}

const isDense = ({ onlineBlocks, size }: InodeStat): boolean => onlineBlocks * BLOCK_BYTES >= size;

/** For `RowParts.extents`: whether `allocatedIn` needs them. */
export function hidesAllocated(row: Pick<Row, 'stat' | 'preallocBlocks'>): boolean {
  return !isDense(row.stat) && hidesReleasable(row);
}

/** What a release can free. The blocks past the EOF of a dense online file are omitted. */
export function allocatedIn(row: Row): number {
  return row.stat.onlineBlocks * BLOCK_BYTES + (isDense(row.stat) ? 0 : releasableUnwrittenIn(row));
}

/**
 * Frees what the release of a file's online segments has left.
 * @param extents from before that release; their online blocks outside the segments are zeros
 * @returns the bytes freed
 */
export async function releasePreallocated(file: Inode, { segments, size, version }: FileRecord,
  extents: readonly Extent[]): Promise<number> {
  const bytesIn = (range: Range): number =>
    totalLength([...clip(extents, 'online', range), ...clip(extents, 'unwritten', range)]);
  const end = roundUpToBlock(size);
  const unwritten = segments.filter((segment) => clip(extents, 'online', segment).length === 0)
    .flatMap(({ offset, length }) =>
      clip(extents, 'unwritten', { offset, length: roundUpToBlock(length) }));
  let gaps = uncovered(segments, end).filter((gap) => bytesIn(gap) > 0);
  if (gaps[0] !== undefined && !await punch(file, gaps[0], version)) gaps = [];
  for (const range of [...gaps, ...unwritten]) {
    await file.release(range.offset, range.length, version);
    await punch(file, range, version);
  }
  const pastEof = bytesIn({ offset: end, length: Infinity });
  const last = extents.at(-1);
  // Any release of a file without online blocks frees those past EOF. A range that included them
  // would make them offline if a reader has just staged something.
  if (pastEof > 0 && last !== undefined) {
    await file.release(last.offset + last.length, BLOCK_BYTES, version);
  }
  return gaps.reduce((sum, gap) => sum + bytesIn(gap), totalLength(unwritten) + pastEof);
}
