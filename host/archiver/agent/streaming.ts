/**
 * Streams a file that is larger than the free space through the data device: what lies behind
 * each reader is released. Ahead of it lies its window (`read_ahead.ts`), or on tape and for older
 * copies a few segments.
 *
 * A reader shows its position only when it blocks. One that blocks right after what was staged for
 * it has consumed that. Anything else of the file is released only when there is no room. If that
 * is not enough, the stager asks the release pass for space as for any other file.
 *
 * Invariants
 *   - every release has the conditions of `reclaim/release.ts`
 *   - nothing is released while a process waits for the whole file, or it would wait indefinitely
 *   - no waiter waits for a release that another task has started: its hashing may be that waiter
 */
import { asScoutfsError } from '../../observe/errors.js';
import { totalLength } from '../format/segments.js';
import type { ReleaseResult } from '../reclaim/release.js';
import { releaseSegments } from '../reclaim/release.js';
import type { StageResult, StageService } from '../stage/stage.js';
import { TOO_LARGE } from '../stage/stage.js';
import type { Need } from '../stage/stage_plan.js';
import { clip, fileOfflineBytesOf, spanOf } from '../stage/stage_plan.js';
import type { Segment } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Space, Waiter } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';

/**
 * A user's `archive stage` can reach the agent only by reading. It reads at this offset of each
 * segment or piece, where no sequential reader blocks, to ask for room instead of streaming.
 * Another reader that hits it merely starts to stream later.
 */
export const WHOLE_FILE_HINT_BYTES = 3 * BLOCK_BYTES;
const SEGMENTS_AHEAD = 2;
/** A segment above this part of the device is split: the previous one stays online too. */
const SEGMENT_SHARE_MAX = 1 / 4;
/** A reader of pieces passes this part of the device between two releases behind it. */
const RELEASE_STEP_SHARE = 1 / 16;
/** In units of `tuning.pollMs`: how long the segments of a reader are kept for it. */
const RESERVED_POLLS = 600;
/** Likewise, when another reader has no room. */
const CONTENDED_POLLS = 10;
/** Likewise: how long a waiter tolerates a full device before it tries something else. */
const PATIENCE_POLLS = 30;
const READERS_MAX = 1000;

/** The byte range that was last staged for a reader. */
interface Reader {
  ino: bigint;
  from: number;
  to: number;
  atMs: number;
}

export interface Step {
  /** What to stage for the waiter: its segment, or a piece of it. */
  need: Need;
  /** What to stage after that. */
  ahead: Need[];
}

const RELEASING: StageResult = { outcome: 'retry', reason: 'other segments are being released' };

export function isWholeFileHint({ offset }: Waiter, { segment }: Need,
  { tuning }: Pick<Context, 'tuning'>): boolean {
  return (offset - segment.offset) % tuning.segmentBytes === WHOLE_FILE_HINT_BYTES;
}

/** A single, small segment rather gets its room from other files. */
export function needsStreaming(need: Need, needs: readonly Need[], space: Space): boolean {
  const isDivided = needs.length > 1 || need.within !== undefined ||
    need.offlineBytes > SEGMENT_SHARE_MAX * space.totalBytes;
  return isDivided && fileOfflineBytesOf(needs) > space.freeBytes;
}

function endOf({ offset, length }: Segment): number {
  return roundUpToBlock(offset + length);
}

export class Streaming {
  private readers: Reader[] = [];
  /** When a process last waited for the whole of a file. */
  private readonly writers = new Map<bigint, number>();
  /** Since when such a file has lacked room. */
  private readonly crampedMs = new Map<bigint, number>();
  private lastWarning = '';

  /**
   * @param start runs a task in the background
   * @param writeCatalogue absent in commands, which leave that to an agent
   */
  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private readonly start: (work: Promise<unknown>) => void,
    private readonly writeCatalogue?: () => Promise<void>) {}

  /**
   * Makes room for a waiter.
   * @param needs the plan around the waiter; `need` is the one that it is blocked on
   * @param windowEnd of a reader whose plan is in pieces
   * @returns null if the file is staged as usual; a result if there is nothing to stage now
   */
  async prepare(waiter: Waiter, need: Need, needs: readonly Need[], waitedMs: number,
    windowEnd?: number): Promise<Step | StageResult | null> {
    const { ctx } = this;
    const bytes = fileOfflineBytesOf(needs);
    if (needs.length === 1 && bytes <= ctx.tuning.smallBytes) return null;
    const space = await ctx.volume.space();
    if (bytes <= space.freeBytes) {
      this.crampedMs.delete(waiter.ino);
      return null;
    }
    if (waiter.needsAll === true) return this.admitWriter(waiter.ino, needs);
    if (this.isRecent(this.writers.get(waiter.ino))) return null;
    const isImpatient = waitedMs > PATIENCE_POLLS * ctx.tuning.pollMs;
    const wantsAll = isWholeFileHint(waiter, need, ctx) &&
      (!isImpatient || need.offlineBytes <= space.freeBytes);
    if (wantsAll && !await this.stager.exceedsDevice(waiter.ino, needs)) return null;
    return this.stream(waiter, need, needs, space, isImpatient, windowEnd);
  }

  private async stream(waiter: Waiter, need: Need, needs: readonly Need[], space: Space,
    isImpatient: boolean, windowEnd?: number): Promise<Step | StageResult | null> {
    const { stager } = this;
    const isTooLarge = ({ segment, offlineBytes }: Need): boolean =>
      stager.pieces.known(segment) === undefined &&
      offlineBytes > SEGMENT_SHARE_MAX * space.totalBytes;
    if (isTooLarge(need) || (isImpatient && need.offlineBytes > space.freeBytes)) {
      const pieces = await stager.pieces.split(need.ino, need.segment);
      if (!Array.isArray(pieces)) return pieces;
    }
    const { units, hasOnline } = await this.unitsOf(need.ino, needs);
    if (units.length === 1 && !hasOnline) return null;
    const index = units.findIndex(({ segment }) => waiter.offset < endOf(segment));
    const own = units[index];
    if (own === undefined || own.segment.offset > waiter.offset) return { outcome: 'done' };
    const ahead = units.slice(index + 1, index + 1 + SEGMENTS_AHEAD).filter((n) => !isTooLarge(n));
    const hasRoom = own.offlineBytes <= space.freeBytes;

    // Each release lists the targets, which would be too much for each piece.
    const stepBytes = windowEnd === undefined ? 1
      : Math.min(this.ctx.tuning.segmentBytes, space.totalBytes * RELEASE_STEP_SHARE);
    const to = windowEnd ?? endOf((ahead.at(-1) ?? own).segment);
    const isSequential = this.advance(own, to, units[index - 1], stepBytes);
    if (stager.releases.has(own.ino)) {
      if (!hasRoom && !isImpatient) return RELEASING;
    } else if (!hasRoom && hasOnline) {
      // The reader waits only for its own room. Much more of the file can be online.
      const goalBytes = Math.max(own.offlineBytes, this.ctx.tuning.segmentBytes);
      const result = await this.release(own.ino, Infinity, CONTENDED_POLLS, goalBytes);
      // The file stands still now, so a part can describe it. That spares the other files.
      if (result?.outcome === 'uncatalogued' && this.writeCatalogue !== undefined && !isImpatient) {
        await this.writeCatalogue().catch((e: unknown) => { this.failed(e); });
        return RELEASING;
      }
      if (result?.outcome === 'released' && result.bytes >= goalBytes) {
        this.start(this.release(own.ino, Infinity, CONTENDED_POLLS));
      }
    } else if (isSequential) {
      this.start(this.release(own.ino, own.segment.offset, RESERVED_POLLS));
    }
    return { need: own, ahead };
  }

  private isRecent(atMs = -Infinity, polls = CONTENDED_POLLS): boolean {
    return this.ctx.clock.monotonicMs() - atMs < polls * this.ctx.tuning.pollMs;
  }

  /** Fails a process that needs the whole file online if the device cannot hold it. */
  private async admitWriter(ino: bigint, needs: readonly Need[]): Promise<StageResult | null> {
    const { ctx, writers } = this;
    if (!await this.stager.exceedsDevice(ino, needs)) {
      for (const [other, atMs] of writers) if (!this.isRecent(atMs)) writers.delete(other);
      writers.set(ino, ctx.clock.monotonicMs());
      await this.limitOpens(ino);
      return null;
    }
    const reason = `inode ${ino}: ${TOO_LARGE}`;
    this.warn(reason);
    await ctx.volume.failWaiters(ino, 0, Number.MAX_SAFE_INTEGER, 'ENOSPC', 'needsAll');
    return { outcome: 'retry', reason };
  }

  /** There may never be room, and a process that opens the file read-write may only read it. */
  private async limitOpens(ino: bigint): Promise<void> {
    const { ctx, crampedMs } = this;
    if (crampedMs.size > READERS_MAX) crampedMs.clear();
    if (!crampedMs.has(ino)) crampedMs.set(ino, ctx.clock.monotonicMs());
    if (this.isRecent(crampedMs.get(ino), PATIENCE_POLLS)) return;
    crampedMs.delete(ino);
    await ctx.volume.passOpens?.(ino);
  }

  /** The needs, with the offline pieces in place of each segment that has been split. */
  private async unitsOf(ino: bigint, needs: readonly Need[]):
  Promise<{ units: Need[]; hasOnline: boolean }> {
    const { stager } = this;
    await using file = await this.ctx.volume.open(ino);
    if (file === null) return { units: [], hasOnline: false };
    const extents = await file.extents(spanOf(needs.map((need) => need.segment)));
    const units = needs.flatMap((need) => stager.pieces.known(need.segment)?.map((segment) => ({
      ...need, segment,
      offlineBytes: totalLength(clip(extents, 'offline', segment)),
    })) ?? need).filter((need) => need.offlineBytes > 0);
    return { units, hasOnline: (await file.stat()).onlineBlocks > 0 };
  }

  /**
   * Records a reader's position.
   * @param before the nearest offline segment before `need`
   * @returns whether it continues from an earlier position, across a multiple of `stepBytes`
   */
  private advance(need: Need, to: number, before: Need | undefined, stepBytes: number): boolean {
    const { ino, segment: { offset } } = need;
    const onlineFrom = before === undefined ? need.window?.offset ?? 0 : endOf(before.segment);
    const passed = this.readers.filter((r) =>
      r.ino === ino && r.from >= onlineFrom && r.from <= offset);
    this.readers = [...this.readers.filter((r) => !passed.includes(r)).slice(-READERS_MAX), {
      ino, from: offset, to, atMs: this.ctx.clock.monotonicMs(),
    }];
    return passed.some((r) => Math.floor(r.from / stepBytes) < Math.floor(offset / stepBytes));
  }

  /** Releases the segments before an offset that no reader needs soon. */
  private async release(ino: bigint, before: number, polls: number, goalBytes = Infinity):
  Promise<ReleaseResult | null> {
    const { ctx } = this;
    // One read request can begin in the previous segment, and needs all its blocks at once.
    const isUnused = (segment: Segment): boolean => segment.offset < before &&
      !this.readers.some(({ ino: other, from, to, atMs }, i) => other === ino &&
        segment.offset < to && endOf(segment) > from - ctx.tuning.smallBytes &&
        (this.isRecent(atMs, polls) || i === this.readers.findLastIndex((r) => r.ino === ino)));
    try {
      const result = await releaseSegments(ctx, this.stager, ino, { filter: isUnused, goalBytes });
      // Freed blocks can be used again only after a commit.
      if (result.outcome === 'released' && result.bytes > 0) await ctx.volume.sync();
      return result;
    } catch (e) {
      this.failed(e);
      return null;
    }
  }

  /** Staging continues without releases, for example if another volume owns the archive. */
  private failed(e: unknown): void {
    if (isFatal(e)) throw e;
    this.warn(`cannot release behind a reader: ${asScoutfsError(e).message}`);
  }

  private warn(message: string): void {
    if (message !== this.lastWarning) this.ctx.log.warn(`stage: ${message}`);
    this.lastWarning = message;
  }
}
