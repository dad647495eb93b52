/**
 * Bounds the wait of an unmount for work that can be left undone: the orphan scan, access times and
 * deletions. That work needs locks and open maps, which a dead mount withholds for as long as it
 * cannot be fenced or its sync log cannot be replayed.
 *
 * Invariant: once abandoned, the work changes nothing, so the last commit covers all changes.
 */
import type { Clock } from '../env/clock.js';
import type { AccessTimes } from '../fs/access_times.js';
import type { Deletes } from '../fs/delete.js';
import type { Log } from '../observe/log.js';
import { withTimeout } from '../util/async.js';

/** Longer than a failover with recovery. Two periods are within the timeout of `scoutfs umount`. */
const STALL_MS = 50_000;

export class UnmountCleanup {
  private isAbandoned = false;

  constructor(private readonly fs: { deletes: Deletes; atimes: AccessTimes | null },
    private readonly clock: Clock, private readonly log: Log) {}

  /** Resolves when `work` has ended, or when all work is abandoned for lack of progress. */
  async waitFor(work: Promise<void> | undefined): Promise<void> {
    const { deletes, atimes } = this.fs;
    const progress = (): string => `${deletes.steps} ${atimes?.count ?? 0}`;
    if (work === undefined || this.isAbandoned) return;
    const ended = work.then(() => true);
    for (let before = ''; before !== progress();) {
      before = progress();
      if (await withTimeout(this.clock, STALL_MS, ended) === true) return;
    }
    this.isAbandoned = true;
    deletes.abandon();
    atimes?.abandon();
    this.log.warn(`unmount: no reply from another mount for ${STALL_MS / 1000} s; leaving `
      + 'deletions to the next orphan scan, and dropping atime updates');
  }
}
