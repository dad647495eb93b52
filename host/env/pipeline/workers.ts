/**
 * The worker threads of the pipeline, as the event loop sees them. They start on demand.
 *
 * Invariants
 *   - a job's buffers stay referenced until its thread has replied or exited
 *   - an idle thread does not keep the process alive
 *   - if a thread cannot start, its jobs run on the event loop. If it dies later, they fail, and
 *     another thread replaces it.
 */
import { Worker } from 'node:worker_threads';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { Ffi } from '../ffi.js';
import { loadFfi } from '../ffi.js';
import { RELEASE } from '../release.js';
import type { Failure, Job, Loan, Reply, Request, Task } from './task.js';
import { runInline } from './task.js';

export interface WorkerLimits {
  threadsMax: number;
  /** Less data costs the event loop less than the messages to and from a thread. */
  jobBytesMin: number;
  /** A process that handles less data in all is faster without starting a thread. */
  startBytes: number;
}

/** Frequent minor collections free the buffers of ciphers and sockets early. */
const YOUNG_GENERATION_MB = 3;

interface Pending {
  task: Task<unknown, unknown>;
  args: unknown;
  job: Job;
  resolve(result: unknown): void;
  reject(error: Error): void;
}

function errorOf({ message, code, errno }: Failure): Error {
  return errno === undefined ? Object.assign(new Error(message), { code })
    : new ScoutfsError(code ?? errno, errno, { message });
}

/** Jobs of the same urgency start in the order of the calls. */
export class WorkerThread {
  /** The streams that keep their state in this thread. */
  streams = 0;
  private isReady = false;
  private exit: ScoutfsError | null = null;
  private nextId = 0;
  private readonly pending = new Map<number, Pending>();

  constructor(private readonly worker: Worker, private readonly ffi: Ffi,
    onExit: (reason: string, hasStarted: boolean) => void) {
    let reason = 'it has exited';
    worker.on('message', (reply: Reply) => { this.receive(reply); })
      .on('error', (e) => { reason = asScoutfsError(e).message; })
      .on('exit', () => {
        this.exit = new ScoutfsError('WORKER_FAILED', 'EIO',
          { message: `a worker thread has failed: ${reason}` });
        onExit(reason, this.isReady);
        for (const each of this.pending.values()) {
          each.resolve(this.run(each.task, each.args, each.job));
        }
        this.pending.clear();
      }).unref();
  }

  get load(): number {
    return this.streams + this.pending.size;
  }

  async run<A, R>(task: Task<A, R>, args: A, job: Job): Promise<R> {
    if (this.exit !== null) {
      if (this.isReady) throw this.exit;
      return runInline(task, args, job);
    }
    const { urgent = false, signal } = job;
    const [id, input, output] = [this.nextId++, [...job.input ?? []], [...job.output ?? []]];
    const lend = (bytes: Uint8Array): Loan =>
      [bytes.length === 0 ? 0n : this.ffi.address(bytes), bytes.length];
    this.post({ id, name: task.name, args, input: input.map(lend), output: output.map(lend), urgent,
      hasSignal: signal !== undefined });
    const abort = (): void => { this.post({ abort: id }); };
    if (signal?.aborted === true) abort();
    signal?.addEventListener('abort', abort);
    if (this.pending.size === 0) this.worker.ref();
    try {
      return await new Promise<R>((resolve, reject) => {
        this.pending.set(id, { task, args, job: { ...job, input, output }, resolve, reject });
      });
    } finally {
      signal?.removeEventListener('abort', abort);
    }
  }

  private post(request: Request): void {
    this.worker.postMessage(request);
  }

  private receive(reply: Reply): void {
    if (reply === 'ready') {
      this.isReady = true;
      return;
    }
    const pending = this.pending.get(reply.id);
    if ('progress' in reply) {
      pending?.job.onProgress?.(reply.progress);
      return;
    }
    this.pending.delete(reply.id);
    if (this.pending.size === 0) this.worker.unref();
    if ('failure' in reply) pending?.reject(errorOf(reply.failure));
    else pending?.resolve(reply.result);
  }
}

export class Workers {
  warn: ((message: string) => void) | null = null;
  private readonly threads = new Set<WorkerThread>();
  private seenBytes = 0;
  private canStart = true;

  /** @param program calls `serveTasks` */
  constructor(private readonly program: URL, readonly limits: WorkerLimits) {}

  /** Other threads with the same program, for tasks that block. */
  separate(limits: WorkerLimits): Workers {
    return Object.assign(new Workers(this.program, limits), { warn: this.warn });
  }

  /** The least busy thread. @returns null if the event loop should handle so many bytes itself */
  threadFor(bytes: number): WorkerThread | null {
    const { threadsMax, jobBytesMin, startBytes } = this.limits;
    if (bytes < jobBytesMin || (this.seenBytes += bytes) < startBytes) return null;
    let best: WorkerThread | null = null;
    for (const thread of this.threads) if (best === null || thread.load < best.load) best = thread;
    const isEnough = best?.load === 0 || this.threads.size >= threadsMax || !this.canStart;
    return isEnough ? best : this.start() ?? best;
  }

  private start(): WorkerThread | null {
    try {
      const ffi = loadFfi();
      if (ffi === null) return null;
      const worker = new Worker(this.program, { workerData: RELEASE,
        resourceLimits: { maxYoungGenerationSizeMb: YOUNG_GENERATION_MB } });
      const thread = new WorkerThread(worker, ffi, (reason, hasStarted) => {
        this.threads.delete(thread);
        if (!hasStarted) this.stopStarting(reason);
      });
      this.threads.add(thread);
      return thread;
    } catch (e) {
      this.stopStarting(asScoutfsError(e).message);
      return null;
    }
  }

  private stopStarting(reason: string): void {
    if (!this.canStart) return;
    this.canStart = false;
    this.warn?.(`cannot start a worker thread: ${reason}; transfers are slower until a restart`);
  }
}
