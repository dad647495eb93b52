/**
 * Repairs the containers that a command waits for: one at a time, or a whole run at a time if they
 * go from a disk or bucket to a program that queues.
 */
import { forEachLimit } from '../../util/async.js';
import { isReadable, lackingTargets, readLedger } from '../state/ledger.js';
import type { Context } from '../store/context.js';
import type { Healer } from './heal.js';
import { sourcesOf } from './heal.js';

export async function healNow(ctx: Context, healer: Healer, ids: readonly bigint[]): Promise<void> {
  const hasTape = ctx.targets.all.some(({ spec }) => spec.sequential);
  const queued: bigint[] = [];
  let width = 1;
  for (const id of ids) {
    const window = hasTape ? await windowFor(ctx, id) : 0;
    if (window === 0) await healer.heal(id);
    else queued.push(id);
    width = Math.max(width, window);
  }
  await forEachLimit(queued, width, async (id) => { await healer.heal(id); });
}

async function windowFor(ctx: Context, id: bigint): Promise<number> {
  const ledger = await readLedger(ctx.volume, id);
  const source = ledger && sourcesOf(ctx, ledger).find(isReadable);
  if (!ledger || !source || ctx.targets.get(source.target).spec.sequential) return 0;
  const targets = lackingTargets(ctx.policy, ledger).map((name) => ctx.targets.get(name));
  await Promise.all(targets.map((target) => target.features()));
  return Math.max(0, ...targets.map(({ runs }) => runs.window));
}
