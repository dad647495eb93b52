/**
 * Makes the open transaction durable without a commit, by appending records to its sync log.
 *
 *   begin --> open --anything unusual--> closed: fsync commits
 *               '--seal, when a commit starts--> closed
 *
 * Operations continue while a record is in flight, and all fsyncs that arrive meanwhile share the
 * next record.
 *
 * Invariants
 *   - the records are a prefix of the whole transaction: a closed log stays closed until `begin`
 *   - file data that a record omits is durable before the record is written
 *   - one record is in flight, and no page is written twice
 *   - a commit waits for that record, so their flushes of the metadata device never overlap
 *   - only entries that the reader accepts are written, and only as many as replay has space for
 *   - a record is acknowledged only under a lease (lease.ts)
 *
 * Spec: sync-log.md 6; decision 46.
 */
import type { Core } from '../../core/core.js';
import type { LogTrees } from '../../core/format.js';
import { BLOCK_SM_SIZE } from '../../core/format.js';
import type { Entries } from '../../disk/sync_log/entries.js';
import { fitsReplay } from '../../disk/sync_log/limits.js';
import type { SyncLogLocation } from '../../disk/sync_log/location.js';
import { locateSyncLog, pageRuns, syncLogBlocks } from '../../disk/sync_log/location.js';
import { PAGE_BYTES, encodeRecord, recordPages } from '../../disk/sync_log/pages.js';
import { alignedMemory } from '../../env/device.js';
import type { Counters } from '../../observe/counters.js';
import { C } from '../../observe/counters.js';
import type { ScoutfsError } from '../../observe/errors.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { OpenLogTree } from '../open_log_tree.js';
import { Capture } from './capture.js';
import { RecordGroup } from './group.js';
import { Lease } from './lease.js';
import { Stamper } from './stamper.js';
import type { StamperDeps } from './stamper.js';

/** Why an fsync commits on a volume with the log. Each has a counter. */
export const FALLBACKS = [
  'unsupported', 'buffer_full', 'log_full', 'replay_limit', 'space_low', 'no_leader', 'error',
] as const;
export type Fallback = (typeof FALLBACKS)[number];

export interface SyncLogDeps extends StamperDeps {
  core: Core;
  tree: OpenLogTree;
  client: { readonly isConnected: boolean; syncLogLease(): Promise<boolean> };
  counters: Counters;
  isForced(): boolean;
  /** The leader has taken over the transaction. No fsync or commit may succeed any more. */
  evicted(error: ScoutfsError): void;
}

export class SyncLogWriter {
  readonly capture: Capture;
  readonly stamper: Stamper;
  /** Tests lower it. */
  pagesMax = Infinity;
  private readonly lease: Lease;
  private readonly group: RecordGroup;
  /** The value that opened the transaction; null while the log is closed. */
  private lt: LogTrees | null = null;
  private fallback: Fallback | null = null;
  private location: SyncLogLocation | null = null;
  private nextPage = 0;
  private durableRecords = 0;
  private refusedFrees = 0;
  private pages: Uint8Array | null = null;
  /** Both resolve to whether their record may be acknowledged. The second is not cut yet. */
  private inFlight: Promise<boolean> | null = null;
  private queued: Promise<boolean> | null = null;

  constructor(private readonly d: SyncLogDeps) {
    this.capture = new Capture(d.core, d.tree, d.dataDevice);
    this.stamper = new Stamper(d);
    this.group = new RecordGroup(d.clock);
    this.lease = new Lease(d.clock, () => d.client.syncLogLease());
  }

  /** Whether an fsync may have returned for changes that are not committed. */
  get hasRecords(): boolean { return this.nextPage > 0; }

  /** When an fsync last waited for a record. */
  get busyMs(): number {
    return (this.queued ?? this.inFlight) === null ? this.group.endedMs
      : this.d.clock.monotonicMs();
  }

  /** Opens the log of a transaction that has no changes yet. */
  begin(lt: LogTrees): void {
    const { tree } = this.d;
    tree.space.reserve(syncLogBlocks(lt));
    this.capture.begin(this.stamper.mayLogData);
    this.lt = lt;
    this.fallback = this.location = null;
    this.nextPage = 0;
    this.durableRecords = 0;
    this.refusedFrees = tree.dataExtents.refused.length;
    if (tree.metaLow || syncLogBlocks(lt) === 0) this.close('space_low');
  }

  /** Closes the log for a commit. @returns what the commit has to wait for; it never rejects */
  seal(): Promise<unknown> | null {
    this.lt = null;
    this.group.release();
    return this.queued ?? this.inFlight;
  }

  /** Makes all changes before the call durable. @returns false if the caller has to commit */
  async sync(): Promise<boolean> {
    const isDurable = this.checkOpen() !== null &&
      await (this.capture.isEmpty ? this.inFlight ?? true : this.joinNext());
    if (isDurable) this.d.counters.inc(C.sync_log_fsyncs);
    else if (this.fallback !== null) this.d.counters.inc(C[`sync_log_fallback_${this.fallback}`]);
    return isDurable;
  }

  private close(why: Fallback): false {
    this.lt = null;
    this.fallback ??= why;
    return false;
  }

  private failed(e: unknown): false {
    if (!this.d.isForced()) {
      this.d.log.warn(`cannot write the sync log, so fsync commits: ${asScoutfsError(e).message}`);
    }
    return this.close('error');
  }

  /** Closes the log if no record may follow. @returns the transaction if it is still open */
  private checkOpen(): LogTrees | null {
    if (this.lt === null) return null;
    const { client, dataDevice, tree } = this.d;
    const { gap } = this.capture;
    if (gap !== null) this.close(gap);
    if (this.d.isForced() || dataDevice.isFailing) this.close('error');
    if (!client.isConnected) this.close('no_leader');
    // Writers may be waiting for the freed blocks, which only a commit returns.
    if (tree.dataExtents.low && tree.freesData) this.close('space_low');
    return this.lt;
  }

  private joinNext(): Promise<boolean> {
    this.group.joined();
    return this.queued ??= this.writeNext();
  }

  private async writeNext(): Promise<boolean> {
    const { metaDevice, sb: { hdr: { fsid } } } = this.d;
    await this.gather();
    try {
      if (this.lt !== null) this.location ??= await locateSyncLog(metaDevice, fsid, this.lt);
    } catch (e) {
      this.failed(e);
    }
    this.queued = null;
    this.group.began();
    const lt = this.checkOpen();
    if (lt === null || this.location === null) return false;
    this.inFlight = this.writeRecord(lt, this.location).catch((e: unknown) => this.failed(e))
      .finally(() => {
        this.inFlight = null;
        this.group.ended();
      });
    return this.inFlight;
  }

  /** Waits for the record in flight, and then for further callers. */
  private async gather(): Promise<void> {
    await this.inFlight;
    if (this.lt !== null) await this.group.others();
  }

  private async writeRecord(lt: LogTrees, location: SyncLogLocation): Promise<boolean> {
    const { capture, nextPage: firstPage, d: { counters, dataDevice, tree } } = this;
    const { entries, needsDataFlush } = capture.cut();
    const endPage = firstPage + recordPages(entries.bytes.length);
    if (endPage > Math.min(location.pages, this.pagesMax)) return this.close('log_full');
    if (!fitsReplay(lt, capture.usage)) return this.close('replay_limit');
    this.validate(lt, entries);
    this.pages ??= alignedMemory(recordPages(capture.recordMaxBytes) * PAGE_BYTES);
    const pages = encodeRecord(location.id, firstPage, entries.bytes, this.pages);
    this.nextPage = endPage;
    this.lease.renewIfDue();
    // A commit drops a double free, but replay would fail on it.
    await tree.dataExtents.insertFrees();
    if (tree.dataExtents.refused.length > this.refusedFrees) {
      throw errnoError('EIO', 'data blocks were freed twice');
    }
    if (needsDataFlush) {
      counters.inc(C.sync_log_data_flushes);
      await dataDevice.flush();
    }
    await this.writePages(location, firstPage, pages);
    this.durableRecords += 1;
    if (capture.hasOverwrittenLogged) this.stamper.overwritten(location.id, this.durableRecords);
    counters.inc(C.sync_log_records);
    counters.add(C.sync_log_bytes, pages.length);
    if (await this.lease.confirm()) return true;
    this.d.evicted(errnoError('ENOLINK', 'the leader has fenced this mount; mount it again'));
    return this.close('no_leader');
  }

  /** @throws EIO for an entry that would make the log corrupt */
  private validate(lt: LogTrees, entries: Entries): void {
    const totalDataBlocks = this.d.dataDevice.sizeBytes / BLOCK_SM_SIZE;
    const bounds = { transSeq: lt.getTransSeq, totalDataBlocks };
    for (let at = 0, end = entries.bytes.length; at < end; at = entries.next(at)) {
      const problem = entries.problem(at, end, bounds);
      if (problem !== null) throw errnoError('EIO', problem);
    }
  }

  private async writePages(location: SyncLogLocation, firstPage: number, pages: Uint8Array):
  Promise<void> {
    const { metaDevice } = this.d;
    if (this.d.isForced()) throw errnoError('ENOLINK');
    // No write may outlive a failed record: the commit frees the log's blocks for other uses.
    const writes = await Promise.allSettled([...pageRuns(location, firstPage, pages)]
      .map(async ([offset, run]) => metaDevice.write(offset, run)));
    for (const write of writes) if (write.status === 'rejected') throw write.reason;
    await metaDevice.flush();
  }
}
