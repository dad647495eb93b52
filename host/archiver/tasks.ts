/**
 * Concurrency helpers of the archive manager: bounded parallelism and cancellation.
 *
 * Invariant: a helper never returns or throws while a task that it started is still running.
 */
import type { Clock } from '../env/clock.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { isMountGone } from './volume.js';

const STOPPED = 'ARCHIVE_STOPPED';
const AHEAD_FIRST = 8;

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

  /** Waits for `work`, but at most for `limitMs`. @throws its error, if it fails by then */
  waitFor(work: Promise<unknown>, limitMs: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = this.clock.after(limitMs, resolve);
      void work.then(() => { resolve(); }, reject).then(() => { timer.cancel(); });
    });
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
  /** Users take turns, each with an elevator of its own. */
  user?: number | string;
  /** `Semaphore.turnAway` applies to this task. */
  hasAlternative?: boolean;
}

interface Queued {
  place: string;
  hasAlternative: boolean;
  admit: () => void;
  reject: (error: Error) => void;
}

/** The tasks of one priority. */
class FairQueue {
  /** In the order of their turns. */
  private readonly users = new Map<number | string, { tasks: Queued[]; lastPlace: string }>();

  push(user: number | string, task: Queued, lastPlace: string): void {
    const queue = this.users.get(user) ?? { tasks: [], lastPlace };
    this.users.set(user, queue);
    queue.tasks.push(task);
  }

  shift(): Queued | undefined {
    const [first] = this.users;
    if (first === undefined) return undefined;
    const [user, { tasks, lastPlace }] = first;
    const next = tasks.reduce((a, b) => {
      const isAhead = b.place >= lastPlace;
      return (isAhead === a.place >= lastPlace ? b.place < a.place : isAhead) ? b : a;
    });
    tasks.splice(tasks.indexOf(next), 1);
    this.users.delete(user);
    if (tasks.length > 0) this.users.set(user, { tasks, lastPlace: next.place });
    return next;
  }

  turnAway(error: Error): void {
    for (const [user, queue] of this.users) {
      for (const task of queue.tasks) if (task.hasAlternative) task.reject(error);
      queue.tasks = queue.tasks.filter((task) => !task.hasAlternative);
      if (queue.tasks.length === 0) this.users.delete(user);
    }
  }
}

export class Semaphore {
  private used = 0;
  private lastPlace = '';
  private readonly urgent = new FairQueue();
  private readonly others = new FairQueue();

  constructor(private readonly limit: number) {}

  async run<T>(task: () => Promise<T>, turn?: Turn): Promise<T> {
    const queued = this.acquire(turn);
    if (queued !== null) await queued;
    try {
      return await task();
    } finally {
      this.release();
    }
  }

  /** @returns null if the caller was admitted at once */
  acquire({ urgent = false, place = this.lastPlace, user = -1, hasAlternative = false }: Turn = {}):
  Promise<void> | null {
    if (this.used < this.limit) {
      this.used++;
      this.lastPlace = place;
      return null;
    }
    return new Promise((admit, reject) => {
      (urgent ? this.urgent : this.others)
        .push(user, { place, hasAlternative, admit, reject }, this.lastPlace);
    });
  }

  release(): void {
    const next = this.urgent.shift() ?? this.others.shift();
    if (next === undefined) {
      this.used--;
      return;
    }
    this.lastPlace = next.place;
    next.admit();
  }

  /** Fails the queued tasks that have an alternative. */
  turnAway(error: Error): void {
    this.urgent.turnAway(error);
    this.others.turnAway(error);
  }
}

/**
 * Applies `fn` to up to `limit` items at a time and yields the results in order. It runs further
 * ahead the more results were taken, so a caller that stops early wastes little.
 */
export async function* mapAhead<T, R>(items: AsyncIterable<T> | Iterable<T>, limit: number,
  fn: (item: T) => Promise<R>): AsyncGenerator<R, void, undefined> {
  const running: Promise<R>[] = [];
  let ahead = Math.min(limit, AHEAD_FIRST);
  try {
    for await (const item of items) {
      const result = fn(item);
      // The error is thrown when the result's turn comes.
      result.catch(() => undefined);
      running.push(result);
      if (running.length < ahead) continue;
      yield await (running.shift() as Promise<R>);
      ahead = Math.min(limit, ahead + 1);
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
