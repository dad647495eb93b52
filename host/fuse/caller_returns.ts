/**
 * Tells when the kernel has applied a reply, which it does when the caller next runs.
 *
 * No message says when that is. But the caller has little work left and no interruptible sleep, so
 * its state in procfs does.
 *
 * Invariant: every watch ends, so a caller that gets no CPU time cannot hold up other mounts.
 */
import type { Clock } from '../env/clock.js';
import type { ThreadState } from '../env/os/thread_state.js';

export const RETURN_POLL_MS = 1;
/** A caller that has used this much CPU time since the reply is past the kernel's part. */
const RETURN_CPU_MS = 10;
/** The time that a caller in an invisible PID namespace gets. */
const INVISIBLE_RETURN_MS = 20;
const RETURN_MAX_MS = 2000;

/** A thread, and the request whose reply it has got. */
export interface Caller {
  readonly pid: number;
  readonly unique: number;
}

export class CallerReturns {
  constructor(private readonly clock: Clock, private readonly parked: () => Iterable<Caller>,
    private readonly threadStateOf: (tid: number) => ThreadState) {}

  /**
   * Call right after the reply.
   * @param waitsForPages the caller may wait for a locked page before it has applied the reply
   * @returns a test for whether it has
   */
  watch({ pid: tid, unique }: Caller, waitsForPages = true): () => boolean {
    const { clock } = this;
    const untilMs = clock.monotonicMs() + (tid === 0 ? INVISIBLE_RETURN_MS : RETURN_MAX_MS);
    if (tid === 0) return () => clock.monotonicMs() >= untilMs;

    const atReply = this.threadStateOf(tid);
    return () => {
      if (!atReply.isBusy || clock.monotonicMs() >= untilMs) return true;

      // Its next READ may wait for this very lock, and a wait for a page is uninterruptible.
      if ([...this.parked()].some((r) => r.pid === tid && r.unique > unique)) return true;

      const { isBusy, isBlocked, cpuMs } = this.threadStateOf(tid);
      if (isBlocked === true && !waitsForPages) return true;
      return !isBusy || cpuMs - atReply.cpuMs >= RETURN_CPU_MS;
    };
  }

  async until(isDone: () => boolean): Promise<void> {
    while (!isDone()) await this.clock.sleep(RETURN_POLL_MS);
  }

  isBlocked(tid: number): boolean {
    return this.threadStateOf(tid).isBlocked === true;
  }
}
