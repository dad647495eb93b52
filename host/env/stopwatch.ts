/**
 * Measures the age of a lease.
 *
 * Invariant: the result is never less than either clock shows. The monotonic clock stops while a
 * host is suspended, and the wall clock can be set back.
 */
import type { Clock } from './clock.js';

export class Stopwatch {
  private readonly startMonotonicMs: number;
  private readonly startWallMs: number;

  constructor(private readonly clock: Clock) {
    this.startMonotonicMs = clock.monotonicMs();
    this.startWallMs = this.wallMs();
  }

  get elapsedMs(): number {
    const monotonicMs = this.clock.monotonicMs() - this.startMonotonicMs;
    return Math.max(monotonicMs, this.wallMs() - this.startWallMs);
  }

  private wallMs(): number {
    const { sec, nsec } = this.clock.now();
    return sec * 1000 + nsec / 1e6;
  }
}
