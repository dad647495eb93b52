/**
 * Splits segments that are too large for the free space into parts that are staged and released
 * separately. Those are runs of the stored pieces (`state/piece_hashes.ts`). For an older copy, the
 * hashes of the parts are computed here, and exist only in memory.
 *
 * Invariant: such a hash is computed from a read of the whole segment whose own SHA-256 has matched
 * the record. It is therefore as good as the record's. The price is that the segment is read twice
 * from its target.
 */
import { recycle } from '../../env/pipeline.js';
import { PieceHasher, cutSegment, piecesOfRun, runsOf, storedPieces }
  from '../state/piece_hashes.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { Fetcher, Unfetched, Wanted } from '../store/fetch.js';
import { markBad } from '../store/objects.js';
import { roundUpToBlock } from '../volume/volume.js';
import type { Remote } from './remote.js';
import { unlessNoSpace } from './stage_plan.js';

/** A piece is at most this part of the data device, and of a segment of the default size. */
const PIECES_PER_WHOLE = 16;
const SEGMENTS_KEPT_MAX = 1000;

type Split = { outcome: 'done'; pieces: Segment[] } | Unfetched;

function keyOf({ container, at, offset, sha256 }: Segment): string {
  return `${container} ${at} ${offset} ${sha256}`;
}

export class Pieces {
  private readonly done = new Map<string, Segment[]>();
  private readonly running = new Map<string, Promise<Segment[] | Unfetched>>();

  constructor(private readonly ctx: Context, private readonly fetcher: Fetcher,
    private readonly remote: Remote) {}

  /** The size of a piece on a data device of this size. */
  sizeFor(totalBytes: number): number {
    const { segmentBytes, smallBytes } = this.ctx.tuning;
    return roundUpToBlock(
      Math.max(smallBytes, Math.min(totalBytes, segmentBytes) / PIECES_PER_WHOLE));
  }

  known(segment: Segment): Segment[] | undefined {
    return this.done.get(keyOf(segment));
  }

  /**
   * Reads a segment of the file `ino` from a target, unless its pieces are known.
   * @param options `isForwarded`: another host has asked, so this must not wait for that host
   */
  async split(ino: bigint, segment: Segment, { isForwarded = false } = {}):
  Promise<Segment[] | Unfetched> {
    const key = `${keyOf(segment)} ${isForwarded}`;
    const result = this.known(segment) ?? this.running.get(key);
    if (result !== undefined) return result;
    const reading = this.find(ino, segment, isForwarded).finally(() => this.running.delete(key));
    this.running.set(key, reading);
    return reading;
  }

  private async find(ino: bigint, segment: Segment, isForwarded: boolean):
  Promise<Segment[] | Unfetched> {
    const { ctx } = this;
    const ofRun = piecesOfRun(segment);
    const stored = ofRun.length > 1 ? ofRun : await storedPieces(ctx, segment);
    if (stored.length === 1) {
      return isForwarded ? this.read(ino, segment) : this.readAnywhere(ino, segment);
    }

    return this.keep(segment, runsOf(stored, this.sizeFor((await ctx.volume.space()).totalBytes)));
  }

  private async readAnywhere(ino: bigint, segment: Segment): Promise<Segment[] | Unfetched> {
    const [wanted, { container }] = [{ ino, segment }, segment];
    const result = (await this.remote.read<Wanted, Split>([wanted], {
      here: async () => {
        const pieces = await this.read(ino, segment);
        return new Map([[wanted, Array.isArray(pieces) ? { outcome: 'done', pieces } : pieces]]);
      },
      request: () => ({ kind: 'split', ino, segment }),
    })).get(wanted) as Split;
    if (result.outcome !== 'done') return result;
    if (result.pieces.length === 1) return [segment];
    return this.known(segment) ??
      this.keep(segment, result.pieces.map((piece) => ({ ...piece, container })));
  }

  private async read(ino: bigint, segment: Segment): Promise<Segment[] | Unfetched> {
    const { ctx } = this;
    const pieceBytes = this.sizeFor((await ctx.volume.space()).totalBytes);
    if (segment.length <= pieceBytes) return [segment];
    let pieces: Segment[] = [];
    const wanted: Wanted = { ino, segment };
    const unfetched = await this.fetcher.fetch([wanted], {
      write: () => Promise.reject(new Error('a small segment is never split')),
      // The stream ends without an error only if the segment's SHA-256 has matched.
      stream: async (_, read) => {
        const hasher = new PieceHasher(ctx.pipeline, segment.length, pieceBytes);
        for await (const chunk of read()) {
          hasher.update(chunk);
          recycle(chunk);
          await hasher.ready();
        }
        pieces = cutSegment(segment, await hasher.pieces());
      },
      blocksSlot: () => ctx.reading.has(ino),
      badCopy: (id, copy, e) => markBad(ctx, id, copy, e).catch(unlessNoSpace),
    }, { urgent: true });
    return unfetched.get(wanted) ?? this.keep(segment, pieces);
  }

  private keep(segment: Segment, pieces: Segment[]): Segment[] {
    const { done } = this;
    const [oldest = ''] = done.keys();
    if (done.size >= SEGMENTS_KEPT_MAX) done.delete(oldest);
    done.set(keyOf(segment), pieces);
    return pieces;
  }
}
