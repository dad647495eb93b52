/**
 * Reads and validates the sync log of one transaction.
 *
 * A record is written only after the previous one is durable. So only the last record can be
 * incomplete, and a page of a later record proves that an earlier one is corrupt. The result is
 * reliable only if the log's mount cannot write. Spec: sync-log.md 5.
 */
import { BLOCK_LG_SIZE } from '../../core/format.js';
import type { LogTrees, SuperBlock } from '../../core/format.js';
import { alignedMemory } from '../../env/device.js';
import type { Device } from '../../env/device.js';
import { SYNC_LOG_ADVICE, SYNC_LOG_CORRUPT } from '../../observe/corruption_log.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { hex16 } from '../../util/text.js';
import { checkBlock } from '../block.js';
import { Entries } from './entries.js';
import type { EntryBounds } from './entries.js';
import { locateSyncLog, pageOffset, pageRuns, syncLogBlocks } from './location.js';
import type { SyncLogLocation } from './location.js';
import {
  PAGE_BODY_BYTES, PAGE_BYTES, PAGE_HEADER_BYTES, pageHeader, recordPages,
} from './pages.js';

export { SYNC_LOG_ADVICE, SYNC_LOG_CORRUPT };
const CHUNK_PAGES = 256;

export interface SyncLog {
  /** `torn`: an incomplete record follows the valid ones. */
  state: 'empty' | 'complete' | 'torn' | 'corrupt' | 'unreadable';
  /** Set for `corrupt` and `unreadable`. */
  error: ScoutfsError | null;
  /** Null if there is no log, or if its list cannot be read. */
  location: SyncLogLocation | null;
  /** The valid records at the start of the log, and all their entries. */
  records: number;
  entries: Entries;
  /** The offset in `entries` at which each record ends. */
  recordEnds: readonly number[];
}

/** @param blkno the metadata block at which the corruption was detected */
export function syncLogCorruption(rid: bigint, blkno: number, cause: string): ScoutfsError {
  return new ScoutfsError(SYNC_LOG_CORRUPT, 'EIO', {
    message: `the sync log of mount ${hex16(rid)} is corrupt: ${cause}`,
    data: { corruption: SYNC_LOG_CORRUPT, blkno },
  });
}

/** Assembles records from pages, which it gets in order. */
class Assembler {
  readonly recordEnds: number[] = [];
  /** The last page that belongs to the log. */
  lastSeenPage = -1;
  private entries = new Entries(new Uint8Array(0));
  private validBytes = 0;
  /** The record being assembled. Its length is 0 until one of its pages is seen. */
  private firstPage = 0;
  private recordBytes = 0;
  private intactPages = 0;

  constructor(readonly location: SyncLogLocation, private readonly bounds: EntryBounds) {}

  get valid(): Uint8Array { return this.entries.bytes.subarray(0, this.validBytes); }
  get isTorn(): boolean { return this.recordBytes > 0; }

  /** @throws SYNC_LOG_CORRUPT */
  add(pageNr: number, page: Uint8Array): void {
    const { firstPage, location } = this;
    const h = pageHeader(location.id, page);
    if (h === null) return;
    this.lastSeenPage = pageNr;
    if (h.firstPage > firstPage) throw this.corrupt('bad checksum or missing page');
    const endPage = firstPage + recordPages(h.recordBytes);
    if (h.pageNr !== pageNr || h.firstPage !== firstPage || h.reserved !== 0 || pageNr >= endPage ||
        endPage > location.pages || (this.isTorn && h.recordBytes !== this.recordBytes)) {
      throw this.corrupt(`page ${pageNr} has an invalid header`);
    }
    this.recordBytes = h.recordBytes;
    if (checkBlock(page, {}) !== null) return;
    if (this.entries.bytes.length < endPage * PAGE_BODY_BYTES) {
      const grown = new Uint8Array(Math.min(4 * endPage, location.pages) * PAGE_BODY_BYTES);
      grown.set(this.valid);
      this.entries = new Entries(grown);
    }
    this.entries.bytes.set(page.subarray(PAGE_HEADER_BYTES),
      this.validBytes + (pageNr - firstPage) * PAGE_BODY_BYTES);
    if (++this.intactPages === endPage - firstPage) this.endRecord();
  }

  private endRecord(): void {
    const { entries, validBytes } = this;
    const end = validBytes + this.recordBytes;
    for (let at = validBytes; at < end; at = entries.next(at)) {
      const problem = entries.problem(at, end, this.bounds);
      if (problem !== null) throw this.corrupt(problem);
    }
    this.recordEnds.push(end);
    this.validBytes = end;
    this.firstPage += this.intactPages;
    this.recordBytes = this.intactPages = 0;
  }

  private corrupt(cause: string): ScoutfsError {
    const blkno = Math.floor(pageOffset(this.location, this.firstPage) / BLOCK_LG_SIZE);
    return syncLogCorruption(this.location.id.rid, blkno,
      `record ${this.recordEnds.length + 1} in metadata block ${blkno}: ${cause}`);
  }
}

async function scan(meta: Device, assembler: Assembler, isQuick: boolean): Promise<void> {
  const { location } = assembler;
  const buf = alignedMemory(CHUNK_PAGES * PAGE_BYTES);
  for (let first = 0; first < location.pages; first += CHUNK_PAGES) {
    const chunk = buf.subarray(0, (location.pages - first) * PAGE_BYTES);
    const reads = await Promise.allSettled(
      [...pageRuns(location, first, chunk)].map(async ([offset, run]) => meta.read(offset, run)));
    const hasFailed = reads.some((r) => r.status === 'rejected');
    for (let i = 0; i < chunk.length / PAGE_BYTES; i++) {
      const page = chunk.subarray(i * PAGE_BYTES, (i + 1) * PAGE_BYTES);
      // Single reads recover the records before a bad sector.
      if (hasFailed) await meta.read(pageOffset(location, first + i), page);
      assembler.add(first + i, page);
    }
    if (isQuick && assembler.lastSeenPage < first) return;
  }
}

/**
 * Reports errors in the result, together with the records before them.
 * @param lt a stored log_trees value of the volume `sb`
 * @param isQuick stops after 1 MiB without a page of the log, and so misses larger holes
 */
export async function readSyncLog(meta: Device, sb: SuperBlock, lt: LogTrees, isQuick = false):
Promise<SyncLog> {
  if (sb.syncLog !== true || syncLogBlocks(lt) === 0) return resultOf(null, null);
  try {
    return await readSyncLogAt(meta, sb, await locateSyncLog(meta, sb.hdr.fsid, lt), isQuick);
  } catch (e) {
    const error = asScoutfsError(e);
    return resultOf(null, error.code === 'BAD_BLOCK' || error.code === 'BLOCK_RANGE'
      ? syncLogCorruption(lt.rid, lt.metaAvail.ref.blkno, error.message) : error);
  }
}

/** As `readSyncLog`, for a log whose location is known. */
export async function readSyncLogAt(meta: Device, { totalDataBlocks }: SuperBlock,
  location: SyncLogLocation, isQuick = false): Promise<SyncLog> {
  const assembler = new Assembler(location, { transSeq: location.id.transSeq, totalDataBlocks });
  return resultOf(assembler, await scan(meta, assembler, isQuick).then(() => null, asScoutfsError));
}

function resultOf(assembler: Assembler | null, error: ScoutfsError | null): SyncLog {
  const recordEnds = assembler?.recordEnds ?? [];
  const records = recordEnds.length;
  return {
    state: error !== null ? (error.code === SYNC_LOG_CORRUPT ? 'corrupt' : 'unreadable')
      : assembler?.isTorn === true ? 'torn' : records > 0 ? 'complete' : 'empty',
    error, location: assembler?.location ?? null, records, recordEnds,
    entries: new Entries(assembler?.valid ?? new Uint8Array(0)),
  };
}
