/**
 * Pre-vote: before standing for election, a member checks whether the others would vote for it.
 *
 *   REQUEST_VOTE of term 0   sent to all others when heartbeats are missing and the timeout nears
 *   VOTE of term 0           the reply of a member that has no leader either
 *   HEARTBEAT of term 0      the reply of the leader, or of a member that receives its heartbeats
 *
 * A member that stands alone raises its term uselessly, and when it is reachable again that term
 * deposes a leader that was serving the others. So it stands only when as many members have replied
 * as an election needs. A member that is partitioned (alone or in a minority), that can send but
 * not receive, or that has lost only one direction of a link, waits and later receives the leader's
 * heartbeats. No leader is ever elected in term 0, and upstream's members ignore messages of a
 * lower term: they do not reply, they stand on their own, and they get our vote.
 *
 * Pre-voting starts before the heartbeat timeout expires, so that it does not delay failover. A
 * member that was partitioned, and may still have a leader, waits briefly before it stands: the
 * leader's heartbeats may arrive later than the replies of other members that were partitioned too.
 *
 * The same request determines whether an unreachable leader whose heartbeats arrive
 * (leader_reachability.ts) works for any other member; if so, it is not deposed.
 *
 * A member skips the pre-vote for its first election after starting if the quorum blocks show no
 * server. There is no leader to depose, and its higher term shows offline tools that it is running.
 *
 * With two slots no reply is needed, because either member may lead alone. A member whose own link
 * has no carrier does not stand. Replies make the carrier irrelevant: members on one host reach
 * each other without it, and may be a majority.
 *
 * Spec: quorum.md 2, 5.2, 10. Ongaro's dissertation, 9.6 (pre-vote).
 */
import type { Pending } from '../../observe/pending.js';

/** Interval between pre-vote requests. */
const POLL_LEAD_MS = 200;
/** How long a reply or a resignation stays valid. */
const FRESH_MS = 1000;
/** How long an unreachable leader counts as absent; the mount keeps renewing the report. */
const LOST_MS = 5000;
/** Heartbeats come ten times a second; after this gap the leader counts as silent. */
const SILENCE_MS = 500;
/** A longer gap is not explained by a slow host. */
const GAP_MS = 2000;
/** How long a member that may still have a leader waits for heartbeats before it stands. */
const LISTEN_MS = 1000;
/** Pre-voting starts this long before the election, or AHEAD_PART of a shorter timeout. */
const AHEAD_MAX_MS = 2000;
const AHEAD_PART = 0.6;
const RETRY_MS = 50;

export class PreVote {
  private readonly replies = new Map<number, number>();
  private polledMs = -Infinity;
  /** The term whose leader may be alive: seen, and not known to have resigned. */
  private ledTerm: number;
  private lastHeartbeatMs: number;
  /** Since when its heartbeats have arrived without a gap. */
  private steadyMs: number;
  private lostMs = -Infinity;
  private objectedMs = -Infinity;
  private resignedMs = -Infinity;
  private isFirst: boolean;
  /** Since when enough members have replied without interruption. */
  private enoughMs: number | null = null;
  private refusedMs: number | null = null;

  /**
   * `needed`: votes of others that an election needs; `isAlone`: there are no others. `led`: the
   * blocks show a running server of `term`.
   */
  constructor(private readonly needed: number, private readonly isAlone: boolean, term: number,
    led: boolean, nowMs: number) {
    this.ledTerm = led ? term : -1;
    this.lastHeartbeatMs = led ? nowMs : -Infinity;
    this.steadyMs = nowMs;
    this.isFirst = !led;
  }

  /** A heartbeat of our term or a later one. */
  heartbeatReceived(term: number, nowMs: number): void {
    this.isFirst = false;
    if (term !== this.ledTerm || nowMs - this.lastHeartbeatMs >= GAP_MS) this.steadyMs = nowMs;
    this.ledTerm = term;
    this.lastHeartbeatMs = nowMs;
    this.enoughMs = null;
    this.refusedMs = null;
    this.replies.clear();
  }

  /** We lead. A vote may arrive after a pre-vote has failed, or from a member that ignores it. */
  elected(): void {
    this.refusedMs = null;
  }

  /** The leader of our term or a later one has resigned, so there is no leader to depose. */
  leaderResigned(nowMs: number): void {
    this.ledTerm = -1;
    this.lastHeartbeatMs = -Infinity;
    this.resignedMs = nowMs;
  }

  /** Whether we have a working leader; if so, no other member would get our vote. */
  hasLeader(nowMs: number): boolean {
    return this.hasHeartbeats(nowMs) && nowMs - this.lostMs >= LOST_MS;
  }

  /** How long the leader's heartbeats have come without a gap. */
  steadyForMs(nowMs: number): number {
    return this.hasHeartbeats(nowMs) ? nowMs - this.steadyMs : 0;
  }

  /** Our mount cannot reach the leader whose heartbeats we receive. */
  leaderLost(nowMs: number): void {
    this.lostMs = nowMs;
  }

  /** Another member has a leader. */
  objected(nowMs: number): void {
    this.objectedMs = nowMs;
  }

  /** Whether another member has reported a leader since `sinceMs`. */
  hasObjection(sinceMs: number): boolean {
    return this.objectedMs >= sinceMs;
  }

  replied(slot: number, nowMs: number): void {
    this.replies.set(slot, nowMs);
  }

  /** When to poll, for a member that stands at `deadlineMs`. */
  pollAtMs(deadlineMs: number, timeoutMs: number): number {
    if (this.isAlone) return Infinity;
    const aheadMs = Math.min(AHEAD_MAX_MS, timeoutMs * AHEAD_PART);
    return Math.max(this.polledMs + POLL_LEAD_MS, deadlineMs - aheadMs);
  }

  polled(nowMs: number, isOnline: boolean): void {
    this.polledMs = nowMs;
    this.update(nowMs, isOnline);
  }

  /** Whether to stand now, in a term after `term`: 0, or when to check again. */
  standAtMs(term: number, nowMs: number, isOnline: boolean): number {
    if (this.isAlone) return 0;
    this.update(nowMs, isOnline);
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
      text: `no leader, and ${isOnline ? 'too few other members respond to elect one'
        : 'the network of its own address is down'}: not standing for election` }];
  }

  private hasHeartbeats(nowMs: number): boolean {
    return nowMs - this.lastHeartbeatMs < SILENCE_MS;
  }

  private update(nowMs: number, isOnline: boolean): void {
    let nr = 0;
    for (const atMs of this.replies.values()) if (nowMs - atMs < FRESH_MS) nr += 1;
    // Only a member that would lead without any reply depends on its carrier.
    const isEnough = nr >= this.needed && (nr > 0 || isOnline || this.ledTerm < 0);
    this.enoughMs = isEnough ? this.enoughMs ?? nowMs : null;
  }
}
