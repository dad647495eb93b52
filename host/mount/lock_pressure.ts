/**
 * Keeps the number of cached locks near `lock_idle_count`, by releasing the longest idle ones.
 *
 * On a large volume nearly every cold access acquires a lock, and so displaces another. Releases
 * are therefore batched: their messages share segments, and one PRUNE empties all their drains.
 *
 * Invariants
 *   - the PRUNE only saves work. Each lock is still drained, for inodes in use and older kernels
 *   - neither a stuck PRUNE nor a stuck drain stops the release of other locks
 *
 * Source: lock.md 3.5.
 */
import { LOCK_NULL } from '../core/constants.js';
import type { Clock } from '../env/clock.js';
import { withTimeout } from '../util/async.js';
import type { ClientLock } from './client_lock.js';
import type { IdleLocks } from './idle_locks.js';

const BATCH_LOCKS_MAX = 64;
const EVICT_MAX_MS = 100;

export interface PressureDeps {
  clock: Clock;
  /** the option `lock_idle_count` */
  idleCount(): number;
  /** Makes the kernel forget the unused inodes of these locks. @returns null if it has none */
  evictUnused(locks: readonly ClientLock[]): Promise<unknown> | null;
}

export class LockPressure {
  /** Their release was requested, and may have ended. */
  private releasing: ClientLock[] = [];
  private isEvicting = false;

  /** @param release requests the release of an idle lock, and returns whether that was sent */
  constructor(private readonly deps: PressureDeps, private readonly idle: IdleLocks,
    private readonly release: (lock: ClientLock) => boolean) {}

  /** Call at each acquire. */
  relieve(locksNr: number): void {
    const { deps } = this;
    const limit = deps.idleCount();
    if (locksNr <= limit || this.isEvicting || this.idle.first === null) return;

    this.releasing = this.releasing
      .filter((lock) => lock.requestPending && lock.requestedMode === LOCK_NULL);
    if (locksNr - this.releasing.length <= limit) return;

    const batchNr = Math.min(BATCH_LOCKS_MAX, Math.max(1, Math.floor(limit / 2)));
    const evicted = deps.evictUnused(this.idle.oldest(batchNr));
    if (evicted === null) this.releaseOldest(batchNr);
    else void this.releaseAfter(evicted, batchNr);
  }

  private async releaseAfter(evicted: Promise<unknown>, batchNr: number): Promise<void> {
    this.isEvicting = true;
    await withTimeout(this.deps.clock, EVICT_MAX_MS, evicted.catch(() => undefined));
    this.isEvicting = false;
    this.releaseOldest(batchNr);
  }

  private releaseOldest(nr: number): void {
    for (const lock of this.idle.oldest(nr)) {
      if (!this.release(lock)) return;
      this.releasing.push(lock);
    }
  }
}
