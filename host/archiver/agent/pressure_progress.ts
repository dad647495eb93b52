/**
 * Measures for how long an agent under pressure has made no progress towards free space.
 *
 * Invariant: work that can repeat indefinitely without freeing space is no progress.
 */
import { spaceWaitMsOf } from '../policy/policy.js';
import type { StageService } from '../stage/stage.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import { Backlog } from './pressure_backlog.js';
import type { Idleness } from './pressure_decision.js';
import type { SeqTimes } from './seq_times.js';

/** Reading for a copy stops counting as progress once this many polls have seen target errors. */
const FAILURES_MAX = 3;

export class PressureProgress {
  /** When data was last read, copied, hashed or freed. */
  atMs = 0;
  readonly backlog: Backlog;
  /** The counters at the last progress other than hashing. */
  private freedBytes = 0;
  private copiedBytes = 0;
  /** What was hashed for releases, less what was staged, at the last progress. */
  private hashedBytes = 0;
  /** The counters at the last poll. */
  private readBytes = 0;
  private targetErrors = 0;
  /** The polls that saw new target errors, since a copy or release last succeeded. */
  private failures = 0;
  private failingMs = 0;

  constructor(private readonly ctx: Context, private readonly seqTimes: SeqTimes,
    private readonly stager: StageService) {
    this.backlog = new Backlog(ctx);
  }

  get idleness(): Idleness {
    const { ctx } = this;
    const lastMs = Math.max(this.atMs, this.backlog.shrunkMs, ctx.stats.thawAwaitedMs);
    return {
      idleMs: ctx.clock.monotonicMs() - lastMs,
      failingMs: this.failingMs,
      isFailing: isAiling(ctx),
      waitMs: spaceWaitMsOf(ctx.policy) ?? Infinity,
      stepLimitMs: ctx.targets.stepLimitMs,
    };
  }

  noteElapsed(elapsedMs: number): void {
    if (isAiling(this.ctx)) this.failingMs += elapsedMs;
  }

  noteShrunkBacklog(): void {
    this.failingMs = 0;
  }

  /**
   * Hashing is progress too, and so is a long copy, unless targets fail and it is repeated.
   * @param isNewWait restarts the time without progress
   */
  readCounters(isNewWait: boolean): void {
    const { ctx, ctx: { stats: { counters, readBytes } } } = this;
    const { releasedBytes, stagedBytes, copiedBytes } = counters;
    // Releasing what a reader has just staged gives the writers nothing.
    const freedBytes = releasedBytes - stagedBytes;
    const hashedBytes = this.stager.releases.hashedBytes - stagedBytes;
    const hasCopied = copiedBytes > this.copiedBytes && !isAiling(ctx);
    const hasSucceeded = isNewWait || freedBytes > this.freedBytes || hasCopied;

    const targetErrors = ctx.targets.all.reduce((sum, target) => sum + target.errors, 0);
    if (hasSucceeded) this.failures = 0;
    else if (targetErrors > this.targetErrors) this.failures++;
    this.targetErrors = targetErrors;

    const isReading = readBytes > this.readBytes && this.failures < FAILURES_MAX;
    this.readBytes = readBytes;

    if (hasSucceeded || isReading) {
      this.freedBytes = freedBytes;
      this.copiedBytes = copiedBytes;
    } else if (hashedBytes <= this.hashedBytes) {
      return;
    }

    this.atMs = ctx.clock.monotonicMs();
    this.hashedBytes = hashedBytes;
    this.failingMs = 0;
    this.backlog.endSeq = this.seqTimes.committedSeq;
  }
}
