/**
 * Finds the containers that depend on a target which the policy lacks. In a volume that has lost
 * its policy, only the ledgers still name the former targets.
 */
import { counted } from '../../../util/text.js';
import { isReadable, isRetained, ledgerIds, readLedger } from '../../state/ledger.js';
import type { Context } from '../../store/context.js';
import { confirmedCopies } from '../../store/objects.js';

/** @returns a warning for each such target */
export async function lostOnUnnamedTargets(ctx: Context): Promise<string[]> {
  const counts = new Map<string, number>();
  for await (const id of ledgerIds(ctx.volume)) {
    const ledger = await readLedger(ctx.volume, id);
    if (ledger === null || !isRetained(ledger)) continue;
    const unnamed = ledger.copies.filter(isReadable).map(({ target }) => target)
      .filter((name) => ctx.targets.find(name) === undefined);
    if (unnamed.length === 0) continue;

    const staying =
      await confirmedCopies(ctx, id, ledger.copies, { marksBad: false, mustLast: true });
    if (staying.some(({ gaps }) => gaps.length === 0)) continue;
    for (const name of new Set(unnamed)) counts.set(name, (counts.get(name) ?? 0) + 1);
  }

  return [...counts].map(([name, count]) =>
    `the given policy lacks target ${name}, which may have the only copy of files or versions in `
    + `${counted(count, 'container')}: if it still exists, add it under the same name with `
    + "'scoutfs archive policy FILE'");
}
