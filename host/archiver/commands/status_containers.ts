/**
 * Finds the containers that lack a copy or a ledger, for `status`.
 *
 * While a new target is filled, every container has a repair mark. The ledgers are therefore read
 * with batch calls, and a caller can limit how many containers it gets to examine.
 *
 * Invariants
 *   - marked containers beyond that limit are counted, so a partial result says so
 *   - the limit hides no container without a whole copy, because its files can have no data
 */
import { U64Set } from '../../util/u64_set.js';
import type { Ledger } from '../state/ledger.js';
import {
  LEDGER_PARTS, REPAIR, containerOfPath, countsForPolicy, decodeLedger, isReadable, lackingTargets,
  ledgerXattrsIn, readLedger,
} from '../state/ledger.js';
import { membersOf } from '../state/members.js';
import type { Context } from '../store/context.js';
import { knownMissingLedgers, missingLedgers } from '../store/live_totals.js';
import { containersWithoutData } from '../store/no_data.js';
import { readRows } from '../volume/row_pages.js';

export interface Degraded {
  id: bigint;
  /** The targets that should have a good copy and do not. */
  lacking: string[];
  /** The targets with a bad copy. */
  bad: string[];
  /** Some target of the policy has a good copy, or one without gaps. */
  hasCopy: boolean;
  hasWholeCopy: boolean;
}

export class DegradedContainers {
  /** Valid once `read` has ended. */
  uninspected = 0;

  constructor(private readonly ctx: Context, private readonly markedMax: number) {}

  /** @param suspects containers that may have no mark */
  async *read(suspects: Iterable<bigint>): AsyncGenerator<Degraded, void, undefined> {
    const { ctx, ctx: { volume } } = this;
    const withoutData = new U64Set();
    for (const id of suspects) withoutData.add(id);
    for await (const id of containersWithoutData(volume)) withoutData.add(id);
    for (const id of withoutData) {
      const ledger = await readLedger(volume, id);
      if (ledger !== null) yield this.describe(ledger);
    }
    let count = 0;
    const marked = readRows(ctx, volume.search(REPAIR), { ...LEDGER_PARTS, paths: true });
    for await (const { row } of marked) {
      const id = containerOfPath(row?.paths[0]?.toString() ?? '');
      if (row === null || id === null || withoutData.has(id)) continue;

      const degraded = this.describe(decodeLedger(id, ledgerXattrsIn(row)));
      if (++count > this.markedMax && degraded.hasWholeCopy) this.uninspected++;
      else yield degraded;
    }
  }

  private describe(ledger: Ledger): Degraded {
    const [{ policy, targets }, { id, copies }] = [this.ctx, ledger];
    const good =
      copies.filter((copy) => countsForPolicy(copy) && targets.find(copy.target) !== undefined);
    return { id, lacking: lackingTargets(policy, ledger),
      bad: copies.flatMap((copy) => (isReadable(copy) ? [] : copy.target)),
      hasCopy: good.length > 0, hasWholeCopy: good.some(({ gaps }) => gaps.length === 0) };
  }
}

/** Totals are up to 10 s old, so each missing ledger is confirmed by its files. */
export async function countLostLedgers(ctx: Context, isLarge: boolean): Promise<number> {
  let count = 0;
  for (const id of await (isLarge ? knownMissingLedgers(ctx) : missingLedgers(ctx))) {
    if ((await membersOf(ctx.volume, id)).files.length > 0) count++;
  }
  return count;
}
