/**
 * Chooses the inodes of a part: the changes from the meta index, then a slice of a base.
 *
 * The first base of a chain is the walk of the meta index from 0. After `init`, the changes have a
 * cursor of their own until that walk is complete (`sinceInit`). Later bases scan by inode number,
 * which cannot miss an inode that keeps changing.
 *
 * Invariants
 *   - every part advances a base in progress, so no load can starve it
 *   - every record and ledger is a change after `init`, so a chain with those changes can bring
 *     back every file that has a copy. After `rebuild`, `adopt` or a lost part that does not hold.
 */
import type { Clock } from '../../env/clock.js';
import { nowMs } from '../../observe/archive/stored.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { Log } from '../../observe/log.js';
import { hasMoreThan, inBatches } from '../../util/async.js';
import { markBusy } from '../state/busy.js';
import { ALL_SHARES, Cursor, START, endOf } from '../state/cursor.js';
import { ledgerIds } from '../state/ledger.js';
import { BUSY } from '../state/record.js';
import type { State } from '../state/state.js';
import type { Position, Volume } from '../volume/volume.js';
import { INO_MAX } from '../volume/volume.js';
import type { BaseSchedule } from './base_schedule.js';
import { isBaseDue, tallyAfter } from './base_schedule.js';
import type { Collector, PartLimits } from './collector.js';
import { PART_LIMITS } from './collector.js';
import { InoSet, firstOfGroup, groupOf } from './ino_set.js';
import { ROOT_INO } from './line.js';
import type { CatalogueState } from './state.js';
import { StateFiles, changesCursor, firstNeeded } from './state.js';

/** Inode numbers that are handed to the collector together. */
const BATCH_INODES = 8192;
/** A base advances by so many short lines even in a part that its changes have filled. */
const SLICE_INODES_MIN = 256;
/** The inode number of a scan that has passed all inodes. */
const SCANNED = Number.MAX_SAFE_INTEGER;
/** More would not fit into the state's xattr. */
const FAILED_MAX = 1000;
const GROUP_RUNS_MAX = 1000;
const RECENT_INODES_MAX = 1000;
/** A base makes a part with many changes at most this much larger. */
const SLICE_SHARE = 1 / 4;
/** Other writers wait while the children of each directory of a part are stored. */
const SLICE_DIRECTORIES_MAX = 2000;

/** A part with a large slice, which is collected and uploaded outside the writers' queue. */
export interface Background {
  inodes: number;
  /** Once this is false, the part is abandoned. */
  isWanted(): boolean;
}

interface ScanDeps extends BaseSchedule {
  volume: Volume;
  clock: Pick<Clock, 'now'>;
  log: Pick<Log, 'warn'>;
  limits?: Partial<PartLimits>;
}

export interface ScanOptions {
  lastSeq: bigint;
  /** A deletion goes unnoticed if only parts before this one have the inode. */
  firstKnown: number;
  background?: Background | undefined;
  /** The part is needed even if no inode has changed. It then has the root's line. */
  isRequired: boolean;
}

interface Walk {
  volume: Volume;
  collector: Collector;
  batchInodes: number;
  /** See `Collector.addUntil`. */
  room(): number;
  isFull: () => boolean;
}

/** For `init`: no file has a record yet, so no part, release or stage waits for the older ones. */
export async function startAtPresent(volume: Volume, state: State,
  sliceInodes = PART_LIMITS.sliceInodes): Promise<void> {
  const { committedSeq: seq } = await volume.stat();
  if (!await hasMoreThan(volume.inodes(START, seq), sliceInodes) ||
    await hasMoreThan(ledgerIds(volume), 0)) return;
  await using files = await StateFiles.open(volume);
  await files.update(({ next }) => (next === 1 ? { sinceInit: { seq, cursor: endOf(seq) } } : {}));
  for (const name of ['release', 'flags']) {
    await new Cursor(volume, state, name).store(ALL_SHARES.map(() => endOf(seq)));
  }
}

/** Whether a base has inodes left that are not among the changes. */
export function isScanning(state: CatalogueState): boolean {
  return state.scan !== null && state.scan.ino !== SCANNED && firstNeeded(state) !== null;
}

/** In groups of inode numbers, or in commits for a first base; null if none is in progress. */
export function baseProgress({ base, scan, groups, cursor, sinceInit }: CatalogueState,
  committedSeq: bigint): { done: number; total: number } | null {
  if (scan === null) return null;
  return base === null ? { done: Number(cursor.seq), total: Number(sinceInit?.seq ?? committedSeq) }
    : { done: groups.size - groups.from(groupOf(scan.ino)).size, total: groups.size };
}

async function walkIndex(w: Walk, from: Position, lastSeq: bigint): Promise<Position> {
  let last = from;
  for await (const batch of inBatches(w.volume.inodes(from, lastSeq), w.batchInodes)) {
    const inos = batch.map(({ ino }) => Number(ino));
    const taken = await w.collector.addUntil(inos, w.room(), w.isFull);
    last = batch[taken - 1] ?? last;
    if (taken < batch.length) return last;
  }
  return lastSeq < from.seq ? from : endOf(lastSeq);
}

/**
 * @param groupsMax bounds the time that one part spends on a range of unused inode numbers
 * @returns the next inode number, or SCANNED
 */
async function walkNumbers(w: Walk, from: number, groups: InoSet, groupsMax: number):
Promise<number> {
  let groupCount = 0;
  for (const group of groups.from(groupOf(from))) {
    const ino = Math.max(from, firstOfGroup(group));
    if (groupCount++ >= groupsMax) return ino;
    const inos = (await w.volume.allocatedInos(BigInt(ino))).map(Number);
    for (let at = 0; at < inos.length; at += w.batchInodes) {
      const batch = inos.slice(at, at + w.batchInodes);
      const next = batch[await w.collector.addUntil(batch, w.room(), w.isFull)];
      if (next !== undefined) return next;
    }
  }
  return SCANNED;
}

/**
 * A file that is written in every transaction can stay beyond `lastSeq`. Without a line, nothing
 * would keep the last archived version of the file whose path it has taken.
 */
async function collectRecent(volume: Volume, collector: Collector, lastSeq: bigint): Promise<void> {
  const inos: number[] = [];
  for await (const { ino } of volume.recentInodes(lastSeq)) {
    if (inos.push(Number(ino)) === RECENT_INODES_MAX) break;
  }
  await collector.addUntil(inos, Infinity, collector.reserveText());
}

/** @param changes where the changes of this part have ended @returns the cursors after the part */
async function collectSlice(w: Walk, state: CatalogueState, changes: Position, inodes: number):
Promise<Pick<CatalogueState, 'cursor' | 'sinceInit'> & { ino: number }> {
  const { collector } = w;
  const { base, scan, groups, sinceInit } = state;
  const inodesMax = collector.inodeCount + inodes;
  const directoriesMax = collector.directoryCount + SLICE_DIRECTORIES_MAX;
  const hasUsedReserve = collector.reserveText();
  const inodesMin = collector.inodeCount + Math.min(w.batchInodes, inodes, SLICE_INODES_MIN);
  const slice = { ...w, batchInodes: Math.min(w.batchInodes, inodes),
    room: () => Math.max(inodesMin - collector.inodeCount,
      Math.min(inodesMax - collector.inodeCount, w.room())),
    isFull: () => hasUsedReserve() || (collector.inodeCount >= inodesMin &&
      (w.isFull() || collector.directoryCount >= directoriesMax)) };
  if (base !== null) {
    const ino = await walkNumbers(slice, scan?.ino ?? 1, groups, inodes);
    return { cursor: changes, sinceInit, ino };
  }
  const cursor = sinceInit === null ? changes : await walkIndex(slice, state.cursor, sinceInit.seq);
  return cursor.ino === INO_MAX && changes.ino === INO_MAX
    ? { cursor: changes, sinceInit: null, ino: SCANNED }
    : { cursor, sinceInit: sinceInit && { ...sinceInit, cursor: changes }, ino: 1 };
}

/** What the state records about the inodes of a part. */
async function findingsOf(d: ScanDeps, state: CatalogueState, collector: Collector):
Promise<Pick<CatalogueState, 'failed' | 'groups' | 'incomplete' | 'deferred'>> {
  for (const each of collector.busy) await markBusy(d.volume, BigInt(each));
  const untried = state.failed.filter((each) => collector.isUnseen(each));
  const failed = [...new Set([...collector.failed.keys(), ...untried])];
  for (const [each, why] of collector.failed) {
    if (!state.failed.includes(each)) d.log.warn(`catalogue: cannot read inode ${each}: ${why}`);
  }
  if (failed.length > FAILED_MAX) {
    throw new ScoutfsError('CATALOGUE_FAILED', 'EIO', { message:
      `catalogue: ${failed.length} inodes cannot be read; run 'scoutfs doctor'` });
  }
  const groups = state.groups.union(InoSet.of([...collector.groups])).coarsened(GROUP_RUNS_MAX);
  const whole: number[] = [];
  const partial: number[] = [];
  for (const [ino, isIncomplete] of collector.described) (isIncomplete ? partial : whole).push(ino);
  const incomplete =
    state.incomplete.minus(InoSet.of(whole)).union(InoSet.of(partial)).coarsened(GROUP_RUNS_MAX);
  return { failed, groups, incomplete, deferred: collector.deferred };
}

/** Fills the collector. @returns the state after the part; null if it is abandoned */
export async function collect(d: ScanDeps, state: CatalogueState, collector: Collector,
  { lastSeq, firstKnown, background, isRequired }: ScanOptions): Promise<CatalogueState | null> {
  const { volume } = d;
  const limits = { ...PART_LIMITS, ...d.limits };
  const timeMs = nowMs(d.clock);
  const isOfBase = state.scan !== null || state.base === null || state.base < firstKnown ||
    isBaseDue(d, state, timeMs, limits.sliceInodes);
  const scan = state.scan ?? (isOfBase ? { from: state.next, ino: 1 } : null);
  const walk = { volume, collector, batchInodes: Math.min(BATCH_INODES, limits.inodes),
    room: () => collector.room,
    isFull: () => collector.isFull || background?.isWanted() === false };
  const changes = await walkIndex(walk, changesCursor(state), lastSeq);
  const { hasUserLines } = collector;
  const inodes =
    background?.inodes ?? Math.max(limits.sliceInodes, collector.inodeCount * SLICE_SHARE);
  const { ino, ...cursors } = scan === null ? { cursor: changes, ino: SCANNED }
    : await collectSlice(walk, state, changes, Math.ceil(inodes));
  if (background?.isWanted() === false) return null;
  await collector.addUntil(state.failed, Infinity, collector.reserveText());
  await collector.addPrepared();
  if (collector.part.lines > 0 && collector.room > 0 && !collector.isFull) {
    await collectRecent(volume, collector, lastSeq);
  }
  if (state.base !== null || state.sinceInit !== null || ino === SCANNED) {
    await collector.addJournalled();
  }
  if (isRequired) await collector.add([ROOT_INO]);
  await collector.finish();

  const tally = tallyAfter(d, state, { lines: collector.part.lines, isOfBase,
    hasUserChanges: hasUserLines || collector.hasRemovals });
  const next = { ...state, scan, tally, ...await findingsOf(d, state, collector) };
  if (collector.isUnfinished) return next;
  if (scan === null) return { ...next, ...cursors };
  // The older base may have the only line of an inode that cannot be read now.
  if (ino !== SCANNED || (state.base !== null &&
    (next.failed.length + collector.busy.size > 0 || await hasMoreThan(volume.search(BUSY), 0)))) {
    return { ...next, ...cursors, scan: { from: scan.from, ino } };
  }
  return { ...next, ...cursors, scan: null, base: scan.from, baseMs: timeMs };
}
