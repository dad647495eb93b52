/**
 * Group commit for the sync log: decides when the next record is cut.
 *
 * Threads in an fsync loop would otherwise split into two groups that take turns, and each fsync
 * would wait for two records. So a record waits for as many callers as were waiting when the last
 * one ended, but only until half that record's duration has passed since. A lone caller, and one
 * after a pause, never waits. Commits have `SyncGroup`, because nothing changes while they run.
 */
import type { Clock } from '../../env/clock.js';

const WAIT_MAX_MS = 10;
const TIMER_MIN_MS = 1;

export class RecordGroup {
  endedMs = -Infinity;
  /** Ends the current wait. */
  release: () => void = () => undefined;
  private beganMs = 0;
  /** The callers of the next record, and of the one in flight. */
  private waiting = 0;
  private served = 0;
  private expected = 0;

  constructor(private readonly clock: Clock) {}

  joined(): void {
    if (++this.waiting >= this.expected) this.release();
  }

  /** What the next record waits for, once the last one has ended. */
  others(): Promise<void> | undefined {
    const { clock, endedMs } = this;
    if (this.waiting >= this.expected) return undefined;
    const waitMs = Math.min((endedMs - this.beganMs) / 2, WAIT_MAX_MS);
    const leftMs = endedMs + waitMs - clock.monotonicMs();
    if (leftMs < TIMER_MIN_MS) return clock.nextTurn?.();
    return new Promise((resolve) => {
      const timer = clock.after(Math.ceil(leftMs), resolve);
      this.release = () => {
        timer.cancel();
        resolve();
      };
    });
  }

  began(): void {
    this.beganMs = this.clock.monotonicMs();
    this.served = this.waiting;
    this.waiting = 0;
  }

  ended(): void {
    this.endedMs = this.clock.monotonicMs();
    this.expected = this.served + this.waiting;
  }
}
