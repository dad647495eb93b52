/**
 * Logs long waits of a mount or its server: for a server, a response, a lock, a device or a fence
 * agent.
 *
 * A wait of 10 s is logged with its kind, duration and reason. The line is repeated each time the
 * duration doubles. One more line is logged when no long wait remains. The control file
 * `debug/pending` has the full list.
 */
import type { Clock, TimerHandle } from '../env/clock.js';
import type { Log } from './log.js';
import type { Pending } from './pending.js';

/** Polling interval. */
const POLL_MS = 2000;
/** Shorter waits are not logged. */
export const LONG_WAIT_MS = 10_000;
/** Maximum number of waits listed in one line. */
const NAMED_MAX = 4;

/** `server for 12 s (no server: ...); request for 11 s (COMMIT_LOG_TREES); 3 more` */
function waitsText(waits: readonly Pending[], nowMs: number): string {
  const oldestFirst = [...waits].sort((a, b) => a.sinceMs - b.sinceMs);
  const named = oldestFirst.slice(0, NAMED_MAX).map((p) =>
    `${p.kind} for ${Math.floor((nowMs - p.sinceMs) / 1000)} s (${p.text})`);
  const more = oldestFirst.length - named.length;
  return named.join('; ') + (more > 0 ? `; ${more} more` : '');
}

export class WaitWatch {
  private timer: TimerHandle | null = null;
  private nextLineMs = LONG_WAIT_MS;
  private oldestMs: number | null = null;

  constructor(private readonly clock: Clock, private readonly log: Log,
    private readonly pending: () => readonly Pending[]) {}

  start(): void {
    this.timer = this.clock.after(POLL_MS, () => {
      this.check();
      this.start();
    });
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  private check(): void {
    const nowMs = this.clock.monotonicMs();
    const long = this.pending().filter((p) => nowMs - p.sinceMs >= LONG_WAIT_MS);
    if (long.length === 0) {
      if (this.oldestMs !== null) {
        this.log.info(`no longer waiting, after ${Math.floor((nowMs - this.oldestMs) / 1000)} s`);
      }
      this.oldestMs = null;
      this.nextLineMs = LONG_WAIT_MS;
      return;
    }
    this.oldestMs = Math.min(...long.map((p) => p.sinceMs));
    if (nowMs - this.oldestMs < this.nextLineMs) return;
    this.log.warn(`waiting: ${waitsText(long, nowMs)}`);
    this.nextLineMs = 2 * (nowMs - this.oldestMs);
  }
}
