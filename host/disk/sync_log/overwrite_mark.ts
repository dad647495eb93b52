/**
 * The overwrite mark: the data device's record that a log has replaced some of its own file data.
 *
 * The data stamp (data_stamp.ts) outdates a copy of a log at the next commit. Until then, this mark
 * outdates the copies that would replay the earlier data.
 *
 *   small block 18 + (transaction seq mod 32) of the data device, which the format does not use
 *  ╒═════════════════════════════════════════════╤═══════╤═══════════╤═══════╕
 *  │ block header 32, with the transaction's seq │ rid 8 │ records 4 │ zeros │
 *  ╘═════════════════════════════════════════════╧═══════╧═══════════╧═══════╛
 *
 * Invariant: only durable records are counted, so no crash makes a log look outdated.
 * Spec: sync-log.md 10.
 */
import { SUPER_BLKNO } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { viewOf } from '../../util/bytes.js';
import { checkBlock, newBlock, readBlock, sealBlock, writeBlock } from '../block.js';
import type { SyncLog } from './read.js';

const FIRST_BLKNO = SUPER_BLKNO + 2;
/** Open transactions have nearby seqs, so mounts rarely share a block. */
const BLOCKS = 32;
const MAGIC = 0x6b72616d;
const RID_OFFSET = 32;
const RECORDS_OFFSET = 40;

export interface MarkedLog {
  fsid: bigint;
  transSeq: number;
  rid: bigint;
}

function headerOf({ fsid, transSeq }: MarkedLog): Parameters<typeof sealBlock>[1] {
  return { magic: MAGIC, fsid, seq: BigInt(transSeq), blkno: FIRST_BLKNO + transSeq % BLOCKS };
}

export function writeOverwriteMark(data: Device, log: MarkedLog, records: number): Promise<void> {
  const header = headerOf(log);
  const block = newBlock('small');
  viewOf(block).setBigUint64(RID_OFFSET, log.rid, true);
  viewOf(block).setUint32(RECORDS_OFFSET, records, true);
  sealBlock(block, header);
  return writeBlock(data, 'small', header.blkno, block);
}

/** How many records the log is known to have had. A running mount's log must be read after this. */
export async function markedRecords(data: Device, log: MarkedLog): Promise<number> {
  const header = headerOf(log);
  const block = await readBlock(data, 'small', header.blkno).catch(() => null);
  if (block === null || checkBlock(block, header) !== null) return 0;

  const view = viewOf(block);
  return view.getBigUint64(RID_OFFSET, true) === log.rid ? view.getUint32(RECORDS_OFFSET, true) : 0;
}

/** Why the log's file data is outdated; null if it is not. A corrupt log has its own refusal. */
export function markMismatch(data: Device, log: SyncLog, marked: number): string | null {
  if (log.error !== null || log.records >= marked) return null;
  return `${data.path} has since been used with later records of this sync log`;
}
