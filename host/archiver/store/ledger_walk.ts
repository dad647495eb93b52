/**
 * Reads many ledgers with batch calls.
 *
 * Invariant: the walk reads ahead, so its results can be arbitrarily old. A caller reads a ledger
 * again before it changes the ledger or an object.
 */
import { mapAhead } from '../../util/async.js';
import type { Ledger } from '../state/ledger.js';
import { ledgerEntries, readLedgerOf } from '../state/ledger.js';
import { isFatal } from '../stop.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Context } from './context.js';

export interface WalkedLedger {
  id: bigint;
  /** null if it was deleted meanwhile or cannot be read */
  ledger: Ledger | null;
  /** See `Volume.pad`. */
  isPadded: boolean;
}

/** @param isWanted see `ledgerEntries` */
export function walkLedgers(ctx: Context, isWanted?: (dirNr: number) => boolean):
AsyncIterable<WalkedLedger> {
  const batch = new InodeBatch(ctx);
  return mapAhead(ledgerEntries(ctx.volume, isWanted), batch.parallel, async ({ id, ino }) => {
    ctx.stop.check();
    const found = await batch.use(ino, async (file) =>
      ({ id, ledger: await readLedgerOf(file, id), isPadded: file.posix.size > 0 }))
      .catch((e: unknown) => {
        if (isFatal(e)) throw e;
        return null;
      });
    return found ?? { id, ledger: null, isPadded: false };
  });
}
