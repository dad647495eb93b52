/**
 * Measures for how long the holder of a lease has not renewed it. A lease is an xattr whose value
 * changes with each renewal. Daemons observe leases too, so this side is apart from the holder's
 * (host/archiver/state/lease.ts).
 *
 * Invariant: a value ages by the observer's own clock. The holder's clock gives at most an estimate
 * of the age that a value has when it is first seen.
 */
import type { Clock } from '../../env/clock.js';

export class LeaseObserver {
  private readonly seen = new Map<string, { value: string; sinceMs: number }>();

  constructor(private readonly clock: Pick<Clock, 'monotonicMs'>) {}

  /**
   * @param value what was read just now, or the field that each renewal changes; null if absent
   * @param initialAgeMs counts only if the value differs from the previous one
   * @returns for how long the value has been unchanged; 0 for an absent lease
   */
  unchangedMs(name: string, value: Buffer | number | null, initialAgeMs = 0): number {
    if (value === null) {
      this.seen.delete(name);
      return 0;
    }

    const nowMs = this.clock.monotonicMs();
    const text = String(value);
    const last = this.seen.get(name);
    if (last?.value === text) return nowMs - last.sinceMs;

    this.seen.set(name, { value: text, sinceMs: nowMs - initialAgeMs });
    return initialAgeMs;
  }

  hasSeen(name: string): boolean {
    return this.seen.has(name);
  }

  /** Forgets all other leases. */
  keep(names: Iterable<string>): void {
    const kept = new Set(names);
    for (const name of this.seen.keys()) {
      if (!kept.has(name)) this.seen.delete(name);
    }
  }
}
