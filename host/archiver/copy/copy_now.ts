/**
 * Copies named files at once: for commands, retries, and the rescue of a corrupt container.
 */
import { errnoError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import type { Context } from '../store/context.js';
import { LedgerCache, inspect, markFailed } from '../store/inspect.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Candidate } from './candidate.js';
import { planCopy, removeObsolete } from './copy.js';
import { CopyQueue } from './copy_queue.js';

export const UNRECORDED = 'it is offline, and its record is lost or it never had one';

/** Restores lost records from the catalogue, and marks the files for which that fails. */
export async function recoverRecords(ctx: Context, inos: readonly bigint[]): Promise<void> {
  if (inos.length === 0) return;
  for (const ino of (await ctx.mender.restoreRecords(inos)).keys()) {
    await markFailed(ctx, ino, 'stage', errnoError('ENODATA', UNRECORDED));
  }
}

/** Copies those of the files that need it now, whatever their age or earlier failures. */
export async function copyNow(ctx: Context, inos: readonly bigint[]): Promise<Set<string>> {
  const { committedSeq } = await ctx.volume.stat();
  const ledgers = new LedgerCache(ctx);
  const [candidates, unrecorded]: [Candidate[], bigint[]] = [[], []];
  const batch = new InodeBatch(ctx);
  await forEachLimit(inos, batch.parallel, async (ino) => {
    await batch.use(ino, async (file) => {
      const view = await inspect(ctx, file);
      if (view === null) return;
      const plan = await planCopy(ctx, file, view, ledgers);
      if (plan === 'obsolete') await removeObsolete(file, view);
      if (plan === 'unrecorded') unrecorded.push(ino);
      if (plan === null || typeof plan === 'string') return;
      candidates.push(plan);
    }).catch((e: unknown) => markFailed(ctx, ino, 'copy', e));
  });
  await recoverRecords(ctx, unrecorded);
  return (await new CopyQueue(ctx).copy(candidates, committedSeq)).blockedOn;
}
