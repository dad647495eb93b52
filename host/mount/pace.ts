/**
 * Keeps one operation from monopolizing the daemon.
 *
 * A retry or a further step often needs no I/O, and promises alone never end a turn of the event
 * loop. Requests, lock revocations and the leader's probes would wait for the whole operation.
 *
 * Invariants
 *   - an operation runs a bounded number of times in one turn
 *   - a step that reads more items than the cache holds fails: each retry would evict what the next
 *     one needs. Work that grows with a file therefore keeps its position and calls `step`.
 */
import type { Clock } from '../env/clock.js';
import { ScoutfsError } from '../observe/errors.js';

const TURN_STEPS = 16;
/** Retries of one step before each further one ends the turn. A cold rename needs fewer. */
const FREE_RETRIES = 24;
/**
 * A step fails when it has read this many different item ranges a second time. Other operations
 * can evict the few ranges of a small step too, which must only delay it.
 */
const REREAD_RANGES_MAX = 32;

export class Pace {
  /** The file block at which a scan continues after a retry. */
  position = 0;
  /** The progress of other scans, by a name that each chooses; see `progressOf`. */
  saved: Map<string, unknown> | null = null;
  /** A write is throttled for the data backlog only once, however often it is retried. */
  hasPassedThrottle = false;
  private steps = 0;
  private retries = 0;
  private reads: { once: Set<string>; again: Set<string> } | null = null;

  constructor(private readonly clock: Clock) {}

  /** Records progress that no retry repeats. @returns null, or the end of the turn to wait for */
  step(): Promise<void> | null {
    this.retries = 0;
    this.reads = null;
    return ++this.steps % TURN_STEPS === 0 ? this.nextTurn() : null;
  }

  /** @returns what to wait for before the retry; rejects with EIO if it cannot succeed */
  retry({ ready, missed }: { ready: Promise<unknown>; missed: Uint8Array | undefined }):
  Promise<unknown> {
    if (++this.retries <= FREE_RETRIES) return ready;
    if (missed === undefined || this.noteRead(missed) < REREAD_RANGES_MAX) {
      return Promise.all([ready, this.nextTurn()]);
    }
    return ready.then(() => {
      throw new ScoutfsError('ITEM_CACHE_THRASH', 'EIO', {
        message: 'the operation needs more items than the cache holds: raise core_memory_mb',
      });
    });
  }

  reset(): void {
    this.position = this.steps = this.retries = 0;
    this.reads = this.saved = null;
    this.hasPassedThrottle = false;
  }

  /** @returns the number of ranges that were read more than once */
  private noteRead(key: Uint8Array): number {
    const { once, again } = this.reads ??= { once: new Set<string>(), again: new Set<string>() };
    const name = Buffer.from(key).toString('latin1');
    (once.has(name) ? again : once).add(name);
    return again.size;
  }

  private nextTurn(): Promise<void> {
    return this.clock.nextTurn?.() ?? this.clock.sleep(0);
  }
}
