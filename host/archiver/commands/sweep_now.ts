/**
 * Runs the keeper's sweep for a command, and describes each verdict.
 */
import { errnoError } from '../../observe/errors.js';
import { reasonOf } from '../reclaim/execute.js';
import { sweep } from '../reclaim/sweep.js';
import type { Verdict } from '../reclaim/verdict.js';
import type { Ledger, ObjectId } from '../state/ledger.js';
import { storedOf } from '../state/ledger.js';
import type { Context } from '../store/context.js';

export interface SweepLine {
  /** `forget`: the object is on a target that has left the policy, and stays there. */
  action: 'delete' | 'forget' | 'repack' | 'mark' | 'keep';
  container: bigint;
  /** These are null if the line is about the whole container. */
  target: string | null;
  key: string | null;
  /** Also null for an upload that never ended. */
  bytes: number | null;
  reason: string;
}

function linesOf(ctx: Context, ledger: Ledger, verdict: Verdict): SweepLine[] {
  const line = (action: SweepLine['action'], reason: string, o?: ObjectId): SweepLine => {
    const copy = ledger.copies.find(({ target, key }) => target === o?.target && key === o.key);
    return { action, container: ledger.id, target: o?.target ?? null, key: o?.key ?? null,
      bytes: copy === undefined ? null : storedOf(copy).size, reason };
  };
  switch (verdict.action) {
    case 'ask': return [];
    case 'repack': return [line('repack', 'more than half of it is unused', verdict.copy)];
    case 'delete':
      return verdict.objects.map((o) => line(ctx.targets.find(o.target) ? 'delete' : 'forget',
        reasonOf(verdict.rule, ledger, o), o));
    default: {
      const object = 'object' in verdict ? verdict.object : undefined;
      return [line(verdict.action, verdict.reason, object)];
    }
  }
}

/** @returns as `sweep` */
export async function sweepNow(ctx: Context, isDryRun: boolean, onLine: (line: SweepLine) => void):
Promise<number> {
  if (isDryRun && await ctx.catalogue.hasLostState()) {
    throw errnoError('EAGAIN', "the volume has lost the catalogue's state, so nothing would be "
      + "deleted: an agent or 'scoutfs archive run --once' starts a new base");
  }
  const failures = await sweep(ctx, { isDryRun, onVerdict: (ledger, verdict) => {
    for (const line of linesOf(ctx, ledger, verdict)) onLine(line);
  } });
  await ctx.volume.sync();
  return failures;
}
