/**
 * Whether each quorum member can be reached, so that every mount notices a failure before fencing.
 *
 *   evidence                                                     available on
 *   the leader's connections (GET_MEMBERS)                       any mount, if the leader is ours
 *   this mount has lost its leader                               any mount
 *   pre-votes go unanswered (server/quorum/quorum_status.ts)     members that have no leader
 *
 * Each has to last DOWN_MS. If fencing fails, leaders change about once a minute, and each new one
 * starts its own timers. A member therefore stays down until a leader has a connection to it.
 * Decision 35.
 */
import type { MemberConnection } from '../net/member_messages.js';
import { isMarkedRid } from '../net/rid_mark.js';

/** A live mount reconnects, and a live member replies, well within this time. */
const DOWN_MS = 5000;

export type Link = 'up' | 'down';

export interface LinkEvidence {
  /** The leader that this mount has lost, and since when; null while it is connected. */
  lostLeader: { term: number; lostMs: number } | null;
  /** By slot: how long our pre-votes have had no reply. */
  unansweredMs: ReadonlyMap<number, number>;
}

export interface SlotMount {
  slot: number;
  rid: bigint;
  /** The term in which it was elected, unless it has stopped leading; otherwise 0. */
  ledTerm: number;
}

export class MemberLinks {
  private reported = new Map<bigint, Link>();

  /** `all` is empty for a leader that does not know GET_MEMBERS. */
  leaderReported(all: readonly MemberConnection[]): void {
    this.reported = new Map(all.flatMap(({ rid, lostMs }): [bigint, Link][] =>
      lostMs === null ? [[rid, 'up']]
        : lostMs >= DOWN_MS || this.isDown(rid) ? [[rid, 'down']] : []));
  }

  /** Whether a leader has reported the mount as unreachable. */
  isDown(rid: bigint): boolean {
    return this.reported.get(rid) === 'down';
  }

  /** @returns undefined if this mount cannot tell */
  linkOf({ slot, rid, ledTerm }: SlotMount, { lostLeader, unansweredMs }: LinkEvidence):
  Link | undefined {
    // Upstream's members do not reply to pre-votes.
    const isSilent = isMarkedRid(rid) && (unansweredMs.get(slot) ?? 0) >= DOWN_MS;
    const isLost = ledTerm > 0 && lostLeader?.term === ledTerm && lostLeader.lostMs >= DOWN_MS;
    if (this.isDown(rid) || isSilent || isLost) return 'down';
    return lostLeader === null ? this.reported.get(rid) : undefined;
  }
}
