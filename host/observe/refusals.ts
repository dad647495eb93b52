/**
 * Rate-limited logging of peer activity and rejected messages.
 *
 * A misbehaving peer is logged with its address and the reason, but must not be able to flood the
 * log. A token bucket allows BURST lines and gains one every REFILL_MS. The first line after a gap
 * reports how many were suppressed. Callers count every rejection, so the counters stay exact.
 */
import type { Log } from './log.js';

const BURST = 20;
const REFILL_MS = 5000;

/** A token bucket for one kind of log line. */
export class LogBudget {
  private budget = BURST;
  private refilledAtMs: number;
  private dropped = 0;

  /** `nowMs`: monotonic. */
  constructor(private readonly nowMs: () => number) {
    this.refilledAtMs = nowMs();
  }

  /** Takes a token. @returns a suffix for the line, or null if the line is to be suppressed */
  take(): string | null {
    this.refill();
    if (this.budget < 1) {
      this.dropped += 1;
      return null;
    }
    this.budget -= 1;
    const more = this.dropped === 0 ? '' : ` (${this.dropped} more were not logged)`;
    this.dropped = 0;
    return more;
  }

  private refill(): void {
    const back = Math.floor((this.nowMs() - this.refilledAtMs) / REFILL_MS);
    if (back <= 0) return;
    this.refilledAtMs += back * REFILL_MS;
    this.budget = Math.min(BURST, this.budget + back);
  }
}

export class Refusals {
  private readonly budget: LogBudget;

  /** `part`: the prefix of each line. `nowMs`: monotonic. */
  constructor(private readonly log: Log, private readonly part: string, nowMs: () => number) {
    this.budget = new LogBudget(nowMs);
  }

  /** Logs that input from `peer` (an address) was rejected. */
  note(peer: string, why: string): void {
    const more = this.budget.take();
    if (more !== null) this.log.warn(`${this.part}: refused from ${peer}: ${why}${more}`);
  }
}
