/**
 * The pause between the commits of an fsync loop.
 *
 * No operation can change anything during a commit, so back-to-back commits would leave other
 * processes one operation each. While those make changes, `SyncGroup` delays the next commit until
 * half a commit time after the last one. Decision 45.
 *
 * Invariants
 *   - a pause ends at most `PAUSE_MAX_MS` after the last commit, so an occasional fsync has none
 *   - it ends after a wait without changes, so an fsync loop that runs alone has none
 *   - only syncs pause. Lock handovers and all other commits start at once, and end the pause.
 */
import type { Clock } from '../env/clock.js';

/** A commit that spans a failover says nothing about the next one. */
const PAUSE_MAX_MS = 250;
/** A busy process can miss a few pauses, because it waits for a read or for the CPU. */
const IDLE_WAITS_MAX = 3;

export class CommitPause {
  private endMs = 0;
  private hasChanges = false;
  /** Consecutive waits without changes. A change during a wait comes from another process. */
  private idleWaits = IDLE_WAITS_MAX;

  constructor(private readonly clock: Clock) {}

  /** How much longer the next commit should be delayed. */
  get leftMs(): number {
    if (this.idleWaits >= IDLE_WAITS_MAX) return 0;
    return Math.max(0, this.endMs - this.clock.monotonicMs());
  }

  /** An operation has entered the transaction. */
  changed(): void { this.hasChanges = true; }

  waitStarted(): void { this.hasChanges = false; }

  waitEnded(): void {
    this.idleWaits = this.hasChanges ? 0 : this.idleWaits + 1;
    if (!this.hasChanges) this.endMs = 0;
  }

  commitEnded(tookMs: number): void {
    this.endMs = this.clock.monotonicMs() + Math.min(tookMs / 2, PAUSE_MAX_MS);
  }
}
