/**
 * Copies the files that `adopt` has restored online. Such a file does not refer to the copy from
 * which it came, and that can expire as soon as its tip is closed.
 *
 * Invariants
 *   - an earlier run can have restored a file, so every new file without a record is taken for one
 *   - only a file's own record proves its copy
 */
import { inBatches } from '../../util/async.js';
import { copyNow } from '../copy/copy_now.js';
import { withoutCopy } from '../keeper/restored_files.js';
import type { Recovery } from '../restore/recovery.js';
import type { Context } from '../store/context.js';
import { describeFile } from '../store/inspect.js';

/**
 * Copies the online files that have changed since `seq`.
 * @returns whether all that can have come from the archive have a copy now; it warns if not
 */
export async function copyRestoredFiles(ctx: Context, recovery: Recovery, seq: bigint):
Promise<boolean> {
  recovery.progress.print('copying the files that are online');
  const lastSeq = await ctx.state.settle(ctx.clock);
  const changed = ctx.volume.inodes({ seq, ino: 0n }, lastSeq);

  for await (const batch of inBatches(changed, ctx.tuning.batchFiles)) {
    const inos = batch.map(({ ino }) => ino);
    const failing = await copyNow(ctx, inos);
    const [uncopied] = await withoutCopy(ctx, inos, lastSeq);
    if (uncopied === undefined) continue;

    const name = await describeFile(ctx.volume, uncopied);
    recovery.warn(failing.size > 0
      ? `cannot copy ${name} to target ${[...failing].join(', ')}; run the same command again `
        + 'when it accepts data'
      : `cannot copy ${name}; fix the cause that 'scoutfs archive ls PATH' shows, and run the same `
        + 'command again');
    return false;
  }
  return true;
}
