/**
 * The data path of the archive manager: pooled buffers, a byte budget for data in flight, and
 * worker threads for hashing, the codec and HTTP bodies. The event loop passes references to chunks
 * between system calls and threads, and handles only data too small to be worth a message.
 *
 * Invariant: without `workers`, a pipeline uses no thread and no timer, so a simulation runs the
 * same tasks deterministically. GMAC keys are random there too, but no outcome depends on them.
 */
import { Budget, Window } from './pipeline/budget.js';
import { BufferPool, lengthOf } from './pipeline/buffers.js';
import type { Algorithms, Digests } from './pipeline/digester.js';
import { GMAC_KEY_BYTES } from './pipeline/digester.js';
import type { StreamHash } from './pipeline/hash.js';
import { InlineHash, SHA256, ThreadHash } from './pipeline/hash.js';
import type { Job, Task } from './pipeline/task.js';
import { runInline } from './pipeline/task.js';
import type { Workers } from './pipeline/workers.js';
import { realRandom } from './random.js';

export { lengthOf, recycle, retain, truncated } from './pipeline/buffers.js';
export type { StreamHash, Task };

export const CHUNK_BYTES = 2 << 20;
export const BUDGET_BYTES = 160 << 20;

/**
 * Starts a stream whose digest is true if it has the same bytes as an earlier one. It compares
 * GMACs, which costs far less than SHA-256. Key and tag exist only in this closure, so that they
 * cannot be stored or sent: with the key, other bytes with the same tag are easy to compute.
 */
export type GmacCheck = () => StreamHash<boolean>;

export interface UploadDigest {
  sha256: string;
  gmacCheck: GmacCheck;
}

export interface AheadOptions {
  /** The most items in flight, if the budget allows. */
  depth: number;
  /** The memory of one item; by default a chunk. */
  itemBytes?: number;
  /** The transfer stages or restores. */
  urgent?: boolean;
  /** An early end does not wait for the calls in flight, which may hang. */
  abandons?: boolean;
}

/** Cuts a range into pieces of `bytes`; the last can be shorter. */
export function* piecesOf(offset: number, length: number, bytes: number):
Generator<{ offset: number; length: number }> {
  for (let at = 0; at < length; at += bytes) {
    yield { offset: offset + at, length: Math.min(bytes, length - at) };
  }
}

export class Pipeline {
  readonly budget: Budget;
  readonly buffers: BufferPool;
  readonly workers: Workers | null;
  /** The size of a read, of a job and of a pooled buffer. */
  readonly chunkBytes: number;

  constructor({ budgetBytes = BUDGET_BYTES, buffers, workers }:
  { budgetBytes?: number; buffers?: BufferPool; workers?: Workers } = {}) {
    this.budget = new Budget(budgetBytes);
    this.buffers = buffers ?? new BufferPool(CHUNK_BYTES, budgetBytes);
    this.workers = workers ?? null;
    this.chunkBytes = this.buffers.chunkBytes;
  }

  /** How many jobs can run at once. */
  get threadsMax(): number {
    return this.workers?.limits.threadsMax ?? 1;
  }

  /** Runs a task in a worker thread, unless its buffers are small. */
  run<A, R>(task: Task<A, R>, args: A, job: Job): Promise<R> {
    const thread = this.workers?.threadFor(lengthOf(job.input ?? []) + lengthOf(job.output ?? []));
    return thread?.run(task, args, job) ?? runInline(task, args, job);
  }

  /** SHA-256. @param sizeHint the approximate length of the stream */
  hash(sizeHint: number, urgent = false): StreamHash {
    return this.startHash({ sha256: true }, sizeHint, urgent, ({ sha256 }) => sha256);
  }

  /** Like `hash`, for a stream that this process will read back. */
  uploadHash(sizeHint: number): StreamHash<UploadDigest> {
    const gmacKey = realRandom.bytes(GMAC_KEY_BYTES);
    return this.startHash({ sha256: true, gmacKey }, sizeHint, false, (written) => ({
      sha256: written.sha256,
      gmacCheck: () => this.startHash({ sha256: false, gmacKey }, sizeHint, false,
        (read) => read.gmac === written.gmac),
    }));
  }

  /** Of data in memory; hexadecimal. */
  sha256(chunks: readonly Uint8Array[]): Promise<string> {
    return this.run(SHA256, null, { input: chunks });
  }

  window(urgent = false): Window {
    return new Window(this.budget, urgent);
  }

  /**
   * Applies `fn` to as many items at once as the budget allows, and at least to one. Results and
   * errors, including an error of `items`, arrive in order.
   */
  async *ahead<T, R>(items: AsyncIterable<T> | Iterable<T>, options: AheadOptions,
    fn: (item: T) => Promise<R>): AsyncGenerator<R, void, undefined> {
    const { depth, itemBytes = this.chunkBytes, urgent, abandons = false } = options;
    const [window, running] = [this.window(urgent), [] as Promise<R>[]];
    const errors: unknown[] = [];
    async function* untilError(): AsyncGenerator<T> {
      try {
        yield* items;
      } catch (e) {
        errors.push(e);
      }
    }
    try {
      for await (const item of untilError()) {
        const result = fn(item);
        result.catch(() => undefined);
        running.push(result);
        while (running.length >= depth || !window.resize(running.length * itemBytes)) {
          yield await (running.shift() as Promise<R>);
        }
      }
      while (running.length > 0) {
        window.resize((running.length - 1) * itemBytes);
        yield await (running.shift() as Promise<R>);
      }
      if (errors.length > 0) throw errors[0];
    } finally {
      if (!abandons) await Promise.allSettled(running);
      window.resize(0);
    }
  }

  private startHash<Digest>(algorithms: Algorithms, sizeHint: number, urgent: boolean,
    resultOf: (digests: Digests) => Digest): StreamHash<Digest> {
    const thread = this.workers?.threadFor(sizeHint) ?? null;
    const hash = thread === null ? new InlineHash(algorithms)
      : new ThreadHash(thread, algorithms, this.window(urgent), this.chunkBytes / 2, urgent);
    return {
      update: (chunk) => { hash.update(chunk); },
      ready: () => hash.ready(),
      digest: () => hash.digest().then(resultOf),
    };
  }
}
