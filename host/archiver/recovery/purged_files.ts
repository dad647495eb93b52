/**
 * Recognizes the files of a dump or snapshot that have been purged since.
 */
import type { InodeLine } from '../catalogue/line.js';
import { currentRecord, isWrittenAfter, recordsOf } from '../catalogue/records.js';
import type { Holdings } from '../restore/holdings.js';
import { containerTimeMs } from '../state/ledger.js';
import type { FileRecord } from '../state/record.js';

/**
 * False if the record may be another file's. After `restore --released`, its container is older
 * than the file, and a merge hides that age.
 */
function wasCopiedFrom({ crtime }: InodeLine, { segments, was }: FileRecord): boolean {
  return was === undefined &&
    segments.every(({ container }) => containerTimeMs(container) >= crtime / 1_000_000n);
}

/** A purge covers all versions of a file, so an earlier copy of that file shows it too. */
export async function isPurgedFile(holdings: Holdings, own: InodeLine): Promise<boolean> {
  const current = currentRecord(own);
  const made = recordsOf(own).filter((record) => wasCopiedFrom(own, record));
  for (const record of current === null ? made : [current, ...made]) {
    const purgedMs = await holdings.purgedMs(record);
    if (purgedMs !== null && !isWrittenAfter(own, purgedMs)) return true;
  }
  return false;
}
