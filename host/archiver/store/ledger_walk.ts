/**
 * Reads many ledgers with batch calls.
 *
 * Invariant: the walk reads ahead, so its results can be arbitrarily old. A caller reads a ledger
 * again before it changes the ledger or an object.
 */
import type { Ledger, LedgerEntry } from '../state/ledger.js';
import { LEDGER_PARTS, decodeLedger, ledgerEntries, ledgerXattrsIn } from '../state/ledger.js';
import { readRows } from '../volume/row_pages.js';
import type { Context } from './context.js';

export interface WalkedLedger extends LedgerEntry {
  /** null if it was deleted meanwhile or cannot be read */
  ledger: Ledger | null;
  /** See `Volume.pad`. */
  isPadded: boolean;
}

/** @param entries by default, all */
export async function* walkLedgers(ctx: Context,
  entries: AsyncIterable<LedgerEntry> | LedgerEntry[] = ledgerEntries(ctx.volume)):
AsyncGenerator<WalkedLedger, void, undefined> {
  for await (const read of readRows(ctx, entries, LEDGER_PARTS)) {
    ctx.stop.check();
    const { id, ino } = read.item;
    const ledger = read.tryJudge((row) => decodeLedger(id, ledgerXattrsIn(row)));
    yield { id, ino, ledger, isPadded: ledger !== null && read.row?.posix.size !== 0 };
  }
}
