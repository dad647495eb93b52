/**
 * The threads that turn catalogue parts into sorted runs of heads and bodies (`encode.ts`).
 *
 * Invariants
 *   - each thread has at most one part, which bounds the memory
 *   - the first failure of a thread or of `use` rejects the next call
 */
import { availableParallelism } from 'node:os';
import { programUrl } from '../../../env/paths.js';
import type { StartThread, Thread } from '../../../env/thread.js';

/** More threads would wait for the main one, and each needs about 140 MiB. */
const THREADS_MAX = 4;

export interface PartJob {
  bytes: Uint8Array;
  archive: string;
  id: string;
  /** 0 for the newest part. */
  partAge: number;
}

export interface Encoded {
  heads: Uint8Array;
  bodies: Uint8Array;
  /** So far in this part, including deleted inodes. */
  highestIno: number;
  /** Null if more of this part follows. `invalid`: a block or an inode number is unreadable. */
  end: 'valid' | 'invalid' | null;
}

export class Encoders implements AsyncDisposable {
  private readonly threads: Thread<PartJob, Encoded>[] = [];
  private readonly idle: Thread<PartJob, Encoded>[] = [];
  private failure: { error: unknown } | null = null;
  private onChange = (): void => undefined;

  constructor(private readonly o: { fmtVers: number; startThread: StartThread },
    private readonly use: (runs: Encoded) => void) {}

  /** Waits until a thread has taken the part. Calls must not overlap. */
  async start(job: PartJob): Promise<void> {
    const mayAdd = this.threads.length < Math.min(THREADS_MAX, availableParallelism());
    if (this.idle.length === 0 && mayAdd) this.addThread();
    await this.until(() => this.idle.length > 0);
    this.idle.pop()?.post(job);
  }

  finish(): Promise<void> {
    return this.until(() => this.idle.length === this.threads.length);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.fail(new Error('the encoders are closed'));
    await Promise.all(this.threads.map((thread) => thread.terminate()));
  }

  private addThread(): void {
    const thread = this.o.startThread<PartJob, Encoded>(
      programUrl('archiver/recovery/offline/encode_main.js'), { fmtVers: this.o.fmtVers });
    thread.onEnd((error) => { this.fail(error ?? new Error('an encoder thread has ended')); });
    thread.onMessage((runs) => {
      try {
        if (this.failure === null) this.use(runs);
      } catch (e) {
        this.fail(e);
      }
      if (runs.end !== null) this.idle.push(thread);
      this.onChange();
    });

    this.threads.push(thread);
    this.idle.push(thread);
  }

  private fail(error: unknown): void {
    this.failure ??= { error };
    this.onChange();
  }

  private async until(isMet: () => boolean): Promise<void> {
    while (this.failure === null && !isMet()) {
      await new Promise<void>((resolve) => { this.onChange = resolve; });
    }
    if (this.failure !== null) throw this.failure.error;
  }
}
