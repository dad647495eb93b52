/**
 * Reduces the entries of a sync log to their net effect, in the order in which replay applies it.
 *
 * A log can have a million entries, and the leader's thread also sends heartbeats. So entries are
 * represented by their offsets, and all work is done in steps. Spec: sync-log.md 4.
 */
import { BLOCK_SM_SIZE } from '../../core/format.js';
import { compareKeyBytes } from '../../core/keys.js';
import type { Steps } from '../../env/turns.js';
import { Entries, EntryKind } from './entries.js';
import type { SyncLog } from './read.js';

const STEP_ENTRIES = 64;

export interface SyncLogChanges {
  /** Offsets of the last item or tombstone entry of each key, in key order. */
  items: number[];
  /** Offsets of extent entries, by block number. */
  allocs: number[];
  frees: number[];
  /** The contents of the data blocks to write, by block number. */
  data: Map<number, Uint8Array>;
  /** Null if unchanged. */
  inodeCountDelta: bigint | null;
}

/** A stable merge sort. */
function* sorted(all: number[], compare: (a: number, b: number) => number): Steps<number[]> {
  if (all.length <= STEP_ENTRIES) return all.sort(compare);
  const left = yield* sorted(all.slice(0, all.length >> 1), compare);
  const right = yield* sorted(all.slice(left.length), compare);
  for (let l = 0, r = 0, i = 0; i < all.length; i++) {
    const isLeft = r === right.length ||
      (l < left.length && compare(left[l] ?? 0, right[r] ?? 0) <= 0);
    all[i] = (isLeft ? left[l++] : right[r++]) ?? 0;
    if (i % STEP_ENTRIES === 0) yield;
  }
  return all;
}

function* lastOfEachKey(e: Entries, offsets: number[]): Steps<number[]> {
  const byKey = (a: number, b: number): number =>
    compareKeyBytes(e.bytes, e.keyOffset(a), e.bytes, e.keyOffset(b));
  const all = yield* sorted(offsets, byKey);
  const last: number[] = [];
  for (const [i, at] of all.entries()) {
    const next = all[i + 1];
    const isLast = next === undefined || byKey(at, next) !== 0;
    if (isLast && e.kind(at) !== EntryKind.forget) last.push(at);
    if (i % STEP_ENTRIES === 0) yield;
  }
  return last;
}

/** @param e validated entries */
export function* netChanges(e: Entries): Steps<SyncLogChanges> {
  const c: SyncLogChanges =
    { items: [], allocs: [], frees: [], data: new Map(), inodeCountDelta: null };
  for (let at = 0, n = 1; at < e.bytes.length; at = e.next(at), n++) {
    switch (e.kind(at)) {
      case EntryKind.alloc: c.allocs.push(at); break;
      case EntryKind.free: c.frees.push(at); break;
      case EntryKind.inodeCount: c.inodeCountDelta = e.inodeCount(at); break;
      case EntryKind.dataFlushed: c.data.clear(); break;
      case EntryKind.data:
        for (let o = 0, blocks = e.data(at); o < blocks.length; o += BLOCK_SM_SIZE) {
          c.data.set(e.blkno(at) + o / BLOCK_SM_SIZE, blocks.subarray(o, o + BLOCK_SM_SIZE));
        }
        break;
      default: c.items.push(at);
    }
    if (n % STEP_ENTRIES === 0) yield;
  }
  const byBlkno = (a: number, b: number): number => e.blkno(a) - e.blkno(b);
  return {
    ...c, items: yield* lastOfEachKey(e, c.items),
    allocs: yield* sorted(c.allocs, byBlkno), frees: yield* sorted(c.frees, byBlkno),
  };
}

/**
 * The number of records before the first one with file data that replay would write.
 * @param blknos if given, only these blocks count
 */
export function recordsBeforeData(log: SyncLog, blknos?: ReadonlySet<number>): number {
  const e = log.entries;
  const counts = (at: number): boolean => {
    const end = e.blkno(at) + e.data(at).length / BLOCK_SM_SIZE;
    for (let blkno = e.blkno(at); blkno < end; blkno++) if (blknos?.has(blkno) ?? true) return true;
    return false;
  };

  let first = Infinity;
  for (let at = 0; at < e.bytes.length; at = e.next(at)) {
    if (e.kind(at) === EntryKind.dataFlushed) first = Infinity;
    else if (e.kind(at) === EntryKind.data && at < first && counts(at)) first = at;
  }
  return log.recordEnds.filter((end) => end <= first).length;
}

/** The log, cut after so many records. */
export function firstRecords(log: SyncLog, records: number): SyncLog {
  const recordEnds = log.recordEnds.slice(0, records);
  const entries = new Entries(log.entries.bytes.subarray(0, recordEnds.at(-1) ?? 0));
  return { ...log, records, recordEnds, entries };
}
