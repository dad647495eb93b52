/**
 * Removes the mark of a failed stage after a successful one.
 *
 * Invariants
 *   - the mark stays while the file is partly offline and one of its segments has no good copy
 *   - staging never depends on the removal. A writer that waits for other blocks of the file
 *     blocks the change of its xattrs, and the hourly retry handles a mark that is left.
 */
import { forEachLimit, withTimeout } from '../../util/async.js';
import { FAILED } from '../state/record.js';
import type { Context } from '../store/context.js';
import { LedgerCache, inspect, protectionOf } from '../store/inspect.js';

export class FailureMarks {
  private readonly removing = new Set<bigint>();

  constructor(private readonly ctx: Context) {}

  /** @param inos marked files whose stage has just succeeded */
  async clear(inos: readonly bigint[]): Promise<void> {
    const { clock, tuning } = this.ctx;
    await forEachLimit(inos, tuning.fileParallel, async (ino) => {
      await withTimeout(clock, tuning.pollMs, this.clearOne(ino).catch(() => undefined));
    });
  }

  private async clearOne(ino: bigint): Promise<void> {
    const { ctx, removing } = this;
    await using file = await ctx.volume.open(ino);
    const view = file && await inspect(ctx, file);
    if (file === null || view?.failure?.step !== 'stage') return;
    // Such a mark also records a conflict.
    if (view.failure.invalid !== undefined) return;

    const isReadable = view.stat.offlineBlocks === 0 ||
      (await protectionOf(ctx, view, new LedgerCache(ctx))).unusable === null;
    if (!isReadable) return;

    // Many blocked removals would take the threads that staging needs.
    if (view.stat.offlineBlocks > 0 && removing.size > 0) return;

    removing.add(ino);
    await file.removeXattr(FAILED).finally(() => removing.delete(ino));
  }
}
