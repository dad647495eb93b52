/**
 * Asks the catalogue what its live files need (`catalogue/needs.ts`), with what only the volume
 * knows: which containers lack a copy, and which files never get one.
 */
import { U64Set } from '../../util/u64_set.js';
import type { Needs, NeedsOptions } from '../catalogue/needs.js';
import { lackingTargets } from '../state/ledger.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { walkLedgers } from '../store/ledger_walk.js';
import { readRows } from '../volume/row_pages.js';

async function exemptAmong(ctx: Context, inos: readonly number[]): Promise<Set<number>> {
  const exempt = new Set<number>();
  for await (const read of readRows(ctx, inos.map(BigInt), VIEW_PARTS)) {
    ctx.stop.check();
    const view = read.tryJudge((row) => inspectRow(ctx, row));
    const isExempt = view?.placement.copies.length === 0 && view.stat.offlineBlocks === 0;
    if (isExempt) exempt.add(Number(read.ino));
  }
  return exempt;
}

/** @returns null while there is no complete catalogue @throws EAGAIN if a part cannot be read */
export async function catalogueNeeds(ctx: Context, containers: NeedsOptions['containers'],
  target?: string): Promise<Needs | null> {
  const incomplete = new U64Set();
  // A dead container can be beyond repair, and yet have the version that a file has replaced.
  // Unless that one reached all its targets, the version before it is still needed.
  for await (const { id, ledger } of walkLedgers(ctx)) {
    const lacking = ledger && lackingTargets(ctx.policy, { ...ledger, dead: null });
    if (lacking?.length !== 0) incomplete.add(id);
  }
  return ctx.catalogue.needs({
    containers, incomplete, spill: ctx.spill, searchFiles: ctx.tuning.searchFiles,
    exemptAmong: (inos) => exemptAmong(ctx, inos),
    seemsExempt: (line, names) => ctx.place({ ...line,
      paths: names.map(({ path }) => Buffer.from(path ?? '', 'latin1')) }).copies.length === 0,
    onPart: () => { ctx.stop.check(); },
  }, target);
}
