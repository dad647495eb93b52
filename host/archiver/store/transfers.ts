/**
 * The reads that a fetcher has queued or is running: what `archive queue` shows of them, and their
 * cancellation once their data is no longer wanted.
 *
 * Invariant: a cancelled read is no failure of its target or its copy.
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { HeldTarget, PooledTarget } from '../pool/target_pool.js';
import type { Segment } from '../state/record.js';

const CANCELLED = 'ARCHIVE_READ_CANCELLED';
export const UNWANTED_TEXT = 'the data is no longer wanted';
const CHECK_MS = 1000;
/** A process that repeats an interrupted read within so many checks keeps its transfer. */
const UNWANTED_CHECKS = 3;

export interface Wanted {
  segment: Segment;
  /** The file that it is staged into. */
  ino?: bigint;
}

const segmentKey = ({ segment }: Wanted): string => `${segment.container} ${segment.at}`;

export const isCancelled = (e: unknown): boolean => asScoutfsError(e).code === CANCELLED;

/** One request to a target. */
export class Transfer implements Disposable {
  /** `elsewhere`: another process has the request. `sent`: no data has arrived yet. */
  phase: 'queued' | 'elsewhere' | 'sent' | 'reading' = 'queued';
  doneBytes = 0;
  readonly queuedMs: number;
  private sentMs = 0;
  firstByteMs = 0;
  /** Without it, the transfer is never cancelled. */
  wants: ((item: Wanted) => boolean) | undefined;
  private isInTarget = false;
  private held: HeldTarget | null = null;
  private timer: TimerHandle | null = null;
  private readonly cancellation = new AbortController();

  constructor(private readonly owner: Transfers, readonly target: PooledTarget,
    public items: readonly Wanted[], readonly turn: { urgent?: boolean; user?: number } = {}) {
    this.queuedMs = owner.clock.monotonicMs();
    owner.all.add(this);
  }

  get bytes(): number {
    return this.items.reduce((sum, { segment }) => sum + segment.length, 0);
  }

  get isStalled(): boolean {
    return this.held?.watch.isStalled === true;
  }

  /** It waits for a target that has not exceeded its usual delay. */
  get isAwaitingTarget(): boolean {
    return this.isInTarget && !this.isStalled;
  }

  /** Another task of this process waits for the same data, and would have to start over. */
  private get isWantedByOthers(): boolean {
    const segments = new Set(this.items.map(segmentKey));
    return [...this.owner.all].some(({ items, wants }) =>
      items.some((item) => wants?.(item) !== false && segments.has(segmentKey(item))));
  }

  /** @returns a view of the target whose reads can be cancelled */
  start(held: HeldTarget): HeldTarget {
    const { cancellation, owner: { clock }, wants } = this;
    [this.phase, this.held, this.sentMs] = ['sent', held, clock.monotonicMs()];
    if (wants === undefined) return held;
    let unwanted = 0;
    const check = (): void => {
      unwanted = this.items.some(wants) || this.isWantedByOthers ? 0 : unwanted + 1;
      if (unwanted < UNWANTED_CHECKS) this.timer = clock.after(CHECK_MS, check);
      else cancellation.abort(new ScoutfsError(CANCELLED, 'EINTR', { message: UNWANTED_TEXT }));
    };
    this.timer = clock.after(CHECK_MS, check);
    return { ...held, io: { ...held.io,
      get: (key, range) => held.io.get(key, range, undefined, cancellation.signal) } };
  }

  /** Counts the data. @throws once the transfer is cancelled */
  async *follow(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    const { signal } = this.cancellation;
    try {
      signal.throwIfAborted();
      this.isInTarget = true;
      for await (const chunk of chunks) {
        if (this.phase !== 'reading') this.firstByteMs = this.owner.clock.monotonicMs();
        [this.phase, this.isInTarget] = ['reading', false];
        this.doneBytes += chunk.length;
        yield chunk;
        // Data that has arrived completely is kept.
        if (signal.aborted && this.doneBytes < this.bytes) signal.throwIfAborted();
        this.isInTarget = true;
      }
    } finally {
      this.isInTarget = false;
    }
  }

  [Symbol.dispose](): void {
    const { all, clock, latestMs } = this.owner;
    this.timer?.cancel();
    all.delete(this);
    if (this.phase === 'reading') latestMs.set(this.target, clock.monotonicMs() - this.sentMs);
  }
}

export class Transfers {
  /** Oldest first. */
  readonly all = new Set<Transfer>();
  /** The duration of each target's latest transfer. */
  readonly latestMs = new Map<PooledTarget, number>();

  constructor(readonly clock: Clock) {}
}
