/**
 * Counts the space that releases could still free, to find out whether waiting for it can succeed.
 *
 * Invariant: a count that is abandoned gives 'enough', so no writer fails on a partial result.
 */
import { hidesReleasable, releasableUnwrittenIn } from '../reclaim/prealloc.js';
import { whyUnreleasable } from '../reclaim/unreleasable.js';
import { START, earliest, readCursor, shareOf } from '../state/cursor.js';
import { REPAIR } from '../state/ledger.js';
import { ReleaseGaps } from '../state/release_gaps.js';
import { unlessFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { rowOf } from '../volume/row.js';
import type { Position } from '../volume/volume.js';
import { BLOCK_BYTES, isBefore } from '../volume/volume.js';
import type { Outlook } from './pressure_decision.js';

const COUNTED_MAX = 100_000;

/** What is being waited for. It can change during a count. */
interface Demand {
  readonly isOn: boolean;
  readonly neededBytes: number;
  readonly waitedFor: ReadonlySet<bigint>;
}

interface Cursors {
  copy: Position[];
  release: Position[];
  first: Position;
}

export class ReleasableSpace {
  /** The files that the last surveys counted. */
  private readonly counted = new Map<bigint, { dataSeq: bigint; blocks: number; isHot: boolean }>();

  constructor(private readonly ctx: Context, private readonly demand: Demand) {}

  forgetFiles(): void {
    this.counted.clear();
  }

  /**
   * Whether the files of all shares that the cursors have not settled could meet the demands. A
   * file that changes during the walk moves past `committedSeq`, where the second walk finds it.
   */
  async outlook(committedSeq: bigint): Promise<Outlook> {
    const { ctx, ctx: { stop, tuning, volume }, demand } = this;
    const { freeBytes } = await volume.space();
    let missingBytes = demand.neededBytes - freeBytes;
    let openBytes = 0;
    let visited = 0;

    const cursors = await this.readCursors();
    const older = (await ReleaseGaps.read(ctx)).inodes(cursors.first, committedSeq);

    for (const walk of [older, volume.recentInodes(committedSeq)]) {
      // No walk sees this mount's open transaction, in which a request may have ended.
      if (walk !== older) await volume.sync();

      for await (const at of walk) {
        stop.check();
        visited++;
        if (walk === older && visited % tuning.batchFiles === 0) {
          if (!demand.isOn) return 'enough';
          // The cursors are faster than this walk. The next survey starts where they are.
          if (isBefore(at, (await this.readCursors()).first)) return 'enough';
        }

        // The copy cursor reports a file that fails.
        const bytes = await this.releasableBytes(at.ino, cursors).catch(unlessFatal(0));
        if (bytes === 0) continue;
        if (await volume.openFor?.(at.ino) === 'writing') {
          openBytes += bytes;
          continue;
        }
        missingBytes -= bytes;
        if (missingBytes <= 0) return 'enough';
      }
    }

    // The files of a container that lacks a copy come before the cursor again once it is healed.
    for await (const ino of volume.search(REPAIR)) if (ino > 0n) return 'enough';

    // Space that was freed meanwhile is no longer in any file, and is counted after a commit.
    await volume.sync();
    if ((await volume.space()).freeBytes > freeBytes) return 'enough';

    return openBytes > 0 && openBytes >= missingBytes ? 'after close' : 'too little';
  }

  private async readCursors(): Promise<Cursors> {
    const copy = await readCursor(this.ctx.state, 'copy');
    const release = await readCursor(this.ctx.state, 'release');
    return { copy, release, first: earliest([...copy, ...release]) };
  }

  private async releasableBytes(ino: bigint, cursors: Cursors): Promise<number> {
    const { ctx } = this;
    if (this.demand.waitedFor.has(ino) || ctx.state.isOwnInode(ino)) return 0;

    await using file = await ctx.volume.open(ino);
    if (file?.posix.type !== 'file' || file.posix.size === 0) return 0;
    const row = await rowOf(ctx.volume, file, { extents: hidesReleasable });
    const { stat } = row;
    const bytes = stat.onlineBlocks * BLOCK_BYTES + releasableUnwrittenIn(row);
    if (bytes === 0) return 0;

    const view = await inspect(ctx, file, stat);
    if (view === null || stat.size === 0) return 0;
    if (whyUnreleasable(row, view, ctx.now()) !== null) return 0;

    const isCopied = view.record?.version === stat.dataVersion;
    const nextStep = isCopied ? 'release' : 'copy';
    const { failure } = view;
    if (failure?.step === nextStep && failure.version === String(stat.dataVersion)) return 0;
    if (!isCopied && stat.offlineBlocks > 0) return 0;

    // A record that is newer than `stat` has moved the file, in a transaction that no walk sees.
    const seq = isCopied ? (await file.stat()).metaSeq : stat.metaSeq;
    const cursor = cursors[nextStep][shareOf(ino)] ?? START;
    if (!isBefore(cursor, { seq, ino })) return 0;

    const isHot = this.noteCounted(ino, stat.dataSeq, stat.onlineBlocks);
    return isHot && !isCopied ? 0 : bytes;
  }

  /** @returns whether the file is rewritten in place, so that it is never idle enough to copy */
  private noteCounted(ino: bigint, dataSeq: bigint, blocks: number): boolean {
    const last = this.counted.get(ino);
    const isHot = last?.blocks === blocks && (last.isHot || last.dataSeq !== dataSeq);
    if (last !== undefined || this.counted.size < COUNTED_MAX) {
      this.counted.set(ino, { dataSeq, blocks, isHot });
    }
    return isHot;
  }
}
