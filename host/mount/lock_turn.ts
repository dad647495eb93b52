/**
 * A mount's turn with a contended inode lock: how long a revocation waits for further operations.
 *
 * A handover costs a commit and the cached items. Without turns, two busy mounts would pay that for
 * every operation, whether they read or write. Decision 45.
 *
 * Invariants
 *   - a turn ends by the clock alone. It waits for no lock, device or message, so it cannot be part
 *     of a deadlock, and neither a failover nor an unmount has to end it.
 *   - it ends at most `TURN_MS.max` after its first use, and `IDLE_MS.max` after its last use or
 *     its grant. The first operation is not counted, because it has to read the items again.
 *   - it only delays a response, as a slow operation would. The leader grants in request order.
 */
import type { Clock } from '../env/clock.js';

/** A lock is contended if it is needed again within this time after a revocation. */
export const CONTENDED_WITHIN_MS = 1000;
/** Durations in commit times, with their limits. */
const TURN_MS = { commits: 2, min: 20, max: 100 };
const IDLE_MS = { commits: 1 / 3, min: 1, max: 5 };

export interface TurnDeps {
  clock: Clock;
  /** The typical duration of this mount's commits. */
  commitMs(): number;
  /** When an fsync last waited for the sync log. */
  syncLogBusyMs?(): number;
}

export class LockTurn {
  private endMs: number | null = null;
  private usedMs: number;
  private hasTimer = false;

  /** @param retry calls `defersRevocation` again */
  constructor(private readonly deps: TurnDeps, private readonly isWrite: boolean,
    private readonly retry: () => void) {
    this.usedMs = deps.clock.monotonicMs();
  }

  /** An operation that needed the granted mode has ended. @returns whether time is left */
  use(): boolean {
    this.usedMs = this.deps.clock.monotonicMs();
    this.endMs ??= this.usedMs + this.scaledMs(TURN_MS);
    return this.usedMs < this.endMs;
  }

  /** Whether a revocation has to wait. If so, `retry` will be called. */
  defersRevocation(): boolean {
    if (this.hasTimer) return true;
    const { clock } = this.deps;
    // A writer in fsync holds no lock, but is not idle.
    const loggedMs = this.isWrite && this.endMs !== null ? this.deps.syncLogBusyMs?.() : undefined;
    const idleAtMs = Math.max(this.usedMs, loggedMs ?? -Infinity) + this.scaledMs(IDLE_MS);
    const leftMs = Math.min(this.endMs ?? Infinity, idleAtMs) - clock.monotonicMs();
    if (leftMs <= 0) return false;
    this.hasTimer = true;
    clock.after(Math.ceil(leftMs), () => {
      // Timers run before I/O. A lock is not idle if a request is waiting to be read.
      void Promise.resolve(clock.nextTurn?.()).then(() => {
        this.hasTimer = false;
        this.retry();
      });
    });
    return true;
  }

  private scaledMs({ commits, min, max }: typeof TURN_MS): number {
    return Math.min(max, Math.max(min, commits * this.deps.commitMs()));
  }
}
