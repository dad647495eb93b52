/**
 * Decides which records of the sync logs a repair replays, before it plans anything else.
 *
 *   the log is                                      replayed
 *   valid                                           all records
 *   corrupt, unreadable or contradictory            the records before the first bad one
 *   possibly obsolete, or based on a lost commit    none: its data could overwrite newer data
 *   outdated, or its data cannot be written         those before the first with data to write
 *
 * Invariant: a record that may be live is discarded only on request, and as a reported loss.
 * Spec: sync-log.md 9.
 */
import { FS_ZONE } from '../../core/format.js';
import type { LogTrees, SuperBlock } from '../../core/format.js';
import { cloneIdOf } from '../../disk/clone_id.js';
import { firstRecords, netChanges, recordsBeforeData } from '../../disk/sync_log/changes.js';
import type { SyncLogChanges } from '../../disk/sync_log/changes.js';
import { dataMismatch, readDataStamp } from '../../disk/sync_log/data_stamp.js';
import { markMismatch, markedRecords } from '../../disk/sync_log/overwrite_mark.js';
import { EntryKind } from '../../disk/sync_log/entries.js';
import type { Entries } from '../../disk/sync_log/entries.js';
import { recordPages } from '../../disk/sync_log/pages.js';
import { readSyncLogAt } from '../../disk/sync_log/read.js';
import type { SyncLog } from '../../disk/sync_log/read.js';
import type { Random } from '../../env/random.js';
import { runSteps } from '../../env/turns.js';
import { ReplayedView, logErrorText, logName } from '../../server/sync_log_view.js';
import { checkAllocRoot } from '../check/alloc.js';
import { DataMap } from '../check/data_map.js';
import { Reporter } from '../check/report.js';
import type { Finding } from '../check/report.js';
import { refusal } from './supers.js';
import { readDiscarded } from './sync_log/discarded.js';
import type { FileData } from './sync_log/file_data.js';
import { findSyncLogs } from './sync_log/find.js';
import type { FoundLog } from './sync_log/find.js';
import { Replayed } from './sync_log/replayed.js';
import type { Trees } from './trees.js';
import type { Id, Version } from './version.js';

export interface SyncLogOptions {
  /** The super block, unless it is lost or outdated. */
  valid: SuperBlock | null;
  /** An outdated super block is kept, which drops everything after its commit. */
  isRolledBack: boolean;
  /** Continue from this metadata even if the data device was used with newer metadata. */
  acceptsOutdated: boolean;
  /** Give up the records whose file data could overwrite newer data. */
  discardsOutdated: boolean;
  hasOutput: boolean;
  mayDiscard: boolean;
  /** Write the logged file data even if the data device may have newer data. */
  forcesReplay: boolean;
  isDryRun: boolean;
  /** Without its super block, the data device may still be refused as the wrong one. */
  hasDataSuper: boolean;
  data: FileData;
  random: Random;
}

/** The number of records before the first one that contradicts the mount's allocators. */
function consistentRecords(trees: Trees, lt: LogTrees | undefined, log: SyncLog): number {
  const map = (): DataMap => new DataMap(trees.sb.totalDataBlocks, trees.memory);
  // A corrupt allocator is no evidence against the log.
  const [avail, stored] = [lt?.dataAvail, lt?.dataFreed].map((root) => {
    if (root === undefined) return undefined;
    const ctx = trees.context({}, { report: new Reporter(1), data: map() });
    checkAllocRoot(ctx, { root, name: '', unit: 'data', id: 0 });
    return ctx.report.findings.length === 0 ? ctx.data : undefined;
  });
  const [allocated, freed, e] = [map(), stored ?? map(), log.entries];
  for (let at = 0; at < e.bytes.length; at = e.next(at)) {
    if (e.kind(at) !== EntryKind.alloc && e.kind(at) !== EntryKind.free) continue;
    const run = [e.blkno(at), e.count(at)] as const;
    const isValid = e.kind(at) === EntryKind.free ? freed.mark(...run) === -1
      : avail?.hasAll(...run) !== false && allocated.mark(...run) === -1;
    if (!isValid) return log.recordEnds.findIndex((end) => end > at);
  }
  return log.records;
}

/** The records of a log that the repair keeps, and why it cannot keep more. */
interface Verdict {
  kept: SyncLog;
  changes: SyncLogChanges;
  problem: string | null;
  /** The problem is that the data device may be newer, which --replay-sync-log overrides. */
  isMismatch?: boolean;
}

function keep(log: SyncLog, records: number, problem: string | null): Verdict {
  const kept = firstRecords(log, records);
  return { kept, changes: runSteps(netChanges(kept.entries)), problem };
}

export class SyncLogs {
  /** What keeps the leader from replaying a log. */
  readonly damage: Finding[] = [];
  readonly notes: string[] = [];
  /** What is known of the discarded records; null if there are none. */
  discarded: Map<Id, Version> | null = null;
  replayedRecords = 0;
  /** The data device has been used with newer metadata. */
  isOutdated = false;
  private lateInos = new Set<number>();
  /** Why the data device may be newer than the logs. */
  private mismatch: string | null = null;
  /** The data stamp is missing, unreadable or of another copy, so the records may be current. */
  private isStampInconclusive = false;
  private view: ReplayedView | null = null;

  constructor(private readonly trees: Trees, private readonly o: SyncLogOptions) {}

  /** Adds the logs to the trees, in memory. @throws SYNC_LOG_LOSS (EINVAL) */
  async replay(): Promise<void> {
    const { trees, o } = this;
    // The live logs are those of later transactions, which this super block does not list.
    if (o.isRolledBack) this.discard('keeping the outdated super block discards all sync logs');
    const { logs, lateInos, unreadBlocks } = await findSyncLogs(trees, o.valid);
    this.lateInos = lateInos;
    if (unreadBlocks > 0) {
      this.discard(`${unreadBlocks} unreadable metadata blocks may be part of a sync log`);
    }
    this.mismatch = await this.findMismatch(logs);
    const replayed = new Replayed(trees.meta, o.data.device, trees.sb, trees.memory, o.random);
    for (const found of logs) await this.replayOne(found, replayed);
    if (replayed.logs.length > 0) trees.addReplayed(replayed);
    await this.checkOutdated();
  }

  /** Mounts refuse an outdated metadata device until a repair has raised its seq. */
  private async checkOutdated(): Promise<void> {
    const { valid, data, acceptsOutdated, hasOutput } = this.o;
    if (valid?.syncLog !== true) return;
    const stamp = await readDataStamp(data.device, valid.hdr.fsid).catch(() => null);
    if (stamp === null || stamp.seq <= valid.seq) return;

    // A repair with an output can be repeated until a mount has used that output.
    const isRepeated = hasOutput && stamp.repairedSeq === valid.seq;
    const message =
      `the metadata is outdated: ${data.device.path} has since been used with newer metadata`;
    if (!acceptsOutdated && !isRepeated) {
      throw refusal('WRONG_DEVICE', `${this.trees.meta.path}: ${message}; use the current `
        + 'metadata device, run scoutfs recover, or add --accept-rollback if the older state was '
        + 'restored on purpose');
    }
    if (!this.o.isDryRun) await data.refuseMounted();
    this.damage.push({ id: 'CHK_SYNC_LOG', message });
    this.isOutdated = !isRepeated;
    if (!isRepeated) this.discarded ??= new Map<Id, Version>();
    this.notes.push('Files that were changed, released or deleted after this metadata was copied '
      + 'can have newer data, or that of other files. The repair cannot list them.');
  }

  private async findMismatch(logs: readonly FoundLog[]): Promise<string | null> {
    const { trees, o } = this;
    // Without the super block, the last transaction gives the volume's seq.
    const seq = Math.max(trees.sb.seq, ...trees.logs.map(({ lt }) => lt.getTransSeq),
      ...logs.map(({ location }) => location.id.transSeq));
    const sb = o.valid ?? { ...trees.sb, seq };
    this.isStampInconclusive = await readDataStamp(o.data.device, sb.hdr.fsid)
      .then((stamp) => stamp?.cloneId !== cloneIdOf(sb), () => true);
    return dataMismatch(o.data.device, sb.hdr.fsid, () => Promise.resolve(sb));
  }

  private async replayOne({ location, lt, isUnproven }: FoundLog, into: Replayed): Promise<void> {
    const { trees, trees: { meta, sb } } = this;
    const { rid, transSeq } = location.id;
    const name = logName(rid);
    const log = await readSyncLogAt(meta, sb, location);
    if (log.state === 'empty') return;
    const { device } = this.o.data;
    this.mismatch ??= markMismatch(device, log, await markedRecords(device, location.id));
    for (const blkno of location.blknos) trees.scanner.pinned.add(blkno);
    if (log.state === 'torn') this.notes.push(`The incomplete last record of ${name} is ignored.`);
    const own = trees.logs.find((l) => l.lt.getTransSeq === transSeq)?.lt;
    const consistent = consistentRecords(trees, trees.scannedAtSeq === null ? own : undefined, log);
    const { kept, changes, problem, isMismatch } = await this.judge(rid, log, consistent);
    if (problem !== null) {
      const items = this.discard(problem, isMismatch);
      const ends = kept.recordEnds;
      const pages = ends.reduce((n, end, i) => n + recordPages(end - (ends[i - 1] ?? 0)), 0);
      if (isUnproven !== true) readDiscarded(trees, location, pages, items);
      this.notes.push(`The repair discards ${name} from record ${kept.records + 1} on. Files `
        + 'that those records changed can have a mix of older and newer data blocks.');
    } else if (lt !== undefined) {
      this.view ??= await ReplayedView.of(meta, sb, this.o.random);
      const message = this.view.logs.find((viewed) => viewed.rid === rid)?.problem ?? null;
      if (message !== null) this.damage.push({ id: 'CHK_SYNC_LOG', message });
    } else if (trees.scannedAtSeq === null) {
      this.damage.push({ id: 'CHK_SYNC_LOG', message: `the block list of ${name} is corrupt` });
    }
    if (kept.records > 0) await into.add(name, kept.entries, changes, own?.inodeCountDelta ?? 0n);
    this.replayedRecords += kept.records;
  }

  private async judge(rid: bigint, log: SyncLog, consistent: number): Promise<Verdict> {
    const name = logName(rid);
    const valid = keep(log, consistent, consistent < log.records
      ? `${name} is corrupt: record ${consistent + 1} contradicts the free data extents`
      : log.error && logErrorText(rid, log.error));
    if (consistent === 0) return valid;

    const doubt = this.doubt(valid.kept.entries, valid.changes);
    if (doubt !== null) return keep(log, 0, `${name} is not safe to replay: ${doubt}`);
    return valid.changes.data.size === 0 ? valid : this.judgeFileData(name, valid);
  }

  /** If the file data must not or cannot be written, keeps the records that need no write. */
  private async judgeFileData(name: string, valid: Verdict): Promise<Verdict> {
    // After a failed write, reads could return data that is only in a cache.
    const differing = await this.o.data.differing(valid.changes.data);
    const obstacle = await this.obstacleTo(name, valid.changes);
    if (obstacle === null) return valid;

    // Nothing is lost, but a mount would stop at this log.
    if (differing.size === 0) this.damage.push({ id: 'CHK_SYNC_LOG', message: obstacle });
    const verdict = differing.size === 0 ? valid
      : keep(valid.kept, recordsBeforeData(valid.kept, differing), obstacle);
    verdict.changes.data.clear();

    const isMismatch = differing.size > 0 && this.mismatch !== null && !this.o.forcesReplay;
    return { ...verdict, isMismatch };
  }

  /** What keeps the repair from writing a log's file data; null if nothing does. */
  private async obstacleTo(name: string, { data }: SyncLogChanges): Promise<string | null> {
    const { o, mismatch } = this;
    if (mismatch !== null) {
      if (!o.forcesReplay) return `${name} is not safe to replay: ${mismatch}`;
      this.damage.push({ id: 'CHK_SYNC_LOG', message: `${name} is replayed although ${mismatch}` });
    }
    if (!o.mayDiscard || !o.hasDataSuper) return null;

    if (o.isDryRun) {
      this.notes.push(`A dry run cannot tell whether the file data in ${name} can be written. If `
        + 'it cannot, the repair discards the records that need it.');
      return null;
    }

    // Only a write shows whether thin storage has room for these blocks.
    const error = await o.data.tryWrite(data);
    return error && `the file data in ${name} cannot be written: ${error}`;
  }

  /** Why valid records are not safe to replay; null if they are. */
  private doubt(e: Entries, changes: SyncLogChanges): string | null {
    const { o, lateInos } = this;
    if (o.isRolledBack) return 'the super block is outdated';
    const isLate = (at: number): boolean =>
      e.key(at).zone === FS_ZONE && lateInos.has(Number(e.key(at).first));
    return lateInos.size > 0 && changes.items.some(isLate)
      ? 'a lost or unfinished commit has changed the same files' : null;
  }

  private discard(message: string, isMismatch = false): Map<Id, Version> {
    const isOutdated = isMismatch && !this.isStampInconclusive;
    if (!this.o.mayDiscard && !(isOutdated && this.o.discardsOutdated)) {
      const alternative = !isMismatch ? ''
        : '; if both devices were copied at the same moment, use --replay-sync-log';
      throw refusal('SYNC_LOG_LOSS', `${this.trees.meta.path}: ${message}; to continue without the `
        + `affected fsyncs, use --discard-sync-log, first with -n to list the files${alternative}`);
    }
    this.damage.push({ id: 'CHK_SYNC_LOG', message });
    return this.discarded ??= new Map<Id, Version>();
  }
}
