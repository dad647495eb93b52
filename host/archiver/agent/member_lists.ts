/**
 * The members of the containers in which the agent reads ahead.
 *
 * A listing reads the record of every member, which costs as much as about a hundred recalls. A
 * program that reads random files of a large archive would cause one at every other miss, and gain
 * nothing. So listings are paid from a credit, which misses and time replenish. A container with
 * many of the latest misses is being walked. One such listing at a time is free.
 *
 * Invariant: after a first burst, scattered misses cause listings only in proportion to their
 * number and to the time.
 */
import { BoundedCache } from '../../util/bounded_cache.js';
import type { Semaphore } from '../../util/semaphore.js';
import { membersOf } from '../state/members.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { Range } from '../targets/target.js';
import { MINUTE_MS } from '../tuning.js';

/** Their members are remembered, which are up to `tuning.batchFiles` each. */
const CONTAINERS_MAX = 32;
/** In units of `tuning.batchFiles` records: the most credit, and what a miss and a minute earn. */
const CREDIT = { max: 8, miss: 1 / 200, minute: 6 };
/** A container is being walked if it has `own` of the `latest` misses. */
const WALK = { own: 4, latest: 16 };
/** The tar headers before the data of a member have at least this size. */
const HEADER_BYTES = 1536;

interface Member extends Range {
  ino: bigint;
}

/** A member with its headers, so that a tiny file has the weight that it has in a request. */
export function placeOf({ at, length }: Segment): Range {
  return { offset: at - HEADER_BYTES, length: HEADER_BYTES + length };
}

export class MemberLists {
  private readonly lists =
    new BoundedCache<bigint, { list: Promise<Member[]>; atMs: number }>(CONTAINERS_MAX);

  private credit = CREDIT.max;
  private creditedMs = -Infinity;
  /** The containers of the latest misses. */
  private missed: bigint[] = [];
  private isListingForFree = false;

  constructor(private readonly ctx: Context, private readonly plans: Semaphore) {}

  noteMiss(container: bigint): void {
    this.missed = [...this.missed, container].slice(-WALK.latest);

    const nowMs = this.ctx.clock.monotonicMs();
    const earned = CREDIT.miss + CREDIT.minute * (nowMs - this.creditedMs) / MINUTE_MS;
    this.credit = Math.min(CREDIT.max, this.credit + earned);
    this.creditedMs = nowMs;
  }

  /** Whether `of` may be called. */
  isAffordable(container: bigint): boolean {
    return this.credit > 0 || this.isFree(container) || this.known(container) !== undefined;
  }

  of(container: bigint): Promise<Member[]> {
    return this.known(container) ?? this.read(container);
  }

  private isFree(container: bigint): boolean {
    const misses = this.missed.filter((each) => each === container).length;
    return misses >= WALK.own && !this.isListingForFree;
  }

  private known(container: bigint): Promise<Member[]> | undefined {
    const { list, atMs = -Infinity } = this.lists.get(container) ?? {};
    return this.ctx.clock.monotonicMs() - atMs < MINUTE_MS ? list : undefined;
  }

  private read(container: bigint): Promise<Member[]> {
    const { clock, tuning, volume } = this.ctx;
    // The readers of these files meet the same error, and report it.
    const list = this.plans.run(() => membersOf(volume, container)).then(
      ({ files }) => files.map(({ ino, segment }) => ({ ino, ...placeOf(segment) })), () => []);

    if (this.isFree(container)) {
      this.isListingForFree = true;
      void list.then(() => { this.isListingForFree = false; });
    } else {
      // A full container is charged in advance, so that concurrent misses queue few listings.
      this.credit -= 1;
      void list.then(({ length }) => { this.credit += 1 - length / tuning.batchFiles; });
    }
    this.lists.set(container, { list, atMs: clock.monotonicMs() });
    return list;
  }
}
