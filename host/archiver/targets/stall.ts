/**
 * Detects calls that make no progress, long before the target's timeout fails them.
 *
 * A stalled call is never cancelled: a tape may be loading. Its caller only stops waiting, so the
 * call can still take effect, like any other that has timed out.
 */
import type { Clock, TimerHandle } from '../../env/clock.js';
import { backoffMs } from '../../util/async.js';
import { iteratorOf } from './chunks.js';
import { Latency } from './latency.js';
import { MARKER_KEY } from './marker.js';
import type { Chunks, PutOptions, Target } from './target.js';
import { TargetError } from './target.js';

export const STALL_MS = 10_000;
/** Time is counted in ticks, so that a pause of this process does not look like a stall. */
const TICK_MS = 1000;
/** A slow target gets this multiple of its latency. */
export const LATENCY_FACTOR = 3;
/** The slowest link on which a catalogue part does not count as stalled. */
const BYTES_PER_MS_MIN = 64;
const TRIAL_INTERVAL_MAX_MS = 300_000;

export class StallError extends TargetError {
  constructor(target: string) {
    super('down', target, 'does not respond');
  }
}

/** Measures for how long one task has been waiting for its target without progress. */
export class StallWatch {
  isStalled = false;
  /** The longest time without progress. */
  longestMs = 0;
  private progressMs = 0;
  private calls = 0;
  private idleMs = 0;
  private timer: TimerHandle | null = null;
  private readonly listeners = new Set<() => void>();

  constructor(private readonly target: string, private readonly clock: Clock,
    private readonly limitMs = STALL_MS) {}

  /** Calls `listener` when a stall begins or ends. @returns a function that removes it */
  onChange(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  readonly onProgress = (): void => { this.progress(0); };

  async call<T>(call: Promise<T>): Promise<T> {
    this.progress(1);
    try {
      return await call;
    } finally {
      this.progress(-1);
    }
  }

  async *stream<T>(items: AsyncIterable<T>): AsyncGenerator<T, void> {
    await using iterator = iteratorOf(items);
    for (let next; (next = await this.call(iterator.next())).done !== true;) yield next.value;
  }

  /** The time that the source of an upload takes is not the target's. */
  put(target: Target, key: string, data: Chunks, options?: PutOptions): Promise<void> {
    const progress = (change: number): void => { this.progress(change); };
    async function* source(): AsyncGenerator<Uint8Array> {
      progress(-1);
      try {
        for await (const chunk of data) {
          progress(1);
          try {
            yield chunk;
          } finally {
            progress(-1);
          }
        }
      } finally {
        progress(1);
      }
    }
    return this.call(target.put(key, source(), { ...options, onProgress: this.onProgress }));
  }

  /** The result of a watched call. @throws StallError once it stalls */
  unlessStalled<T>(call: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const forget = this.onChange(() => {
        if (this.isStalled) reject(new StallError(this.target));
      });
      void call.then(resolve, reject).then(forget);
    });
  }

  /**
   * The items of a watched stream. @throws StallError once it stalls
   * @param onLeft receives the end of a stream that was left running
   */
  async *streamUnlessStalled<T>(items: AsyncIterable<T>, onLeft?: (end: Promise<unknown>) => void):
  AsyncGenerator<T, void> {
    const iterator = items[Symbol.asyncIterator]();
    try {
      for (let next; (next = await this.unlessStalled(iterator.next())).done !== true;) {
        yield next.value;
      }
    } finally {
      const end = Promise.resolve(iterator.return?.()).catch(() => undefined);
      if (this.isStalled) onLeft?.(end);
      else await end;
    }
  }

  private progress(change: number): void {
    const nowMs = this.clock.monotonicMs();
    if (this.calls > 0) this.longestMs = Math.max(this.longestMs, nowMs - this.progressMs);
    this.progressMs = nowMs;
    this.calls += change;
    this.idleMs = 0;
    if (this.calls > 0) this.timer ??= this.clock.after(TICK_MS, () => { this.tick(); });
    this.set(false);
  }

  private tick(): void {
    this.timer = null;
    if (this.calls <= 0) return;
    this.idleMs += TICK_MS;
    if (this.idleMs >= this.limitMs) this.set(true);
    else this.timer = this.clock.after(TICK_MS, () => { this.tick(); });
  }

  private set(isStalled: boolean): void {
    if (this.isStalled === isStalled) return;
    this.isStalled = isStalled;
    for (const listener of [...this.listeners]) listener();
  }
}

/** The stalled calls of one kind. */
class Breaker {
  readonly stalled = new Set<StallWatch>();
  readonly latency = new Latency();
  trialIntervalMs = STALL_MS;
  trialAtMs = 0;
}

export type Kind = 'marker' | 'list' | 'stat' | 'get' | 'put' | 'other';

/**
 * A circuit breaker for the calls that a working target answers promptly: everything but the
 * transfer and listing of containers. A call that stalls fails as `down`, and so do further calls
 * of its kind, until it ends or a trial call succeeds.
 *
 * Invariant: while the marker or the catalogue's listing is stalled, all other calls fail. A target
 * that the ownership check has skipped is therefore not written to.
 */
export class StallGuard {
  private readonly breakers = new Map<Kind, Breaker>();

  /**
   * @param hasTrials false if a hung call returns on recovery, and each one takes a thread
   * @param stallMs the least time without progress that is a stall
   */
  constructor(private readonly name: string, private readonly clock: Clock,
    private readonly isEnabled: () => boolean, private readonly hasTrials: boolean,
    private readonly stallMs: (kind: Kind) => number) {}

  /** No call is faster than a read of the marker, which is measured most often. */
  latencyMs(kind: Kind): number {
    const { breakers } = this;
    return Math.max(breakers.get(kind)?.latency.ms ?? 0, breakers.get('marker')?.latency.ms ?? 0);
  }

  get isSilent(): boolean {
    return this.isOpen('marker') || this.isOpen('list');
  }

  isOpen(kind: Kind): boolean {
    return (this.breakers.get(kind)?.stalled.size ?? 0) > 0;
  }

  wrap(target: Target): Target {
    const call = <T>(kind: Kind, start: () => Promise<T>): Promise<T> =>
      this.call(kind, 0, (watch) => watch.call(start()));
    return {
      name: target.name,
      cold: target.cold,
      put: (key, data, options) => this.call('put', (options?.sizeHint ?? 0) / BYTES_PER_MS_MIN,
        (watch) => watch.put(target, key, data, options)),
      get: (key, range) => this.stream(key === MARKER_KEY ? 'marker' : 'get',
        (watch) => target.get(key, range, watch.onProgress)),
      stat: (key) => call('stat', () => target.stat(key)),
      list: (prefix, after) => (prefix.startsWith('n/')
        ? this.stream('list', () => target.list(prefix, after)) : target.list(prefix, after)),
      delete: (key) => call('other', () => target.delete(key)),
      thaw: (key, purpose) => call('other', () => target.thaw(key, purpose)),
      unfinished: (prefix) => target.unfinished(prefix),
      abort: (upload) => call('other', () => target.abort(upload)),
      locate: (key) => call('other', () => target.locate(key)),
      close: () => { target.close(); },
    };
  }

  async call<T>(kind: Kind, extraMs: number, start: (watch: StallWatch) => Promise<T>):
  Promise<T> {
    const { watch, succeeded } = this.admit(kind, extraMs);
    const call = start(watch).then((result) => {
      succeeded();
      return result;
    });
    return this.isEnabled() ? watch.unlessStalled(call) : call;
  }

  private async *stream<T>(kind: Kind, start: (watch: StallWatch) => AsyncIterable<T>):
  AsyncGenerator<T, void> {
    const { watch, succeeded } = this.admit(kind, 0);
    async function* items(): AsyncGenerator<T, void> {
      let hasFailed = false;
      try {
        yield* watch.stream(start(watch));
      } catch (e) {
        hasFailed = true;
        throw e;
      } finally {
        if (!hasFailed) succeeded();
      }
    }
    yield* this.isEnabled() ? watch.streamUnlessStalled(items()) : items();
  }

  /** @throws StallError */
  private admit(kind: Kind, extraMs: number): { watch: StallWatch; succeeded: () => void } {
    const breaker = this.breakers.getOrInsertComputed(kind, () => new Breaker());
    const isTrial = breaker.stalled.size > 0;
    const nowMs = this.clock.monotonicMs();
    const isGated = kind !== 'marker' && (kind === 'list' ? this.isOpen('marker') : this.isSilent);
    if (isGated || (isTrial && (!this.hasTrials || nowMs < breaker.trialAtMs))) {
      throw new StallError(this.name);
    }
    if (isTrial) {
      breaker.trialIntervalMs = backoffMs(breaker.trialIntervalMs, 1, TRIAL_INTERVAL_MAX_MS);
      breaker.trialAtMs = nowMs + breaker.trialIntervalMs;
    }
    const watch = new StallWatch(this.name, this.clock, isTrial ? TICK_MS
      : Math.max(this.stallMs(kind) + extraMs, LATENCY_FACTOR * this.latencyMs(kind)));
    watch.onChange(() => {
      if (!watch.isStalled || !this.isEnabled()) {
        breaker.stalled.delete(watch);
        return;
      }
      if (breaker.stalled.size === 0) {
        breaker.trialAtMs = this.clock.monotonicMs() + breaker.trialIntervalMs;
      }
      breaker.stalled.add(watch);
    });
    const succeeded = (): void => {
      breaker.latency.add(watch.longestMs, this.clock.monotonicMs());
      breaker.trialIntervalMs = STALL_MS;
      breaker.stalled.clear();
    };
    return { watch, succeeded };
  }
}

/** A target whose transfers and `stat` calls count towards `watch`. */
export function withWatch(target: Target, watch: StallWatch): Target {
  return {
    ...target,
    put: (key, data, options) => watch.put(target, key, data, options),
    get: (key, range, _, signal) => watch.stream(target.get(key, range, watch.onProgress, signal)),
    stat: (key) => watch.call(target.stat(key)),
    delete: (key) => watch.call(target.delete(key)),
    unfinished: (prefix) => watch.stream(target.unfinished(prefix)),
  };
}
