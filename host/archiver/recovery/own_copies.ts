/**
 * Copies the files that `adopt` has restored online. Such a file does not refer to the copy from
 * which it came, and that can expire as soon as its tip is closed.
 *
 * Invariants
 *   - it relies on no record of what was restored, because an earlier run can have done that
 *   - only a file's own record proves its copy
 */
import { inBatches, mapAhead } from '../../util/async.js';
import { copyNow } from '../copy/copy_now.js';
import type { Recovery } from '../restore/recovery.js';
import type { Context } from '../store/context.js';
import { describeFile, inspect } from '../store/inspect.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Inode } from '../volume/volume.js';

/** A file that was created after the archive's last part is the agent's concern. */
async function lacksCopy(ctx: Context, file: Inode, lastPartMs: number): Promise<boolean> {
  if (file.posix.type !== 'file') return false;
  const stat = await file.stat();
  if (stat.size === 0 || stat.offlineBlocks > 0) return false;
  if (stat.crtimeNs / 1_000_000n > lastPartMs) return false;

  const view = await inspect(ctx, file, stat);
  return view?.record === null && !view.isUnverified && view.placement.copies.length > 0;
}

async function firstWithoutCopy(ctx: Context, inos: readonly bigint[], lastPartMs: number):
Promise<bigint | null> {
  const batch = new InodeBatch(ctx);
  const checked = mapAhead(inos, batch.parallel, (ino) =>
    batch.use(ino, async (file) => (await lacksCopy(ctx, file, lastPartMs) ? ino : null)));

  for await (const ino of checked) if (ino !== null) return ino;
  return null;
}

/**
 * Copies the online files that have changed since `seq`.
 * @returns whether all that can have come from the archive have a copy now; it warns if not
 */
export async function copyRestoredFiles(ctx: Context, recovery: Recovery, seq: bigint):
Promise<boolean> {
  recovery.progress.print('copying the files that are online');
  const lastPartMs = recovery.store.parts.reduce((max, { timeMs }) => Math.max(max, timeMs), 0);
  const changed = ctx.volume.inodes({ seq, ino: 0n }, await ctx.state.settle(ctx.clock));

  for await (const batch of inBatches(changed, ctx.tuning.batchFiles)) {
    const inos = batch.map(({ ino }) => ino);
    const failing = await copyNow(ctx, inos);
    const uncopied = await firstWithoutCopy(ctx, inos, lastPartMs);
    if (uncopied === null) continue;

    recovery.warn(failing.size > 0
      ? `cannot copy the restored files to target ${[...failing].join(', ')}; run the same `
        + 'command again when it is available'
      : `cannot copy ${await describeFile(ctx.volume, uncopied)}; fix the cause that 'scoutfs `
        + "archive ls PATH' shows, and run the same command again");
    return false;
  }
  return true;
}
