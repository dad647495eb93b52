/**
 * Enforces `kernel_inodes_max`.
 *
 * PRUNE evicts the oldest inodes, but Linux has it only from 6.18, and it skips a directory that
 * has a negative dentry. Where it is missing or has not helped, the kernel is made to drop all
 * unused inodes of the mount (`env/fuse/shrink_cache.ts`). Inodes in use stay, whatever the limit.
 */
import { asScoutfsError } from '../observe/errors.js';
import type { Invalidator } from './invalidate.js';

export class InodeLimit {
  /** The thread that sent the latest request. */
  userPid = 0;
  private isShrinking = false;
  /** The table has grown by a batch during a shrink, which may have come too early for it. */
  private isDueAgain = false;
  private hasFailed = false;

  constructor(private readonly drain: Pick<Invalidator, 'kernel' | 'pruner'>,
    private readonly isExceeded: () => boolean,
    private readonly shrinkCache: ((userPid: number) => Promise<void>) | undefined,
    private readonly log: (message: string) => void) {}

  /** @param isRepeated the table has not been within its limit since the last call */
  exceeded(isRepeated: boolean): void {
    this.drain.pruner.oldest();
    if (isRepeated || !this.drain.kernel.prunes) void this.shrink();
  }

  private async shrink(): Promise<void> {
    this.isDueAgain = this.isShrinking;
    if (this.isShrinking) return;
    this.isShrinking = true;
    try {
      await this.shrinkCache?.(this.userPid);
      this.hasFailed = false;
    } catch (e) {
      if (!this.hasFailed) {
        this.log(`cannot enforce kernel_inodes_max: ${asScoutfsError(e).message}; if the daemon's `
          + 'memory grows, write 2 to /proc/sys/vm/drop_caches');
      }
      this.hasFailed = true;
    }
    this.isShrinking = false;
    if (this.isDueAgain && this.isExceeded()) void this.shrink();
  }
}
