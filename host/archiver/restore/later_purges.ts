/**
 * Finds the purge marks in the catalogue parts after a snapshot, for a restore without a volume,
 * and gives the times of the parts that the marks are compared with.
 *
 * Invariant: the parts are read at most once, and only when a file with data is restored.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { ledgersAfter } from '../catalogue/earlier.js';
import type { Lineage } from '../catalogue/lineage.js';
import type { ListedPart } from '../catalogue/part_store.js';
import { xattrMap } from '../catalogue/records.js';
import type { Rows } from '../spill/rows.js';
import { decodeLedger } from '../state/ledger.js';
import type { Marked } from '../state/purge_marks.js';
import { addMarks } from '../state/purge_marks.js';
import type { LedgerSource } from './holdings.js';
import type { Recovery } from './recovery.js';

type Marks = Rows<[container: bigint], [number, number][]>;

async function readMarks(recovery: Recovery, head: ListedPart): Promise<Marks> {
  const onUnreadable = ({ number }: ListedPart): void => {
    recovery.warn(`catalogue part ${number} cannot be read, so files that were purged then may be `
      + 'restored; check the restored files');
  };

  const table: Marks = recovery.newRows();
  for await (const ledgers of ledgersAfter(recovery.store, head, recovery.warn, onUnreadable)) {
    for (const [id, line] of ledgers) {
      try {
        const { purged } = decodeLedger(id, xattrMap(line));
        if (purged) await table.add([id], [...purged]);
      } catch (e) {
        if (asScoutfsError(e).code !== 'ARCHIVE_MALFORMED') throw e;
        recovery.warn(asScoutfsError(e).message);
      }
    }
  }
  return table;
}

/**
 * The times to compare with purge marks, by position. A purge catalogues the deletion first, so a
 * file in the newest part exists after every purge, whatever the clocks say.
 */
export function partTimesOf({ parts, store }: Lineage): Map<number, number> {
  const timesMs = new Map(parts.map(({ position, timeMs }) => [position, timeMs]));
  const newest = store.unreachable.length === 0 ? parts.at(-1) : undefined;
  if (newest !== undefined) timesMs.set(newest.position, Number.MAX_SAFE_INTEGER);
  return timesMs;
}

/** Its ledgers have only marks, so it goes before the other sources. */
export function purgesAfter(recovery: Recovery, head: ListedPart): LedgerSource {
  let table: Promise<Marks> | undefined;
  return async (id) => {
    table ??= readMarks(recovery, head);

    const marked: Marked = {};
    for await (const marks of (await table).under(id)) addMarks(marked, marks);
    return { wants: [], copies: [], ...marked };
  };
}
