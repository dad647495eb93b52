/**
 * What a member asks the others before it stands for election: would you vote for me?
 *
 *   REQUEST_VOTE of term 0   to all others, while it hears no leader and its time comes near
 *   VOTE of term 0           the answer of who hears it, and no leader either
 *   HEARTBEAT of term 0      the answer of who leads, or hears a leader
 *
 * A member that stands alone raises its term for nothing, and when the others hear it again,
 * that term deposes a leader who served them all the while. So it stands only when as many
 * have answered as an election takes: who was cut off, alone or in a group, who is heard and
 * hears nobody, or who is missed by one side only, waits, and then hears the leader. Nobody
 * is ever elected in term 0, and upstream's members take a message of a lower term for none:
 * they neither answer nor mind, stand by themselves, and get our vote.
 *
 * Asking begins before the leader's time is up, so that a dead one is replaced no later. Who
 * was out of touch, and may have a leader, listens for a moment before it stands: its
 * heartbeats may come later than the answers of others who were away, too.
 *
 * The same question tells whether a leader that is heard and cannot be reached
 * (leader_reachability.ts) is of use to anybody else: then it is not deposed.
 *
 * The first time that a member stands after its start it asks nobody if the quorum blocks show no
 * server: there is none to depose, and its later term shows the offline tools that it is there.
 *
 * With two slots nobody else is asked, as either may lead alone. A member whose own cable is out
 * knows at least that, and does not stand. Replies make the carrier irrelevant: members on one
 * host reach each other without it, and may be a majority.
 *
 * Spec: quorum.md 2, 5.2, 10. Ongaro's dissertation, 9.6 (pre-vote).
 */
import type { Pending } from '../../observe/pending.js';

/** Between two questions. */
const ASK_MS = 200;
/** An answer, or a resignation, counts for so long. */
const FRESH_MS = 1000;
/** A leader that our mount cannot reach is none to us; the mount says so again and again. */
const LOST_MS = 5000;
/** Heartbeats come ten times a second: after this silence a leader is not heard. */
const SILENCE_MS = 500;
/** A longer silence is more than a slow host. */
const GAP_MS = 2000;
/** How long others have to answer before a member stands that may have a leader. */
const LISTEN_MS = 1000;
/** Asking begins so long before a member would stand; shorter timeouts have a part of it. */
const AHEAD_MAX_MS = 2000;
const AHEAD_PART = 0.6;
const RETRY_MS = 50;

export class PreVote {
  private readonly answers = new Map<number, number>();
  private askedMs = -Infinity;
  /** The term whose leader may live: heard, and not known to have resigned. */
  private ledTerm: number;
  private leaderHeardMs: number;
  /** Since when its heartbeats come without a gap. */
  private steadyMs: number;
  private lostMs = -Infinity;
  private objectedMs = -Infinity;
  private resignedMs = -Infinity;
  private isFirst: boolean;
  /** Enough have answered without a break since then. */
  private enoughMs: number | null = null;
  private refusedMs: number | null = null;

  /**
   * `needed`: others that an election takes; `isAlone`: there are none. `led`: the blocks show
   * a running server of `term`.
   */
  constructor(private readonly needed: number, private readonly isAlone: boolean, term: number,
    led: boolean, nowMs: number) {
    this.ledTerm = led ? term : -1;
    this.leaderHeardMs = led ? nowMs : -Infinity;
    this.steadyMs = nowMs;
    this.isFirst = !led;
  }

  /** A heartbeat of our term or a later one. */
  leaderHeard(term: number, nowMs: number): void {
    this.isFirst = false;
    if (term !== this.ledTerm || nowMs - this.leaderHeardMs >= GAP_MS) this.steadyMs = nowMs;
    this.ledTerm = term;
    this.leaderHeardMs = nowMs;
    this.enoughMs = null;
    this.refusedMs = null;
    this.answers.clear();
  }

  /** The leader of our term or a later one has resigned: it was heard, and has no successor. */
  leaderResigned(nowMs: number): void {
    this.ledTerm = -1;
    this.leaderHeardMs = -Infinity;
    this.resignedMs = nowMs;
  }

  /** Whether somebody leads as far as we know: then nobody would get our vote. */
  hasLeader(nowMs: number): boolean {
    return this.isHeard(nowMs) && nowMs - this.lostMs >= LOST_MS;
  }

  /** How long the leader's heartbeats have come without a gap. */
  steadyForMs(nowMs: number): number {
    return this.isHeard(nowMs) ? nowMs - this.steadyMs : 0;
  }

  /** Our mount cannot reach the leader that we hear. */
  leaderLost(nowMs: number): void {
    this.lostMs = nowMs;
  }

  /** Somebody has a leader. */
  objected(nowMs: number): void {
    this.objectedMs = nowMs;
  }

  /** Whether somebody has said since then that there is a leader. */
  hasObjection(sinceMs: number): boolean {
    return this.objectedMs >= sinceMs;
  }

  answered(slot: number, nowMs: number): void {
    this.answers.set(slot, nowMs);
  }

  /** When to ask, for a member that stands at `deadlineMs`. */
  askAtMs(deadlineMs: number, timeoutMs: number): number {
    if (this.isAlone) return Infinity;
    const aheadMs = Math.min(AHEAD_MAX_MS, timeoutMs * AHEAD_PART);
    return Math.max(this.askedMs + ASK_MS, deadlineMs - aheadMs);
  }

  asked(nowMs: number, isOnline: boolean): void {
    this.askedMs = nowMs;
    this.look(nowMs, isOnline);
  }

  /** Whether to stand now, in a term after `term`: 0, or when to look again. */
  standAtMs(term: number, nowMs: number, isOnline: boolean): number {
    if (this.isAlone) return 0;
    this.look(nowMs, isOnline);
    const { enoughMs } = this;
    const listenMs = this.ledTerm === term ? LISTEN_MS : 0;
    if (this.isFirst || nowMs - this.resignedMs < FRESH_MS
      || (enoughMs !== null && nowMs - enoughMs >= listenMs)) {
      this.isFirst = false;
      this.refusedMs = null;
      return 0;
    }
    this.refusedMs ??= nowMs;
    return nowMs + RETRY_MS;
  }

  pending(isOnline: boolean): Pending[] {
    return this.refusedMs === null ? [] : [{ kind: 'member', sinceMs: this.refusedMs,
      text: `hears no leader, and ${isOnline ? 'too few other members answer to elect one'
        : 'the network of its own address is down'}: standing for no election` }];
  }

  private isHeard(nowMs: number): boolean {
    return nowMs - this.leaderHeardMs < SILENCE_MS;
  }

  private look(nowMs: number, isOnline: boolean): void {
    let nr = 0;
    for (const atMs of this.answers.values()) if (nowMs - atMs < FRESH_MS) nr += 1;
    // Only a member that would lead without any reply depends on its carrier.
    const isEnough = nr >= this.needed && (nr > 0 || isOnline || this.ledTerm < 0);
    this.enoughMs = isEnough ? this.enoughMs ?? nowMs : null;
  }
}
