/**
 * Asks the catalogue what its live files need (`catalogue/needs.ts`), with what only the volume
 * knows: which containers lack a copy, and which files never get one.
 */
import type { Needs } from '../catalogue/needs.js';
import { lackingTargets } from '../state/ledger.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { inspect } from '../store/inspect.js';
import { walkLedgers } from '../store/ledger_walk.js';

async function isExempt(ctx: Context, ino: bigint): Promise<boolean> {
  ctx.stop.check();
  try {
    await using file = await ctx.volume.open(ino);
    const view = file === null ? null : await inspect(ctx, file);
    return view?.placement.copies.length === 0 && view.stat.offlineBlocks === 0;
  } catch (e) {
    if (isFatal(e)) throw e;
    return false;
  }
}

/** @returns null while there is no complete catalogue @throws EAGAIN if a part cannot be read */
export async function catalogueNeeds(ctx: Context, containers: ReadonlySet<bigint>,
  target?: string): Promise<Needs | null> {
  const incomplete = new Set<bigint>();
  // A dead container can be beyond repair, and yet have the version that a file has replaced.
  // Unless that one reached all its targets, the version before it is still needed.
  for await (const { id, ledger } of walkLedgers(ctx)) {
    const lacking = ledger && lackingTargets(ctx.policy, { ...ledger, dead: null });
    if (lacking?.length !== 0) incomplete.add(id);
  }
  return ctx.catalogue.needs({ containers, incomplete, isExempt: (ino) => isExempt(ctx, ino) },
    target);
}
