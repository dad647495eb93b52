/**
 * Lets users take turns at the space that is freed for blocked processes. Otherwise the many small
 * stages of one user would take it as it appears, and a larger one of another would never fit.
 *
 * Invariant: a stage leaves room for one waiting stage of each user who was admitted less recently.
 */
import type { Clock } from '../../env/clock.js';

/** A claim that cannot be met must not hold up the stages that fit. */
const CLAIM_MS = 60_000;
const USERS_MAX = 10_000;

interface Claim {
  bytes: number;
  sinceMs: number;
  isWanted: () => boolean;
}

export class RoomTurns {
  /** For each user, the first stage that has found no room. */
  private readonly claims = new Map<number, Claim>();
  /** Orders the users by their last admission. */
  private readonly turns = new Map<number, number>();
  private lastTurn = 0;

  constructor(private readonly clock: Clock) {}

  /** The free space that a stage must leave. @param user null if no process waits for it */
  bytesBefore(user: number | null): number {
    const nowMs = this.clock.monotonicMs();
    const ownTurn = user === null ? Infinity : this.turns.get(user) ?? 0;

    let bytes = 0;
    for (const [other, claim] of this.claims) {
      if (!claim.isWanted()) this.claims.delete(other);
      else if (nowMs - claim.sinceMs < CLAIM_MS && (this.turns.get(other) ?? 0) < ownTurn) {
        bytes += claim.bytes;
      }
    }
    return bytes;
  }

  noteRefused(user: number, claim: Omit<Claim, 'sinceMs'>): void {
    if (this.claims.has(user)) return;
    this.claims.set(user, { ...claim, sinceMs: this.clock.monotonicMs() });
  }

  noteAdmitted(user: number): void {
    if (this.turns.size >= USERS_MAX) this.turns.clear();
    this.turns.set(user, ++this.lastTurn);
    this.claims.delete(user);
  }
}
