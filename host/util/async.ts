/**
 * Helpers for asynchronous work: bounded parallelism, timeouts and backoff.
 *
 * Invariant: a helper that starts tasks does not return or throw while one of them is running.
 */

const AHEAD_FIRST = 8;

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

interface Waiter {
  admit: () => void;
  next: Waiter | null;
}

/** Runs at most `max` functions at once. Waiting ones start in FIFO order, at constant cost. */
export class Gate {
  private active = 0;
  /** A linked list, because taking the first entry of a large Set or array is not O(1) in V8. */
  private first: Waiter | null = null;
  private last: Waiter | null = null;

  constructor(private readonly max: number) {}

  get hasQueue(): boolean {
    return this.first !== null;
  }

  async run<T>(fn: () => Promise<T>): Promise<T> {
    if (this.active >= this.max) await this.enqueue();
    else this.active++;
    try {
      return await fn();
    } finally {
      this.leave();
    }
  }

  private enqueue(): Promise<void> {
    return new Promise((admit) => {
      const waiter = { admit, next: null };
      if (this.last === null) this.first = waiter;
      else this.last.next = waiter;
      this.last = waiter;
    });
  }

  private leave(): void {
    const waiter = this.first;
    if (waiter === null) {
      this.active--;
      return;
    }

    // The slot passes to the waiter, so `active` does not change.
    this.first = waiter.next;
    if (this.first === null) this.last = null;
    waiter.admit();
  }
}

/** The part of `Clock` that a timeout needs. */
interface Sleeper {
  sleep(delayMs: number, signal?: AbortSignal): Promise<void>;
}

/**
 * Waits for `work`, which continues after a timeout. The timer ends with the wait.
 * @returns its result, or null after `limitMs`
 */
export async function withTimeout<T>(clock: Sleeper, limitMs: number, work: Promise<T>):
Promise<T | null> {
  const timer = new AbortController();
  try {
    return await Promise.race([work, clock.sleep(limitMs, timer.signal).then(() => null)]);
  } finally {
    // Without a reason, abort() creates an exception.
    timer.abort('done');
  }
}

/** Exponential backoff: the delay after `failures` earlier failures. */
export function backoffMs(firstMs: number, failures: number, maxMs: number): number {
  return Math.min(maxMs, firstMs * 2 ** failures);
}

/** Reads no more items than it needs. */
export async function hasMoreThan(items: AsyncIterable<unknown>, count: number): Promise<boolean> {
  const iterator = items[Symbol.asyncIterator]();
  for (let nr = 0; nr <= count; nr++) if ((await iterator.next()).done === true) return false;
  await iterator.return?.();
  return true;
}
