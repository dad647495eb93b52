/**
 * The SHA-256 of each piece of a large segment, so that a piece can be staged and released alone.
 * A record has no room for them, so they are in the ledger of the segment's container:
 *
 *   arc.pieces.AT   {bytes,hashes,check}
 *
 * They describe the segment's data, and so hold for every copy in every encoding. Adjacent pieces
 * form a *run*, which is read with one request, and exists only in memory.
 *
 * Invariants
 *   - they are computed from the same bytes as the segment's SHA-256
 *   - `check` ties them to that SHA-256. Hashes that are missing, corrupt or of another segment
 *     only cost time: the segment is then handled as a whole.
 */
import { hash as hashOnce } from 'node:crypto';
import type { Pipeline, StreamHash } from '../../env/pipeline.js';
import type { Window } from '../../env/pipeline/budget.js';
import { JOBS_AHEAD } from '../../env/pipeline/hash.js';
import type { PieceHashes } from '../../observe/archive/pieces.js';
import { checkOf, decodePieces, pieceOf, piecesName } from '../../observe/archive/pieces.js';
import { encodeJson } from '../../observe/archive/stored.js';
import { isFatal } from '../stop.js';
import type { Tuning } from '../tuning.js';
import type { Volume } from '../volume/volume.js';
import { ledgerPath, openForChange } from './ledger.js';
import type { Segment } from './record.js';

export type { PieceHashes };
export { decodePieces, pieceOf, piecesName };

/** More would not fit into an xattr value. */
const PIECES_MAX = 1024;
/** A segment of up to so many pieces is always fetched whole. */
const WHOLE_PIECES_MAX = 2;

type Sizes = Pick<Tuning, 'segmentBytes' | 'pieceBytes'>;

/** Its `sha256` is that of its `hashes`, so it must reach no other process. */
type Run = Segment & PieceHashes;

const isRun = (segment: Segment): segment is Run => 'hashes' in segment;

export function needsPieces(length: number, { segmentBytes, pieceBytes }: Sizes): boolean {
  return length > Math.min(segmentBytes, WHOLE_PIECES_MAX * pieceBytes);
}

/** Hashes the pieces of a stream of `length` bytes, on as many threads as keep up with it. */
export class PieceHasher implements StreamHash {
  private readonly digests: Promise<string>[] = [];
  /** The pieces that have passed, and are still in their threads. These promises never reject. */
  private readonly running = new Set<Promise<void>>();
  private readonly window: Window;
  private hash: StreamHash | null = null;
  private at = 0;

  constructor(private readonly pipeline: Pipeline, private readonly length: number,
    private readonly pieceBytes: number, private readonly urgent = false) {
    this.window = pipeline.window(urgent);
  }

  /** @returns null for a segment that needs no stored pieces */
  static forLedger(length: number, { pipeline, tuning }: { pipeline: Pipeline; tuning: Sizes }):
  PieceHasher | null {
    const leastBytes = Math.min(tuning.pieceBytes, tuning.segmentBytes);
    const pieceBytes = leastBytes * Math.ceil(length / leastBytes / PIECES_MAX);
    return needsPieces(length, tuning) ? new PieceHasher(pipeline, length, pieceBytes) : null;
  }

  update(chunk: Uint8Array): void {
    for (let rest = chunk; rest.length > 0 && this.at < this.length;) {
      const end = Math.min((this.digests.length + 1) * this.pieceBytes, this.length);
      const part = rest.subarray(0, end - this.at);
      (this.hash ??= this.pipeline.hash(end - this.at, this.urgent)).update(part);
      this.at += part.length;
      rest = rest.subarray(part.length);
      if (this.at === end) this.endPiece(this.hash);
    }
  }

  /** Each thread can have a piece, as far as the budget allows. */
  async ready(): Promise<void> {
    const { running, pipeline } = this;
    while (running.size > pipeline.threadsMax || !this.reserve()) await Promise.race(running);
    await this.hash?.ready();
  }

  async *passing(data: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of data) {
      this.update(chunk);
      yield chunk;
      await this.ready();
    }
  }

  /** Call it when the whole stream has passed. */
  async pieces(): Promise<PieceHashes> {
    const hashes = Buffer.from((await Promise.all(this.digests)).join(''), 'hex');
    return { pieceBytes: this.pieceBytes, hashes };
  }

  /** The `sha256` of the run with these bytes. */
  async digest(): Promise<string> {
    return hashOnce('sha256', (await this.pieces()).hashes);
  }

  private endPiece(hash: StreamHash): void {
    const digest = hash.digest();
    const ended = digest.catch(() => undefined).then(() => {
      this.running.delete(ended);
      this.reserve();
    });
    this.running.add(ended);
    this.digests.push(digest);
    this.hash = null;
  }

  /** One running piece needs no reservation. @returns whether the budget has room for the others */
  private reserve(): boolean {
    const heldBytes = Math.min(this.pieceBytes, JOBS_AHEAD * this.pipeline.chunkBytes);
    return this.window.resize(Math.max(0, this.running.size - 1) * heldBytes);
  }
}

/** A hash whose digest is the `sha256` of a segment, a piece or a run, if it gets their bytes. */
export function hashFor(pipeline: Pipeline, segment: Segment, urgent = false): StreamHash {
  return isRun(segment) ? new PieceHasher(pipeline, segment.length, segment.pieceBytes, urgent)
    : pipeline.hash(segment.length, urgent);
}

export function cutSegment(segment: Segment, pieces: PieceHashes): Segment[] {
  const length = Math.ceil(segment.length / pieces.pieceBytes);
  return Array.from({ length }, (_, nr) => pieceOf(segment, pieces, nr));
}

/** @returns the segment itself, unless it is a run */
export function piecesOfRun(segment: Segment): Segment[] {
  return isRun(segment) ? cutSegment(segment, segment) : [segment];
}

/** @param pieces adjacent ones of one segment */
export function runOf(pieces: readonly Segment[]): Segment {
  const first = pieces[0] as Segment;
  if (pieces.length === 1) return first;

  const last = pieces.at(-1) as Segment;
  const hashes = Buffer.from(pieces.map(({ sha256 }) => sha256).join(''), 'hex');
  const run: Run = { ...first, length: last.offset + last.length - first.offset,
    sha256: hashOnce('sha256', hashes), pieceBytes: first.length, hashes };
  return run;
}

/** Groups the items whose pieces can form a run. @param items ascending; of one file */
export function groupAdjacent<T>(items: readonly T[], segmentOf: (item: T) => Segment,
  runBytesMax: number): T[][] {
  const groups: T[][] = [];
  let first: Segment | undefined;
  let endAt = 0;

  for (const item of items) {
    const piece = segmentOf(item);
    const continues = piece.container === first?.container && piece.at === endAt &&
      piece.at + piece.length - first.at <= runBytesMax;
    if (continues) {
      groups.at(-1)?.push(item);
    } else {
      groups.push([item]);
      first = piece;
    }
    endAt = piece.at + piece.length;
  }
  return groups;
}

export function runsOf(pieces: readonly Segment[], runBytesMax: number): Segment[] {
  return groupAdjacent(pieces, (piece) => piece, runBytesMax).map(runOf);
}

export async function storePieces(volume: Volume, segment: Segment, hasher: PieceHasher):
Promise<void> {
  const pieces = await hasher.pieces();
  const bytes = pieces.pieceBytes;
  const hashes = pieces.hashes.toString('base64');

  await using ledger = await openForChange(volume, segment.container);
  await ledger?.setXattr(piecesName(segment),
    encodeJson({ bytes, hashes, check: checkOf(segment, bytes, hashes) }));
}

/** @returns the segment itself, if it has no valid piece hashes */
export async function storedPieces({ volume, tuning }: { volume: Volume; tuning: Sizes },
  segment: Segment): Promise<Segment[]> {
  if (!needsPieces(segment.length, tuning)) return [segment];
  try {
    await using ledger = await volume.openPath(ledgerPath(segment.container));
    const pieces = decodePieces(segment, await ledger?.getXattr(piecesName(segment)));
    return pieces === null ? [segment] : cutSegment(segment, pieces);
  } catch (e) {
    if (isFatal(e)) throw e;
    return [segment];
  }
}

/**
 * A whole segment as a run, which several threads can hash. If the run does not match, the caller
 * lets the segment's own SHA-256 decide, because that is what a release has compared.
 * @returns null for a piece, a run, and a segment without valid piece hashes
 */
export async function storedRun(ctx: { volume: Volume; tuning: Sizes }, segment: Segment):
Promise<Segment | null> {
  const pieces = isRun(segment) ? [] : await storedPieces(ctx, segment);
  return pieces.length > 1 ? runOf(pieces) : null;
}
