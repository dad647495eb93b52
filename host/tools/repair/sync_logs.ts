/**
 * Decides which records of the sync logs a repair replays, before it plans anything else.
 *
 *   the log is                                      replayed
 *   valid                                           all records
 *   corrupt, unreadable or contradictory            the records before the first bad one
 *   possibly obsolete, or based on a lost commit    none: its data could overwrite newer data
 *
 * Invariant: a record that may be live is discarded only on request, and as a reported loss.
 * Spec: sync-log.md 9.
 */
import { BLOCK_SM_SIZE, FS_ZONE } from '../../core/format.js';
import type { LogTrees, SuperBlock } from '../../core/format.js';
import { LOAD_GAP } from '../../core/load_gap.js';
import { newBlock } from '../../disk/block.js';
import { netChanges } from '../../disk/sync_log/changes.js';
import type { SyncLogChanges } from '../../disk/sync_log/changes.js';
import { Entries, EntryKind } from '../../disk/sync_log/entries.js';
import { recordPages } from '../../disk/sync_log/pages.js';
import { readSyncLogAt } from '../../disk/sync_log/read.js';
import type { SyncLog } from '../../disk/sync_log/read.js';
import type { Device } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { runSteps } from '../../env/turns.js';
import { checkAllocRoot } from '../check/alloc.js';
import { DataMap } from '../check/data_map.js';
import { Reporter } from '../check/report.js';
import type { Finding } from '../check/report.js';
import { logErrorText, logName, replayProblem } from '../check/sync_log.js';
import { refusal } from './supers.js';
import { readDiscarded } from './sync_log/discarded.js';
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
  mayDiscard: boolean;
  data: Device;
  /** The seq in the data device's super block. */
  dataSeq: number;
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

async function hasData(dev: Device, { data }: SyncLogChanges): Promise<boolean> {
  const block = newBlock('small');
  for (const [blkno, logged] of data) {
    const isRead = await dev.read(blkno * BLOCK_SM_SIZE, block).then(() => true, () => false);
    if (!isRead || Buffer.compare(block, logged) !== 0) return false;
  }
  return true;
}

export class SyncLogs {
  /** What keeps the leader from replaying a log. */
  readonly damage: Finding[] = [];
  readonly notes: string[] = [];
  /** What is known of the discarded records; null if there are none. */
  discarded: Map<Id, Version> | null = null;
  replayedRecords = 0;
  private lateInos = new Set<number>();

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
    const replayed = new Replayed(trees.meta, o.data, trees.sb, trees.memory, o.random);
    for (const found of logs) await this.replayOne(found, replayed);
    if (replayed.logs.length > 0) trees.addReplayed(replayed);
  }

  private async replayOne({ location, lt, isUnproven }: FoundLog, into: Replayed): Promise<void> {
    const { trees, trees: { meta, sb } } = this;
    const { rid, transSeq } = location.id;
    const name = logName(rid);
    const log = await readSyncLogAt(meta, sb, location);
    if (log.state === 'empty') return;
    for (const blkno of location.blknos) trees.scanner.pinned.add(blkno);
    if (log.state === 'torn') this.notes.push(`The incomplete last record of ${name} is ignored.`);
    const own = trees.logs.find((l) => l.lt.getTransSeq === transSeq)?.lt;
    const consistent = consistentRecords(trees, trees.scannedAtSeq === null ? own : undefined, log);
    const entries = new Entries(log.entries.bytes.subarray(0, log.recordEnds[consistent - 1] ?? 0));
    const changes = runSteps(netChanges(entries));
    const doubt = consistent === 0 ? null : await this.doubt(transSeq, entries, changes);
    const kept = log.recordEnds.slice(0, doubt === null ? consistent : 0);
    const problem = doubt !== null ? `${name} is not safe to replay: ${doubt}`
      : consistent < log.records
        ? `${name} is corrupt: record ${consistent + 1} contradicts the free data extents`
        : log.error && logErrorText(rid, log.error);
    if (problem !== null) {
      const items = this.discard(problem);
      const pages = kept.reduce((n, end, i) => n + recordPages(end - (kept[i - 1] ?? 0)), 0);
      if (isUnproven !== true) readDiscarded(trees, location, pages, items);
      this.notes.push(`The repair discards ${name} from record ${kept.length + 1} on. Files that `
        + 'those records changed can have a mix of older and newer data blocks.');
    } else if (lt !== undefined) {
      const message = await replayProblem(meta, sb, lt, log);
      if (message !== null) this.damage.push({ id: 'CHK_SYNC_LOG', message });
    } else if (trees.scannedAtSeq === null) {
      this.damage.push({ id: 'CHK_SYNC_LOG', message: `the block list of ${name} is corrupt` });
    }
    if (kept.length > 0) await into.add(name, entries, changes, own?.inodeCountDelta ?? 0n);
    this.replayedRecords += kept.length;
  }

  /** Why valid records are not safe to replay; null if they are. */
  private async doubt(transSeq: number, e: Entries, changes: SyncLogChanges):
      Promise<string | null> {
    const { o, lateInos } = this;
    if (o.isRolledBack) return 'the super block is outdated';
    if (o.dataSeq - transSeq >= LOAD_GAP && !await hasData(o.data, changes)) {
      return `${o.data.path} has since been used with repaired or restored metadata`;
    }
    const isLate = (at: number): boolean =>
      e.key(at).zone === FS_ZONE && lateInos.has(Number(e.key(at).first));
    return lateInos.size > 0 && changes.items.some(isLate)
      ? 'a lost or unfinished commit has changed the same files' : null;
  }

  private discard(message: string): Map<Id, Version> {
    if (!this.o.mayDiscard) {
      throw refusal('SYNC_LOG_LOSS', `${this.trees.meta.path}: ${message}; to continue without the `
        + 'affected fsyncs, use --discard-sync-log, first with -n to list the files');
    }
    this.damage.push({ id: 'CHK_SYNC_LOG', message });
    return this.discarded ??= new Map<Id, Version>();
  }
}
