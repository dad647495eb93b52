/**
 * What the release pass needs to know of the pending stage requests of all agents: the space that
 * they wait for, and the files that they have staged and nobody has used (`request_room.ts`).
 *
 * Invariant: until this agent has found its requests, every unread file is protected.
 */
import type { Unread } from '../state/stage_requests.js';
import { unreadIn } from '../state/stage_requests.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS } from '../tuning.js';
import type { Row } from '../volume/row.js';
import type { Backlog } from './request_room.js';
import { SAME_REQUEST_MS, claimantOf, isProtected, isSameRequest, merged } from './request_room.js';
import type { Requests } from './requests.js';
import type { Roster } from './roster.js';
import type { SeqTimes } from './seq_times.js';

/** A malformed mark counts as none. */
function markOf(row: Row): Unread | null {
  try {
    return unreadIn(row);
  } catch {
    return null;
  }
}

export class UnreadFiles {
  private backlogs: readonly Backlog[] | null = null;

  constructor(private readonly ctx: Context, private readonly seqTimes: SeqTimes,
    private readonly roster: Roster, private readonly requests: Requests) {}

  /** The free space that a request waits for. */
  get wantedBytes(): number {
    return claimantOf(this.backlogs ?? [])?.wantedBytes ?? 0;
  }

  /** It changes when files may have lost their protection. */
  get key(): string {
    const { backlogs } = this;
    if (backlogs === null) return 'unknown';

    const claimant = claimantOf(backlogs);
    return (claimant === undefined ? backlogs : [claimant])
      .map(({ uid, sinceMs }) => `${uid} ${Math.floor(sinceMs / MINUTE_MS)}`).join();
  }

  /** Call it before a batch, so that one state applies to all its files. */
  update(): void {
    const { backlogs } = this.requests;
    this.backlogs = backlogs && merged([...backlogs, ...this.roster.backlogs]);
  }

  isProtected(row: Row): boolean {
    const { backlogs } = this;
    const file = backlogs?.length === 0 ? null : markOf(row);
    return file !== null && (backlogs === null || isProtected(file, backlogs));
  }

  /** Whether this agent is staging a file for a request. Otherwise a request keeps no blocks. */
  isBeingStaged(ino: bigint): boolean {
    return this.requests.isStarted(ino);
  }

  /** Whether a file belongs to a request that does not fit on the device. */
  isSurplus(row: Row): boolean {
    const file = markOf(row);
    return file !== null && this.waiting.some((backlog) => isSameRequest(file, backlog));
  }

  /** All surplus files come after this sequence number. null if no request waits. */
  surplusSeq(): bigint | null {
    const oldest = this.waiting.at(-1);
    if (oldest === undefined) return null;
    return this.seqTimes.seqOlderThan(this.ctx.now() - oldest.sinceMs + SAME_REQUEST_MS);
  }

  private get waiting(): Backlog[] {
    return this.backlogs?.filter(({ wantedBytes }) => wantedBytes > 0) ?? [];
  }
}
