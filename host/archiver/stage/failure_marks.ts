/**
 * Removes the mark of a failed stage after a successful one.
 *
 * Invariants
 *   - a partly offline file keeps its mark. The mark is in the file's catalogue line, so its
 *     removal would delay the releases of a streaming read until every target has a new part
 *   - the removal never waits for a user, and does not change the ctime under a reader
 *   - the hourly retry handles a mark that is left, as on mounts without batch calls
 */
import { forEachLimit } from '../../util/async.js';
import { FAILED } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { readFailure } from '../store/inspect.js';
import { InodeBatch } from '../volume/inode_batch.js';

async function clearMark(ctx: Context, batch: InodeBatch, ino: bigint): Promise<void> {
  await using file = await ctx.volume.open(ino);
  if (file === null) return;

  const { offlineBlocks, dataVersion } = await file.stat();
  if (offlineBlocks > 0) return;

  // A mark with `invalid` also records a conflict.
  const failure = await readFailure(file);
  if (failure?.step !== 'stage' || failure.invalid !== undefined) return;

  const { ctimeNs } = file.posix;
  await batch.record({ ino, dataVersion, ctimeNs, keepCtime: true, remove: [FAILED] });
}

/** @param inos marked files for which a stage has just ended */
export async function clearStageFailures(ctx: Context, inos: readonly bigint[]): Promise<void> {
  const batch = new InodeBatch(ctx);
  await forEachLimit(inos, ctx.tuning.fileParallel, async (ino) => {
    await clearMark(ctx, batch, ino).catch((e: unknown) => {
      if (isFatal(e)) throw e;
    });
  });
}
