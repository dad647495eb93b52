/**
 * Follows the `into` marks of a container whose files were merged (`keeper/merge.ts`).
 */
import type { Copy, Ledger } from '../state/ledger.js';
import { countsForPolicy, isUnused, lackingTargets, readLedger } from '../state/ledger.js';
import { isNeeded, membersOf } from '../state/members.js';
import type { Context } from '../store/context.js';
import type { Health } from '../store/objects.js';

/** Whether each target of a merged container still has those that took its members, intact. */
export async function hasSuccessors(ctx: Context, old: Ledger,
  check: (id: bigint, copy: Copy) => Promise<Health>): Promise<Health> {
  const names = old.copies.map((copy) => copy.target).filter((name) => ctx.targets.find(name));
  const ids = new Set(old.into);
  for (const id of ids) {
    const ledger = await readLedger(ctx.volume, id);
    for (const next of ledger?.into ?? []) ids.add(next);
    if (ledger === null || ledger.copies.length === 0) {
      if (isNeeded(await membersOf(ctx.volume, id))) return 'bad';
    } else if (!isUnused(ledger)) {
      const good = ledger.copies.filter((c) => countsForPolicy(c) && ctx.targets.find(c.target));
      const lacking = lackingTargets(ctx.policy, ledger);
      if (good.length === 0 || lacking.some((name) => names.includes(name))) return 'bad';
      const shared = good.filter(({ target }) => names.includes(target));
      // After a change of the rule, the successor can be on other targets only.
      for (const copy of shared.length > 0 ? shared : good) {
        const health = await check(id, copy);
        if (health !== 'good') return health;
      }
    }
  }
  // A successor is also unused once its files have returned here (`recovery/relocate.ts`).
  return ids.size > 0 && isNeeded(await membersOf(ctx.volume, old.id)) ? 'bad' : 'good';
}
