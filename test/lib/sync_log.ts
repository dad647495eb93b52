/** Writes hand-built sync log records for a mount's open transaction. */
import type { LogTrees, SuperBlock } from '../../host/core/format.js';
import { Entries } from '../../host/disk/sync_log/entries.js';
import { locateSyncLog, pageOffset, pageRuns } from '../../host/disk/sync_log/location.js';
import type { SyncLogLocation } from '../../host/disk/sync_log/location.js';
import { PAGE_BYTES, encodeRecord, recordPages } from '../../host/disk/sync_log/pages.js';
import { readSyncLog } from '../../host/disk/sync_log/read.js';
import type { SyncLog } from '../../host/disk/sync_log/read.js';
import type { Device } from '../../host/env/device.js';
import { openTransactions } from '../../host/super/sync_log_probe.js';
import { seededRandom } from './treespace.js';

/** Writes one entry. @returns the offset of the next */
export type Put = (e: Entries, at: number) => number;

const scratch = new Entries(new Uint8Array(32 << 20));

export class TestLog {
  nextPage = 0;

  constructor(readonly meta: Device, readonly sb: SuperBlock, readonly lt: LogTrees,
    readonly location: SyncLogLocation) {}

  static async open(meta: Device, rid: bigint): Promise<TestLog> {
    const { sb, open } = await openTransactions(seededRandom(1), meta);
    const lt = open.find((o) => o.rid === rid);
    if (lt === undefined) throw new Error('the mount has no open transaction');
    return new TestLog(meta, sb, lt, await locateSyncLog(meta, sb.hdr.fsid, lt));
  }

  /** Appends a durable record. @returns its entries */
  append(puts: readonly Put[], id = this.location.id): Uint8Array {
    const entries = scratch.bytes.slice(0, puts.reduce((at, put) => put(scratch, at), 0));
    const pages = recordPages(entries.length);
    const out = encodeRecord(id, this.nextPage, entries, new Uint8Array(pages * PAGE_BYTES));
    for (const [at, run] of pageRuns(this.location, this.nextPage, out)) {
      this.meta.writeSync(at, run);
    }
    this.meta.flushSync();
    this.nextPage += pages;
    return entries;
  }

  /** Inverts bytes of a page. A second call restores them. */
  invert(pageNr: number, from: number, lenBytes = 1): void {
    const [offset, page] = [pageOffset(this.location, pageNr), new Uint8Array(PAGE_BYTES)];
    this.meta.readSync(offset, page);
    page.set(page.subarray(from, from + lenBytes).map((b) => ~b), from);
    this.meta.writeSync(offset, page);
    this.meta.flushSync();
  }

  read(isQuick = false): Promise<SyncLog> {
    return readSyncLog(this.meta, this.sb, this.lt, isQuick);
  }
}
