/**
 * Divides the online data of a file into the units of a release: ranges that have a SHA-256 of
 * their own and no offline block. Those are segments, or runs of their pieces.
 *
 * Invariant: the first unit is found without listing the extents of the whole file.
 */
import { totalLength } from '../format/segments.js';
import type { StageService } from '../stage/stage.js';
import { clip } from '../stage/stage_plan.js';
import { PieceHasher, groupAdjacent, runOf, storedPieces } from '../state/piece_hashes.js';
import type { FileRecord, Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import type { Extent, Inode, InodeStat } from '../volume/volume.js';
import { roundUpToBlock } from '../volume/volume.js';

export type SegmentFilter = (segment: Segment) => boolean;

export interface Unit extends Segment {
  /** What its release frees. */
  allocatedBytes: number;
  /** What was staged so that it can be hashed. */
  stagedBytes?: number;
  /** For a large segment whose ledger lacks the piece hashes. */
  hasher?: PieceHasher | null;
}

function bytesIn(extents: readonly Extent[], { offset, length }: Segment,
  ...states: Extent['state'][]): number {
  return totalLength(states.flatMap((state) =>
    clip(extents, state, { offset, length: roundUpToBlock(length) })));
}

/** Those of a file's segments that have online data. */
export async function onlineSegments(file: Inode, { offlineBlocks }: InodeStat,
  segments: readonly Segment[]): Promise<readonly Segment[]> {
  if (offlineBlocks === 0) return segments;

  const online: Segment[] = [];
  for (const segment of segments) {
    if (bytesIn(await file.extents(segment), segment, 'online') > 0) online.push(segment);
  }
  return online;
}

function unitOf(extents: readonly Extent[], segment: Segment): Unit {
  return { ...segment,
    allocatedBytes: bytesIn(extents, segment, 'online', 'unwritten', 'offline') };
}

/**
 * Part of a segment or piece is left by an interrupted stage or release, which is completed here,
 * and by streaming it in smaller pieces.
 */
async function unitsOfPartial(ctx: Context, stager: StageService, file: Inode, segment: Segment,
  filter: SegmentFilter): Promise<Unit[]> {
  let pieces = stager.pieces.known(segment);
  if (pieces === undefined && !filter(segment)) return [];
  const extents = await file.extents(segment);
  if (bytesIn(extents, segment, 'online') === 0) return [];
  const offlineBytes = bytesIn(extents, segment, 'offline');
  if (pieces === undefined && offlineBytes > (await ctx.volume.space()).freeBytes) {
    const split = await stager.pieces.split(file.ino, segment);
    if (!Array.isArray(split)) return [];
    if (split.length > 1) pieces = split;
  }
  if (pieces !== undefined) {
    return pieces.filter((piece) => bytesIn(extents, piece, 'offline') === 0 &&
      bytesIn(extents, piece, 'online') > 0 && filter(piece)).map((p) => unitOf(extents, p));
  }
  const planned = await stager.plan(file.ino, { offset: segment.offset, inPiecesBytes: 1 });
  if (!Array.isArray(planned)) return [];
  const results = await stager.stage(planned.filter(({ segment: { offset } }) =>
    offset >= segment.offset && offset < segment.offset + segment.length), { purpose: 'command' });
  return [...results.values()].every(({ outcome }) => outcome === 'done')
    ? [{ ...unitOf(extents, segment), stagedBytes: offlineBytes }] : [];
}

/** In the order of the file, except that those which need a target come last. */
export async function* unitsOf(ctx: Context, stager: StageService, file: Inode, record: FileRecord,
  filter: SegmentFilter = () => true, isPieceByPiece = false):
AsyncGenerator<Unit, void, undefined> {
  const runBytesMax = isPieceByPiece ? 0 : ctx.tuning.segmentBytes;
  const partial: Segment[] = [];
  for (const segment of record.segments) {
    const all = await file.extents(segment);
    if (bytesIn(all, segment, 'online') === 0) continue;

    const pieces = await storedPieces(ctx, segment);
    const whole: Segment[] = [];
    for (const piece of pieces.filter((each) => bytesIn(all, each, 'online', 'unwritten') > 0)) {
      (bytesIn(all, piece, 'offline') === 0 && filter(piece) ? whole : partial).push(piece);
    }

    for (const group of groupAdjacent(whole, (piece) => piece, runBytesMax)) {
      const unit = group.length === pieces.length ? segment : runOf(group);
      const extents = unit === segment ? all : await file.extents(unit);
      // Readers can have moved on while the earlier units were hashed.
      if (bytesIn(extents, unit, 'offline') > 0 || !group.every(filter)) {
        partial.push(...group);
        continue;
      }

      // A changed ledger permits no further release until every target has a new catalogue part.
      const learns = pieces[0] === segment && !isAiling(ctx) && !ctx.targets.isSpaceShort;
      yield { ...unitOf(extents, unit),
        hasher: learns ? PieceHasher.forLedger(segment.length, ctx) : null };
    }
  }
  for (const piece of partial) yield* await unitsOfPartial(ctx, stager, file, piece, filter);
}
