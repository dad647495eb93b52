/**
 * Makes fsync, syncfs and sync cover the deletion of files that were unlinked and closed before.
 *
 * A deletion starts when the kernel's FORGET arrives, and may wait for a lock, for items and for
 * the other mounts' open maps. A sync waits for these steps before it commits.
 *
 * Invariants
 *   - a deletion that depends on an unresponsive mount does not keep data from becoming durable:
 *     the wait ends after `STALL_MS` without progress, and no later sync waits for that deletion
 *   - a deletion that a sync has not waited for is committed as soon as it finishes. Until then,
 *     its committed orphan item guarantees that it happens.
 */
import type { Clock } from '../env/clock.js';
import type { Removals } from './removals.js';

const STALL_MS = 5000;
const RETRY_POLL_MS = 10;
/** Late deletions come in bursts, which share a commit. */
const LATE_COMMIT_DELAY_MS = 50;

export interface SyncDeletionsDeps {
  clock: Clock;
  isOpen(ino: number): boolean;
  /** See `KernelDrain.evictUnused`. */
  evictUnused(inos: readonly number[]): Promise<void> | undefined;
  sync(): Promise<void>;
}

export class SyncDeletions {
  private readonly stalled = new WeakSet<Promise<void>>();
  private stalledEvictions = 0;
  private isCommitDue = false;

  constructor(private readonly removals: Removals, private readonly d: SyncDeletionsDeps) {
    removals.onLate = () => { this.commitSoon(); };
  }

  /** Calls `sync` after the deletions. */
  async fsync(sync: () => Promise<void>): Promise<void> {
    if (this.removals.isBusy) await this.finishLocal();
    this.removals.syncs += 1;
    return sync();
  }

  /**
   * The wait of syncfs and sync. It also covers files that another mount has only cached, which
   * that mount evicts before the first retry. For fsync, that delay would be too long.
   */
  async beforeSyncfs(): Promise<void> {
    const { removals, d: { clock } } = this;
    await this.finishLocal();
    const isWaiting = removals.watchFirstRetries();
    for (let ms = 0; ms < STALL_MS && isWaiting(); ms += RETRY_POLL_MS) {
      await clock.sleep(RETRY_POLL_MS);
    }
    await this.finishAttempts();
    removals.syncs += 1;
  }

  private async finishLocal(): Promise<void> {
    const { removals, d } = this;
    const closed = [...removals.unlinked].filter((ino) => !d.isOpen(ino));
    // Always awaited: a deletion must not begin inside the caller's operation.
    await (closed.length > 0 && this.stalledEvictions === 0 ? this.evict(closed) : undefined);
    while (removals.deleteNext());
    await this.finishAttempts();
  }

  /** The notification can queue behind those of a lock drain, which wait for file I/O. */
  private async evict(inos: readonly number[]): Promise<void> {
    const evicted = Promise.resolve(this.d.evictUnused(inos));
    if (await this.endsInTime(evicted)) return;
    this.stalledEvictions += 1;
    const ended = (): void => { this.stalledEvictions -= 1; };
    evicted.then(ended, ended);
  }

  /** Waits for the deletions that are in progress now, but not for later ones. */
  private async finishAttempts(): Promise<void> {
    const { removals, stalled } = this;
    const attempts = [...removals.attempts].filter(([attempt]) => !stalled.has(attempt));
    if (attempts.length === 0) return;
    const finished = Promise.all(attempts.map(([attempt]) => attempt));
    // Only their own progress counts: a busy mount always has other deletions that advance.
    const progress = (): string => attempts.map(([, ino]) => removals.progressOf(ino)).join();
    for (let before = ''; before !== progress();) {
      before = progress();
      if (await this.endsInTime(finished)) return;
    }
    for (const [attempt] of attempts) stalled.add(attempt);
  }

  private endsInTime(work: Promise<unknown>): Promise<boolean> {
    return new Promise((resolve, reject) => {
      const timer = this.d.clock.after(STALL_MS, () => { resolve(false); });
      work.finally(() => { timer.cancel(); }).then(() => { resolve(true); }, reject);
    });
  }

  private commitSoon(): void {
    if (this.isCommitDue) return;
    this.isCommitDue = true;
    this.d.clock.after(LATE_COMMIT_DELAY_MS, () => {
      this.isCommitDue = false;
      // It fails only if the mount has been aborted.
      this.d.sync().catch(() => undefined);
    });
  }
}
