/**
 * Keeps the search for files to release short on a volume where few inodes qualify.
 *
 * Normally `GapSearch` has marked the long runs of other inodes before space is needed. Where it
 * has not been yet, as after `init`, `NewestFiles` searches from the end of the meta index, where a
 * copy or a stage puts a file.
 *
 * Invariant: neither decides whether a file may be released, and the release cursor still visits
 * every file that may.
 */
import { inBatches } from '../../util/async.js';
import { allocatedIn, hidesAllocated } from '../reclaim/prealloc.js';
import { ALL_SHARES, Cursor, earliest, endOf, readCursor } from '../state/cursor.js';
import { recordIds } from '../state/record.js';
import { ReleaseGaps } from '../state/release_gaps.js';
import { isFatal } from '../stop.js';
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
        if (await this.hasCandidate(run)) gaps.end = last;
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

  /** A file that cannot be examined counts as one. */
  private async hasCandidate(run: readonly Position[]): Promise<boolean> {
    try {
      for await (const page of rowPages(this.ctx, run, CANDIDATE_PARTS)) {
        if (page.some(({ item, row }) => candidateBytes(row, item) > 0)) return true;
      }
      return false;
    } catch (e) {
      if (isFatal(e)) throw e;
      return true;
    }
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

/** As `batchBefore`, but at least one transaction, which can have more than a batch. */
export async function stepBack(ctx: Context, lastSeq: bigint): Promise<bigint> {
  const { seq } = await batchBefore(ctx, lastSeq);
  return seq < lastSeq ? seq : lastSeq - 1n;
}

export interface Walk {
  cursor: Cursor;
  lastSeq: bigint;
}

/** One walk follows the end of the index, and one goes back from there, batch by batch. */
export class NewestFiles {
  private back: Walk | null = null;

  private constructor(private readonly ctx: Context, private readonly shares: readonly number[],
    private readonly forward: Cursor, private oldestSeq: bigint) {}

  static async start(ctx: Context, shares: readonly number[], lastSeq: bigint):
  Promise<NewestFiles> {
    const from = await batchBefore(ctx, lastSeq);
    return new NewestFiles(ctx, shares, await unsavedCursor(ctx, shares, from), from.seq);
  }

  /** @param main the release cursor, at which the walk back ends */
  async *walks(main: Cursor, lastSeq: bigint): AsyncGenerator<Walk> {
    const { ctx, oldestSeq } = this;
    yield { cursor: this.forward, lastSeq };
    if (this.back?.cursor.hasReached(this.back.lastSeq) !== false) {
      if (main.hasReached(oldestSeq - 1n)) return;
      this.oldestSeq = await stepBack(ctx, oldestSeq);
      this.back = { lastSeq: oldestSeq,
        cursor: await unsavedCursor(ctx, this.shares, endOf(this.oldestSeq)) };
    }
    if (this.back.lastSeq <= lastSeq) yield this.back;
  }
}

export async function unsavedCursor({ state, volume }: Context, shares: readonly number[],
  at: Position): Promise<Cursor> {
  const cursor = new Cursor(volume, state, 'release');
  await cursor.assign(shares);
  cursor.follow(ALL_SHARES.map(() => at));
  cursor.hold();
  return cursor;
}
