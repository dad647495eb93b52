/**
 * The thread that merges log trees and compacts srch files, from the mount's side.
 *
 * The thread is started by the first request and then kept, so its core's memory is touched only if
 * there is work. Requests are processed in order. The thread writes under the mount's write lease,
 * for whose remaining time it asks.
 */
import type { Env } from '../env/env.js';
import type { Thread } from '../env/thread.js';
import { programUrl } from '../env/paths.js';
import { LogMergeComplete, LogMergeRequest, SrchCompact } from '../core/format.js';
import { decode, encode } from '../net/messages.js';
import type { WriteLease } from '../server/quorum/write_lease.js';
import type { JobFailure } from './job_backoff.js';
import type { Volume } from './volume.js';
import type { Counters } from '../observe/counters.js';
import { errnoError } from '../observe/errors.js';
import type { TriggerName, Triggers } from '../observe/triggers.js';

/** The thread's startup data. */
export interface MergeThreadData {
  metaPath: string;
  fsid: bigint;
  /** of the thread's core */
  memoryBytes: number;
}

/** A job that the server assigned. */
export interface WorkRequest {
  what: 'merge' | 'compact';
  bytes: Uint8Array;
  armed: readonly TriggerName[];
}

/** The thread's reply to a request. */
export interface WorkReply {
  completion: Uint8Array;
  /** if set, the completion has the ERROR flag */
  error: JobFailure | null;
  /** counter increments since the previous reply */
  counters: Float64Array;
  fired: readonly TriggerName[];
}

export type ToMergeThread = WorkRequest | { what: 'lease'; remainingMs: number | null };
/** The reply to `lease` has a null time if the lease cannot be renewed. */
export type FromMergeThread = WorkReply | 'lease';

interface Waiter {
  resolve(reply: WorkReply): void;
  reject(e: Error): void;
}

export class MergeThread {
  private thread: Thread<ToMergeThread, FromMergeThread> | null = null;
  /** Waiters for replies, in request order. */
  private readonly waiting: Waiter[] = [];

  /** @param failed called with the error of a failed job */
  constructor(private readonly env: Env, private readonly vol: Volume,
    private readonly lease: WriteLease,
    private readonly counters: Counters, private readonly triggers: Triggers,
    private readonly failed: (what: WorkRequest['what'], error: JobFailure) => void) {}

  /** Merges; failures of the work are in the completion's flags. @throws when the thread died */
  async merge(request: LogMergeRequest): Promise<LogMergeComplete> {
    return decode(LogMergeComplete,
      await this.work('merge', encode(LogMergeRequest, request)));
  }

  /** Runs a compaction job, likewise. @throws when the thread died */
  async compact(request: SrchCompact): Promise<SrchCompact> {
    return decode(SrchCompact,
      await this.work('compact', encode(SrchCompact, request)));
  }

  async stop(): Promise<void> {
    const thread = this.thread;
    this.thread = null;
    await thread?.terminate();
  }

  private async work(what: WorkRequest['what'], bytes: Uint8Array): Promise<Uint8Array> {
    this.thread ??= this.start();
    const thread = this.thread;
    const reply = await new Promise<WorkReply>((resolve, reject) => {
      this.waiting.push({ resolve, reject });
      thread.post({ what, bytes, armed: this.triggers.list() });
    });
    this.counters.addSnapshot(reply.counters);
    for (const name of reply.fired) this.triggers.fires(name);
    if (reply.error !== null) this.failed(what, reply.error);
    return reply.completion;
  }

  private start(): Thread<ToMergeThread, FromMergeThread> {
    const { metaDevice, metaSuper: sb } = this.vol;
    const data: MergeThreadData = {
      metaPath: metaDevice.path, fsid: sb.hdr.fsid, memoryBytes: this.vol.memory.mergeBytes,
    };
    const thread = this.env.startThread<ToMergeThread, FromMergeThread>(
      programUrl('super/merge_main.js'), data);
    thread.onMessage((message) => {
      if (message === 'lease') void this.shareLease(thread);
      else this.waiting.shift()?.resolve(message);
    });
    thread.onEnd((error) => {
      if (this.thread === thread) this.thread = null;
      const e = error ?? errnoError('ECONNABORTED', 'the merge thread ended');
      for (const w of this.waiting.splice(0)) w.reject(e);
    });
    return thread;
  }

  private async shareLease(thread: Thread<ToMergeThread, FromMergeThread>): Promise<void> {
    const { lease } = this;
    const remainingMs = await Promise.resolve(lease.renewal())
      .then(() => lease.remainingMs, () => null);
    if (this.thread === thread) thread.post({ what: 'lease', remainingMs });
  }
}
