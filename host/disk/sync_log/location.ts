/**
 * Where a transaction's sync log is: in the highest blocks of its stored `meta_avail` list.
 *
 * An allocator takes the list's first two entries, and then the lowest blocks. One that reserves
 * `syncLogBlocks` entries (`TreeSpace.reserve`) therefore never reaches the log.
 * Spec: sync-log.md 2.
 */
import {
  ALLOC_LIST_MAX_BLOCKS, BLOCK_LG_SIZE, BLOCK_MAGIC_ALLOC_LIST, LOG_TREES_FINALIZED,
  META_DEV_START_BLKNO,
} from '../../core/format.js';
import type { LogTrees } from '../../core/format.js';
import { anyU64 } from '../../core/u64.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError, assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { deviceBlocks, readChecked } from '../block.js';
import { PAGE_BYTES } from './pages.js';
import type { SyncLogId } from './pages.js';

export const LOG_BLOCKS_MAX = 512;
/** A short list gives one block in this many to the log. */
const LIST_SHARE = 8;
export const BLOCK_PAGES = BLOCK_LG_SIZE / PAGE_BYTES;
const [LIST_START, LIST_NR, LIST_BLKNOS] = [48, 52, 56];

export interface SyncLogLocation {
  readonly id: SyncLogId;
  /** ascending */
  readonly blknos: readonly number[];
  readonly pages: number;
  /** Where any commit of the transaction puts its new list block. */
  readonly nextListBlkno: number;
}

/** The size of the log of a stored log_trees value; 0 unless its transaction is open. */
export function syncLogBlocks(lt: LogTrees): number {
  if (lt.flags % 2 === LOG_TREES_FINALIZED || lt.getTransSeq <= lt.commitTransSeq) return 0;
  return Math.min(LOG_BLOCKS_MAX, Math.floor(lt.metaAvail.firstNr / LIST_SHARE));
}

export function syncLogId(fsid: bigint, lt: LogTrees): SyncLogId {
  return { fsid, rid: lt.rid, transSeq: lt.getTransSeq, listSeq: lt.metaAvail.ref.seq };
}

/**
 * @param lt the value that opened the transaction; it must have a log
 * @throws BAD_BLOCK, BLOCK_RANGE for a corrupt list; the device's errors
 */
export async function locateSyncLog(meta: Device, fsid: bigint, lt: LogTrees):
Promise<SyncLogLocation> {
  const { ref, firstNr } = lt.metaAvail;
  const blocks = syncLogBlocks(lt);
  assert(blocks > 0, 'the transaction has a sync log');
  const v = viewOf(await readChecked(meta, 'large', ref.blkno,
    { magic: BLOCK_MAGIC_ALLOC_LIST, fsid, seq: ref.seq }));
  const invalid = (): Error => new ScoutfsError('BAD_BLOCK', 'EIO',
    { message: `the alloc list in block ${ref.blkno} is invalid` });
  const start = v.getUint32(LIST_START, true);
  if (v.getUint32(LIST_NR, true) !== firstNr || start + firstNr > ALLOC_LIST_MAX_BLOCKS) {
    throw invalid();
  }
  const all = new Float64Array(firstNr);
  for (let i = 0; i < firstNr; i++) all[i] = Number(anyU64(v, LIST_BLKNOS + (start + i) * 8));
  const [nextListBlkno = 0] = all;
  const blknos = [...all.subarray(2).sort().subarray(-blocks)];
  const end = deviceBlocks(meta, 'large');
  if (all.sort().some((blkno, i) => blkno < META_DEV_START_BLKNO || blkno >= end ||
    blkno === ref.blkno || blkno === all[i + 1])) throw invalid();
  return { id: syncLogId(fsid, lt), blknos, pages: blocks * BLOCK_PAGES, nextListBlkno };
}

/** The byte offset of a page on the metadata device. */
export function pageOffset({ blknos }: SyncLogLocation, pageNr: number): number {
  const blkno = blknos[Math.floor(pageNr / BLOCK_PAGES)];
  assert(blkno !== undefined, 'a page lies within its sync log');
  return blkno * BLOCK_LG_SIZE + pageNr % BLOCK_PAGES * PAGE_BYTES;
}

/** Splits the pages in `buf` into runs that are contiguous on the device. */
export function* pageRuns(location: SyncLogLocation, firstPage: number, buf: Uint8Array):
Generator<[offset: number, run: Uint8Array], void> {
  for (let from = 0, to = 0; from < buf.length; from = to) {
    const offset = pageOffset(location, firstPage + from / PAGE_BYTES);
    while (to < buf.length &&
      pageOffset(location, firstPage + to / PAGE_BYTES) === offset + to - from) to += PAGE_BYTES;
    yield [offset, buf.subarray(from, to)];
  }
}
