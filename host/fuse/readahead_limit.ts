/**
 * Keeps parked readahead from using up the kernel's limit on background requests.
 *
 * Writeback counts against the same limit. If READs that wait for a lock or for offline data filled
 * it, a drain would wait for writeback that the kernel cannot send. Readahead beyond half of the
 * limit therefore fails, and the kernel reads such a page synchronously when a process needs it.
 * So does readahead of offline data whose thread has exited, which would keep a recall running, or
 * has a signal, which only a synchronous READ can return for.
 *
 * Invariant: a synchronous READ never fails here. The request does not say which kind it is, so a
 * READ counts as readahead only if
 *   - it has more than one page, or
 *   - its thread has sent two more since (one can be an older READ that the kernel had queued), or
 *   - its thread is seen not to wait for a reply.
 */
import type { Clock } from '../env/clock.js';
import { errnoError } from '../observe/errors.js';
import { BACKGROUND_MAX } from './channel.js';
import type { DrainHost } from './drain.js';
import { fillsCache } from './page_cache.js';
import { IO_IN } from './protocol.js';
import { PAGE_BYTES } from './ranges.js';
import type { Request } from './request.js';

const PARKED_READS_MAX = BACKGROUND_MAX / 2;
/** The parked READs are inspected whenever this many have parked. */
const SWEEP_PARKS = 64;
/** Only the newest are inspected, each a few times, because a thread may still be running. */
const SWEEP_READS_MAX = 4 * SWEEP_PARKS;
const ORPHAN_POLL_MS = 1000;

/** As in `SessionParts`. */
interface Threads {
  clock: Pick<Clock, 'after'>;
  mayAwaitReply?(tid: number): boolean;
  isExiting?: (tid: number) => boolean;
  endsDataWait?(tid: number, fillsCache: boolean): boolean;
}

export class ReadaheadLimit {
  private parks = 0;
  private isPolling = false;

  constructor(private readonly host: Pick<DrainHost, 'parked' | 'refuse'>,
    private readonly threads: Threads) {}

  noteParked(r: Request): void {
    if (!fillsCache(r)) return;
    if (++this.parks % SWEEP_PARKS === 0) queueMicrotask(() => { this.sweep(); });
    this.pollOrphans();
  }

  private mayAwaitReply(tid: number): boolean {
    return this.threads.mayAwaitReply?.(tid) ?? true;
  }

  /** The kernel sends no INTERRUPT for readahead. */
  private pollOrphans(): void {
    const { clock, isExiting } = this.threads;
    if (this.isPolling || isExiting === undefined) return;
    this.isPolling = true;
    clock.after(ORPHAN_POLL_MS, () => {
      this.isPolling = false;
      const reads = [...this.host.parked()].filter((r) => fillsCache(r) && r.waitsForData);
      for (const r of reads.slice(0, BACKGROUND_MAX)) {
        if (r.pid === 0 || r.duringDrain) continue;

        const isReadahead = r.u32(IO_IN.SIZE) > PAGE_BYTES || !this.mayAwaitReply(r.pid);
        const isUnwanted =
          isReadahead && (isExiting(r.pid) || this.threads.endsDataWait?.(r.pid, true) === true);
        if (isUnwanted) this.host.refuse(r, errnoError('EAGAIN'));
      }
      if (reads.length > 0) this.pollOrphans();
    });
  }

  private sweep(): void {
    const reads = [...this.host.parked()].filter((r) => fillsCache(r) && !r.duringDrain);
    const laterReads = new Map<number, number>();
    for (const r of reads.slice(PARKED_READS_MAX).slice(-SWEEP_READS_MAX).reverse()) {
      const later = laterReads.get(r.pid) ?? 0;
      laterReads.set(r.pid, later + 1);
      // All threads that the daemon cannot see have the id 0.
      const isReadahead = r.u32(IO_IN.SIZE) > PAGE_BYTES
        || (r.pid !== 0 && (later >= 2 || !this.mayAwaitReply(r.pid)));
      if (isReadahead) this.host.refuse(r, errnoError('EAGAIN'));
    }
  }
}
