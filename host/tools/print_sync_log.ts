/**
 * Prints the sync logs of open transactions, after the part of the dump that upstream also has.
 * File data is not shown. Spec: sync-log.md 4.
 */
import { BLOCK_SM_SIZE, ITEM_FLAG_DELETION } from '../core/format.js';
import { keyToString } from '../core/keys.js';
import { EntryKind } from '../disk/sync_log/entries.js';
import type { Entries } from '../disk/sync_log/entries.js';
import { syncLogBlocks } from '../disk/sync_log/location.js';
import { readSyncLog } from '../disk/sync_log/read.js';
import type { SyncLog } from '../disk/sync_log/read.js';
import type { Device } from '../env/device.js';
import { viewOf } from '../util/bytes.js';
import { hex16 } from '../util/text.js';
import type { PrintOptions, PrintResult } from './print.js';
import { fsItem } from './print_items.js';

export interface PrintedSyncLog extends Pick<SyncLog, 'state' | 'records'> {
  rid: string;
  trans_seq: number;
  error: string | null;
}

function entryText(e: Entries, at: number): string {
  switch (e.kind(at)) {
    case EntryKind.forget: return `    forget ${keyToString(e.key(at))}\n`;
    case EntryKind.alloc: return `    alloc blkno ${e.blkno(at)} len ${e.count(at)}\n`;
    case EntryKind.free: return `    free blkno ${e.blkno(at)} len ${e.count(at)}\n`;
    case EntryKind.inodeCount: return `    inode_count_delta ${e.inodeCount(at)}\n`;
    case EntryKind.data:
      return `    data blkno ${e.blkno(at)} len ${e.data(at).length / BLOCK_SM_SIZE}\n`;
    case EntryKind.dataFlushed: return '    data_flushed\n';
    default: return fsItem({
      off: at, key: e.key(at), seq: BigInt(e.seq(at)), valOff: 0, valLen: e.value(at).length,
      val: viewOf(e.value(at)), flags: e.kind(at) === EntryKind.tombstone ? ITEM_FLAG_DELETION : 0,
    });
  }
}

/** Adds the logs with an error to `result.problems`. */
export async function printSyncLogs(meta: Device, result: PrintResult, opts: PrintOptions):
    Promise<PrintedSyncLog[]> {
  const printed: PrintedSyncLog[] = [];
  for (const lt of result.logTrees) {
    if (result.sb.syncLog !== true || syncLogBlocks(lt) === 0) continue;
    const { state, records, recordEnds, entries, location, error } =
      await readSyncLog(meta, result.sb, lt);
    const rid = hex16(lt.rid);
    opts.write(`sync_log rid ${rid} trans_seq ${lt.getTransSeq} first_blkno ${
      location?.blknos[0] ?? 0} state ${state} records ${records}\n`);
    let at = 0;
    for (const [i, end] of opts.skipLikelyHuge === true ? [] : recordEnds.entries()) {
      opts.write(`  record ${i + 1} bytes ${end - at}\n`);
      for (; at < end; at = entries.next(at)) opts.write(entryText(entries, at));
    }
    if (error !== null) {
      result.problems++;
      opts.write(`!! sync_log: ${error.message}\n`);
    }
    printed.push({ rid, trans_seq: lt.getTransSeq, state, records, error: error?.message ?? null });
  }
  return printed;
}
