/**
 * The digests of a stream, computed on the event loop or in one worker thread.
 *
 * Invariant: a digest covers every chunk, or it fails.
 */
import { hash as hashOnce } from 'node:crypto';
import { assert } from '../../observe/errors.js';
import type { Window } from './budget.js';
import { recycle, retain } from './buffers.js';
import type { Algorithms, Digests } from './digester.js';
import { Digester } from './digester.js';
import type { Task } from './task.js';
import type { WorkerThread } from './workers.js';

/** The jobs of one stream that can be in its thread. */
export const JOBS_AHEAD = 4;

export interface StreamHash<Digest = string> {
  /** The caller still owns the chunk, and may pass it on or recycle it at once. */
  update(chunk: Uint8Array): void;
  /** Backpressure: await it between updates. Only `digest` reports errors. */
  ready(): Promise<void> | undefined;
  /** Ends the stream. A string is hexadecimal. */
  digest(): Promise<Digest>;
}

export class InlineHash implements StreamHash<Digests> {
  private readonly digester: Digester;

  constructor(algorithms: Algorithms) {
    this.digester = new Digester(algorithms);
  }

  update(chunk: Uint8Array): void {
    this.digester.update(chunk);
  }

  ready(): undefined {
    return undefined;
  }

  digest(): Promise<Digests> {
    return Promise.resolve(this.digester.finish());
  }
}

/** Of all input. It creates no Hash object, which is expensive to garbage-collect. */
export const SHA256: Task<null, string> = {
  name: 'sha256',
  run: (_, { input }) =>
    hashOnce('sha256', input.length === 1 ? input[0] as Buffer : Buffer.concat(input)),
};

/** The unfinished streams of this thread. */
const states = new Map<number, Digester>();

export const HASH: Task<{ stream: number; algorithms: Algorithms; isLast: boolean },
  Digests | null> = {
  name: 'hash',
  run({ stream, algorithms, isLast }, { input }) {
    const digester = states.get(stream) ?? new Digester(algorithms);
    for (const chunk of input) digester.update(chunk);
    if (isLast) states.delete(stream);
    else states.set(stream, digester);
    return isLast ? digester.finish() : null;
  },
};

/** A transfer that fails drops its hashes without a digest. */
const dropped = new FinalizationRegistry<[WorkerThread, number]>(([thread, stream]) => {
  thread.streams--;
  thread.run(HASH, { stream, algorithms: { sha256: false }, isLast: true }, {})
    .catch(() => undefined);
});
let nextStream = 0;

export class ThreadHash implements StreamHash<Digests> {
  private readonly stream = nextStream++;
  private readonly running = new Set<Promise<Digests | null>>();
  private runningBytes = 0;
  private batch: Uint8Array[] = [];
  private batchBytes = 0;
  private failure: Error | null = null;

  /** @param jobBytes smaller chunks are sent together */
  constructor(private readonly thread: WorkerThread, private readonly algorithms: Algorithms,
    private readonly window: Window, private readonly jobBytes: number,
    private readonly urgent: boolean) {
    thread.streams++;
    dropped.register(this, [thread, this.stream], this);
  }

  update(chunk: Uint8Array): void {
    this.batch.push(retain(chunk));
    this.batchBytes += chunk.length;
    if (this.batchBytes >= this.jobBytes) void this.send(false);
  }

  async ready(): Promise<void> {
    for (const oldest of this.running) {
      if (this.running.size < JOBS_AHEAD && this.window.resize(this.runningBytes)) return;
      await oldest;
    }
  }

  async digest(): Promise<Digests> {
    dropped.unregister(this);
    this.thread.streams--;
    const [digest] = await Promise.all([this.send(true), ...this.running]);
    if (this.failure !== null) throw this.failure;
    assert(digest !== null, 'the last job returns the digests');
    return digest;
  }

  private send(isLast: boolean): Promise<Digests | null> {
    const { batch: input, batchBytes, stream, algorithms, urgent } = this;
    const args = { stream, algorithms, isLast };
    [this.batch, this.batchBytes] = [[], 0];
    const job = this.thread.run(HASH, args, { input, urgent }).then((digest) => {
      input.forEach(recycle);
      return digest;
    }).catch((e: unknown) => {
      this.failure ??= e as Error;
      return null;
    }).finally(() => {
      this.running.delete(job);
      this.window.resize(this.runningBytes -= batchBytes);
    });
    this.running.add(job);
    this.runningBytes += batchBytes;
    return job;
  }
}
