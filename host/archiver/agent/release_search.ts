/**
 * Keeps the search for files to release short on a volume where few inodes qualify.
 *
 * Normally `GapSearch` has marked the long runs of other inodes before space is needed. Where it
 * has not been yet, as after `init`, `WalkBack` searches from the end of the meta index, where a
 * copy or a stage puts a file.
 *
 * Invariant: neither decides whether a file may be released, and the release cursor still visits
 * every file that may.
 */
import { inBatches } from '../../util/async.js';
import { allocatedIn, hidesAllocated } from '../reclaim/prealloc.js';
import type { Cursor } from '../state/cursor.js';
import { earliest, endOf, readCursor } from '../state/cursor.js';
import { recordIds } from '../state/record.js';
import { ReleaseGaps } from '../state/release_gaps.js';
import { unlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { POLLS } from '../tuning.js';
import type { Row } from '../volume/row.js';
import { isNamedFile } from '../volume/row.js';
import { rowPages } from '../volume/row_pages.js';
import type { Position } from '../volume/volume.js';
import { isBefore } from '../volume/volume.js';

/** The index is judged in runs of this part of `tuning.batchFiles`. */
const RUNS_PER_BATCH = 10;
/** A batch is barren if fewer of its inodes than this share are due. */
export const BARREN_SHARE = 1 / 100;

/** What `candidateBytes` needs. */
export const CANDIDATE_PARTS = { filesOnly: true, xattrs: () => false, extents: hidesAllocated };

/** What a release would free; 0 for anything that has no record, or has been used since. */
export function candidateBytes(row: Row | null, at: Position): number {
  if (row === null || !isNamedFile(row.posix)) return 0;
  const { size, metaSeq, dataVersion } = row.stat;
  const bytes = size === 0 || metaSeq > at.seq ? 0 : allocatedIn(row);
  if (bytes === 0) return 0;
  return recordIds(row.names('hidden')).some((id) => id.version === dataVersion) ? bytes : 0;
}

/** Follows the copy cursor, because most files before that one are about to move. */
export class GapSearch {
  private idle = { untilMs: 0, seq: -1n };

  constructor(private readonly ctx: Context) {}

  /** Searches one batch. @returns whether more is due */
  async run(): Promise<boolean> {
    const { ctx, ctx: { clock, state, tuning, volume } } = this;
    if (clock.monotonicMs() < this.idle.untilMs) return false;
    const copied = earliest(await readCursor(state, 'copy'));
    if (copied.seq !== this.idle.seq) {
      const gaps = await ReleaseGaps.read(ctx);
      gaps.dropUpTo(earliest(await readCursor(state, 'release')));
      const size = Math.ceil(tuning.batchFiles / RUNS_PER_BATCH);
      let runs = 0;
      for await (const run of inBatches(volume.inodes(gaps.end, copied.seq), size)) {
        ctx.stop.check();
        const last = run[size - 1];
        if (last === undefined || isBefore(copied, last)) break;
        // A file that cannot be examined counts as a candidate.
        if (await this.hasCandidate(run).catch(unlessFatal(true))) gaps.end = last;
        else gaps.add(last, size);
        if (++runs === RUNS_PER_BATCH) break;
      }
      if (runs > 0) await gaps.save(state);
      if (runs === RUNS_PER_BATCH) return true;
    }
    this.idle = { untilMs: clock.monotonicMs() + POLLS.keeper * tuning.pollMs,
      seq: isBefore(copied, endOf(copied.seq)) ? -1n : copied.seq };
    return false;
  }

  private async hasCandidate(run: readonly Position[]): Promise<boolean> {
    for await (const page of rowPages(this.ctx, run, CANDIDATE_PARTS)) {
      if (page.some(({ item, row }) => candidateBytes(row, item) > 0)) return true;
    }
    return false;
  }
}

/** Where a walk up to `lastSeq` has to begin to be about one batch long. It reads no inode. */
export async function batchBefore({ tuning, volume }: Context, lastSeq: bigint): Promise<Position> {
  let [seq, room, isGrowing] = [lastSeq, tuning.batchFiles, true];
  for (let width = 1n; width > 0n && seq > 0n; width = isGrowing ? 2n * width : width / 2n) {
    const from = seq > width ? seq - width : 0n;
    let count = 0;
    for await (const { length } of inBatches(volume.inodes(endOf(from), seq), room + 1)) {
      count += length;
      if (count > room) break;
    }
    if (count > room) isGrowing = false;
    else [seq, room] = [from, room - count];
  }
  return endOf(seq);
}

/** Goes back from the end of the index, batch by batch. */
export class WalkBack<W extends { cursor: Cursor } = { cursor: Cursor }> {
  private batch: { walker: W; fromSeq: bigint; lastSeq: bigint } | null = null;

  /** @param start creates the cursor of a batch */
  constructor(private readonly ctx: Context,
    private readonly start: (from: Position) => Promise<W>) {}

  /** @param endSeq where the first batch ends @returns null once it has met the cursor `main` */
  async next(main: Cursor, endSeq: bigint): Promise<{ walker: W; lastSeq: bigint } | null> {
    const { batch } = this;
    if (batch?.walker.cursor.hasReached(batch.lastSeq) === false) return batch;

    const lastSeq = batch?.fromSeq ?? endSeq;
    if (main.hasReached(lastSeq - 1n)) return null;

    // A batch has at least one transaction, however large that is.
    const { seq } = await batchBefore(this.ctx, lastSeq);
    const fromSeq = seq < lastSeq ? seq : lastSeq - 1n;
    this.batch = { walker: await this.start(endOf(fromSeq)), fromSeq, lastSeq };
    return this.batch;
  }
}
