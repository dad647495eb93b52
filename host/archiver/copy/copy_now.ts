/**
 * Copies named files at once: for commands, retries, and the rescue of a corrupt container.
 */
import { errnoError } from '../../observe/errors.js';
import type { Context } from '../store/context.js';
import { LedgerCache, VIEW_PARTS, markFailed } from '../store/inspect.js';
import { rowPages } from '../volume/row_pages.js';
import type { Candidate } from './candidate.js';
import { CopyQueue } from './copy_queue.js';
import type { OnError } from './plan_copy.js';
import { inspectAll, planAll, removeObsolete } from './plan_copy.js';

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
  const candidates: Candidate[] = [];
  const unrecorded: bigint[] = [];
  const fail: OnError = (ino, e) => markFailed(ctx, ino, 'copy', e);
  for await (const page of rowPages(ctx, inos, VIEW_PARTS)) {
    const files = await inspectAll(ctx, page, fail);
    await planAll(ctx, files, ledgers, fail);
    await removeObsolete(ctx, files.filter(({ plan }) => plan === 'obsolete'), fail);
    for (const { row, plan } of files) {
      if (plan === 'unrecorded') unrecorded.push(row.ino);
      else if (plan !== null && plan !== 'obsolete') candidates.push(plan);
    }
  }

  await recoverRecords(ctx, unrecorded);
  return (await new CopyQueue(ctx).copy(candidates, committedSeq)).blockedOn;
}
