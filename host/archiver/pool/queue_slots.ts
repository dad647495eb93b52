/**
 * The transfer slots of a target whose program queues, and how long its requests take.
 *
 * Invariant: each kind of request has slots of its own, so the catalogue and the owner record never
 * wait here for containers, nor reads for writes.
 */
import type { Clock } from '../../env/clock.js';
import type { Turn } from '../../util/semaphore.js';
import { Semaphore } from '../../util/semaphore.js';
import { HOUR_MS, MINUTE_MS } from '../tuning.js';

/** `feed`: the upload of a container, until its data is sent. `small`: any other object. */
export type SlotKind = 'feed' | 'get' | 'smallPut' | 'smallGet';

/** A program usually serves these from a disk. */
const SMALL_GETS = 4;

export class QueueSlots {
  private readonly slots: Record<SlotKind, Semaphore> = { feed: new Semaphore(1),
    get: new Semaphore(1), smallPut: new Semaphore(1), smallGet: new Semaphore(SMALL_GETS) };
  /** Oldest first. */
  private readonly requests = new Set<{ kind: SlotKind; sinceMs: number }>();
  private longest = { ms: 0, untilMs: -Infinity };
  private readMs = -Infinity;

  constructor(private readonly clock: Clock) {}

  /** Of the requests in flight and those of the last hour. */
  get longestWaitMs(): number {
    const [[oldest], nowMs] = [this.requests, this.clock.monotonicMs()];
    return Math.max(nowMs - (oldest?.sinceMs ?? nowMs),
      nowMs < this.longest.untilMs ? this.longest.ms : 0);
  }

  /** A reader pauses between two containers. */
  get isReading(): boolean {
    return this.clock.monotonicMs() - this.readMs < MINUTE_MS ||
      [...this.requests].some(({ kind }) => kind === 'get');
  }

  resize(feeds: number, gets: number): void {
    this.slots.feed.resize(feeds);
    this.slots.get.resize(gets);
  }

  turnAway(error: Error): void {
    for (const slots of Object.values(this.slots)) slots.turnAway(error);
  }

  /** `release` ends the request. `sent` frees its slot before that. */
  async acquire(kind: SlotKind, turn: Turn): Promise<{ sent: () => void; release: () => void }> {
    await this.slots[kind].acquire(turn);
    const request = { kind, sinceMs: this.clock.monotonicMs() };
    this.requests.add(request);
    let isHeld = true;
    const sent = (): void => {
      if (isHeld) this.slots[kind].release();
      isHeld = false;
    };
    const release = (): void => {
      const nowMs = this.clock.monotonicMs();
      const ms = nowMs - request.sinceMs;
      if (ms >= this.longest.ms || nowMs >= this.longest.untilMs) {
        this.longest = { ms, untilMs: nowMs + HOUR_MS };
      }
      if (kind === 'get') this.readMs = nowMs;
      this.requests.delete(request);
      sent();
    };
    return { sent, release };
  }
}
