/**
 * Concurrency helpers of the archive manager: bounded parallelism and cancellation.
 *
 * Invariant: a helper never returns or throws while a task that it started is still running.
 */
import type { Clock } from '../env/clock.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { isMountGone } from './volume.js';

const STOPPED = 'ARCHIVE_STOPPED';

/** Whether an error ends all work, rather than the work on one file or container. */
export function isFatal(e: unknown): boolean {
  return isMountGone(e) || asScoutfsError(e).code === STOPPED;
}

/** Cancels the loops of an agent. */
export class Stop {
  stopped = false;
  private readonly listeners = new Set<() => void>();

  constructor(private readonly clock: Clock) {}

  stop(): void {
    this.stopped = true;
    for (const listener of [...this.listeners]) listener();
  }

  /** @returns a function that removes the listener */
  onStop(listener: () => void): () => void {
    if (this.stopped) listener();
    else this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  /** @throws a fatal error once stopped */
  check(): void {
    if (this.stopped) throw new ScoutfsError(STOPPED, 'EINTR', { message: 'interrupted' });
  }

  /** Returns early when stopped. Does not keep the process alive. */
  sleep(delayMs: number): Promise<void> {
    if (this.stopped) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.cancel();
        this.listeners.delete(wake);
        resolve();
      };
      const timer = this.clock.after(delayMs, wake);
      this.listeners.add(wake);
    });
  }
}

/** The order in which a semaphore admits tasks. */
export interface Turn {
  /** A process is waiting for the result. */
  urgent?: boolean;
  /** Tasks are admitted in ascending cycles of this key, like an elevator, so none starves. */
  place?: string;
}

export class Semaphore {
  private used = 0;
  private lastPlace = '';
  private readonly queue: { urgent: boolean; place: string; admit: () => void }[] = [];

  constructor(private readonly limit: number) {}

  async run<T>(task: () => Promise<T>, { urgent = false, place }: Turn = {}): Promise<T> {
    if (this.used < this.limit) {
      this.used++;
      this.lastPlace = place ?? this.lastPlace;
    } else {
      await new Promise<void>((admit) => {
        this.queue.push({ urgent, place: place ?? this.lastPlace, admit });
      });
    }
    try {
      return await task();
    } finally {
      this.admitNext();
    }
  }

  private admitNext(): void {
    const rank = (t: { urgent: boolean; place: string }): number =>
      (t.urgent ? 0 : 2) + (t.place >= this.lastPlace ? 0 : 1);
    let next = this.queue[0];
    if (next === undefined) {
      this.used--;
      return;
    }
    for (const t of this.queue) {
      if (rank(t) < rank(next) || (rank(t) === rank(next) && t.place < next.place)) next = t;
    }
    this.queue.splice(this.queue.indexOf(next), 1);
    this.lastPlace = next.place;
    next.admit();
  }
}

/** Applies `fn` to up to `limit` items at a time and yields the results in order. */
export async function* mapAhead<T, R>(items: AsyncIterable<T> | Iterable<T>, limit: number,
  fn: (item: T) => Promise<R>): AsyncGenerator<R, void, undefined> {
  const running: Promise<R>[] = [];
  try {
    for await (const item of items) {
      const result = fn(item);
      // The error is thrown when the result's turn comes.
      result.catch(() => undefined);
      running.push(result);
      if (running.length >= limit) yield await (running.shift() as Promise<R>);
    }
    while (running.length > 0) yield await (running.shift() as Promise<R>);
  } finally {
    await Promise.allSettled(running);
  }
}

/** Runs `fn` for up to `limit` items at a time. Starts no further item after an error. */
export async function forEachLimit<T>(items: readonly T[], limit: number,
  fn: (item: T) => Promise<void>): Promise<void> {
  let next = 0;
  const errors: unknown[] = [];
  const work = async (): Promise<void> => {
    while (next < items.length && errors.length === 0) {
      await fn(items[next++] as T).catch((e: unknown) => errors.push(e));
    }
  };
  await Promise.all(Array.from({ length: Math.min(limit, items.length) }, work));
  if (errors.length > 0) throw errors[0];
}

export async function* inBatches<T>(items: AsyncIterable<T> | Iterable<T>, size: number):
AsyncGenerator<T[], void, undefined> {
  let batch: T[] = [];
  for await (const item of items) {
    if (batch.push(item) < size) continue;
    yield batch;
    batch = [];
  }
  if (batch.length > 0) yield batch;
}

export function groupBy<T, K>(items: Iterable<T>, keyOf: (item: T) => K): Map<K, T[]> {
  const groups = new Map<K, T[]>();
  for (const item of items) {
    const key = keyOf(item);
    const group = groups.get(key);
    if (group === undefined) groups.set(key, [item]);
    else group.push(item);
  }
  return groups;
}
