/**
 * Searching srch files: the inodes that may have an xattr with some name.
 *
 * Every sorted file, every rotated log and the log of every mount can have entries of the name's
 * hash. A pass collects them in a sorting buffer (`srch_sort.ts`), in which an entry that was
 * written once more, because its xattr was removed, cancels itself. If the buffer overflows, the
 * pass keeps the smallest entries, never splitting a pair, and the next pass starts after them.
 *
 *  ╒════════════╤═════════════╤═══════╤═════════╤════════╤═════╤════════╤═════════╤═════════╕
 *  │ srchRoot 24│ logsRoot 24 │key 32 │first 24 │last 24 │blk 8│phase 4 │inFile 4 │progress4│
 *  ╞════════════╪═════════════╧═══════╧═════════╧════════╧═════╧════════╧═════════╧═════════╛
 *  │ sorted 4   │ file 88     │more 4 │
 *  ╘════════════╧═════════════╧═══════╛
 *
 * The search position is in the caller's memory, so a search can pause for block reads at any
 * point. The sorting buffer is shared, so only one search can run at a time. Spec: srch.md 6.
 */
import { blockBegin, blockErr, corrupt, CORRUPT_SRCH_BLOCK, CORRUPT_SRCH_FILE } from './block';
import { btreeNext, nextLeaf } from './btree';
import { itemVal, valLen } from './btree_block';
import {
  EIO, ENOENT, HDR_BLKNO, ITEM_KEY, ROOT_HEIGHT, SB_BYTES, SB_ENTRIES, SB_FIRST, SB_LAST, SE_BYTES,
  SE_INO, SF_BLOCKS, SF_FILE_BYTES, SF_FIRST, SF_LAST, SF_REF, SRCH_SAFE_BYTES,
} from './format';
import { keyCopy, keyInc, keySet, keyZone } from './key';
import { entryCmp, entryCopy, entryDecode, srchFileOk, srchLeaf } from './srch';
import {
  sortAdd, sortBegin, sortEntry, sortHigh, sortIsFull, sortNr, sortPassEnd, sortRefuses,
} from './srch_sort';

// @ts-ignore: decorator
@inline const S_LOGS: usize = 24;
// @ts-ignore: decorator
@inline const S_KEY: usize = 48;
// @ts-ignore: decorator
@inline const S_FIRST: usize = 80;
// @ts-ignore: decorator
@inline const S_LAST: usize = 104;
// @ts-ignore: decorator
@inline const S_BLK: usize = 128;
// @ts-ignore: decorator
@inline const S_PHASE: usize = 136;
// @ts-ignore: decorator
@inline const S_IN_FILE: usize = 140;
// @ts-ignore: decorator
@inline const S_PROGRESS: usize = 144;
// @ts-ignore: decorator
@inline const S_SORTED: usize = 148;
// @ts-ignore: decorator
@inline const S_FILE: usize = 152;
// @ts-ignore: decorator
@inline const S_MORE: usize = 240;

// phases: files of srch_root, those of log trees, done
// @ts-ignore: decorator
@inline const ROTATED: u32 = 0;
// @ts-ignore: decorator
@inline const LOGS: u32 = 1;
// @ts-ignore: decorator
@inline const DONE: u32 = 2;

// @ts-ignore: decorator
@inline const SRCH_ZONE: u8 = 32;
// @ts-ignore: decorator
@inline const LOG_TYPE: u8 = 4;
// @ts-ignore: decorator
@inline const BLOCKS_TYPE: u8 = 8;
// @ts-ignore: decorator
@inline const LOG_TREES_ZONE: u8 = 24;
// @ts-ignore: decorator
@inline const LT_BYTES: i32 = 472;
// @ts-ignore: decorator
@inline const LT_SRCH_FILE: usize = 184;

const entry: usize = memory.data(24, 16);

/** Starts a pass for the entries `first` .. `last` of the struct; `maxNr` fit the buffer. */
export function srchSearchBegin(s: usize, buffer: usize, maxNr: i32): void {
  sortBegin(buffer, maxNr);
  keySet(s + S_KEY, SRCH_ZONE, 0, LOG_TYPE, 0, 0, 0);
  store<u32>(s, ROTATED, S_PHASE);
  store<u32>(s, 0, S_IN_FILE);
}

/** Collects the pass's entries of all files. @returns 0, NEED_BLOCK, -ESTALE, -EIO */
export function srchSearch(s: usize): i32 {
  blockBegin();
  while (load<u32>(s, S_PHASE) != DONE) {
    const err = load<u32>(s, S_IN_FILE) != 0 ? searchFile(s) : nextFile(s);
    if (err != 0) return err;
  }
  return 0;
}

/**
 * Ends the pass: puts the inodes that it found at `out`, each once and ascending, without
 * `before`, which was found last. `more`: there may be others, and `first` has moved to where
 * `srchSearchBegin` begins the next pass. @returns how many
 */
export function srchSearchEnd(s: usize, out: usize, before: f64): i32 {
  sortPassEnd();
  let last = <u64>before;
  let nr = 0;
  for (let i = 0; i < sortNr(); i++) {
    const ino = load<u64>(sortEntry(i), SE_INO);
    if (ino == last) continue;
    store<u64>(out + (<usize>nr << 3), ino);
    last = ino;
    nr++;
  }
  store<u32>(s, u32(sortIsFull()), S_MORE);
  if (sortIsFull()) {
    entryCopy(s + S_FIRST, sortHigh());
    entryInc(s + S_FIRST);
  }
  return nr;
}

function entryInc(e: usize): void {
  for (let at: usize = SE_BYTES; at > 0; at -= 8) {
    const n = load<u64>(e + at - 8) + 1;
    store<u64>(e + at - 8, n);
    if (n != 0) return;
  }
}

/** Whether [first, last] of a file or a leaf overlaps the search range. */
// @ts-ignore: decorator
@inline
function overlaps(s: usize, first: usize, last: usize): bool {
  return entryCmp(first, s + S_LAST) <= 0 && entryCmp(last, s + S_FIRST) >= 0;
}

function nextFile(s: usize): i32 {
  return load<u32>(s, S_PHASE) == ROTATED ? nextRotated(s) : nextLog(s);
}

function nextPhase(s: usize): i32 {
  const phase = load<u32>(s, S_PHASE) + 1;
  store<u32>(s, phase, S_PHASE);
  keySet(s + S_KEY, LOG_TREES_ZONE, 0, 0, 0, 0, 0);
  return 0;
}

function nextRotated(s: usize): i32 {
  if (load<u8>(s, ROOT_HEIGHT) == 0) return nextPhase(s);
  const item = btreeNext(s, s + S_KEY);
  if (item == 0) return blockErr == -ENOENT ? nextPhase(s) : blockErr;
  const type = load<u8>(item + ITEM_KEY, 26);
  // The remaining items are pending compactions. Their files are still listed or already searched.
  if (keyZone(item + ITEM_KEY) != SRCH_ZONE || type > BLOCKS_TYPE) return nextPhase(s);
  if (valLen(item) != <i32>SF_FILE_BYTES) return -EIO;
  return begin(s, item, itemVal(nextLeaf, item), type == BLOCKS_TYPE);
}

function nextLog(s: usize): i32 {
  if (load<u8>(s + S_LOGS, ROOT_HEIGHT) == 0) return nextPhase(s);
  const item = btreeNext(s + S_LOGS, s + S_KEY);
  if (item == 0) return blockErr == -ENOENT ? nextPhase(s) : blockErr;
  if (keyZone(item + ITEM_KEY) != LOG_TREES_ZONE || valLen(item) != LT_BYTES) return -EIO;
  return begin(s, item, itemVal(nextLeaf, item) + LT_SRCH_FILE, false);
}

/** Starts searching the file of an item, if it can contain matches. */
function begin(s: usize, item: usize, file: usize, sorted: bool): i32 {
  keyCopy(s + S_KEY, item + ITEM_KEY);
  keyInc(s + S_KEY);
  if (load<u64>(file, SF_BLOCKS) == 0 || !overlaps(s, file + SF_FIRST, file + SF_LAST)) return 0;
  if (!srchFileOk(file)) return corrupt(CORRUPT_SRCH_FILE, load<u64>(file, SF_REF));
  memory.copy(s + S_FILE, file, SF_FILE_BYTES);
  store<u32>(s, 1, S_IN_FILE);
  store<u32>(s, u32(sorted), S_SORTED);
  store<u64>(s, sorted ? u64.MAX_VALUE : 0, S_BLK);
  return 0;
}

/** Finds the first leaf of a sorted file that does not end before the search range. */
function findLeaf(s: usize): i32 {
  let low: u64 = 0, high = load<u64>(s + S_FILE, SF_BLOCKS);
  while (low < high) {
    const mid = low + ((high - low) >> 1);
    const leaf = srchLeaf(s + S_FILE, mid);
    if (leaf == 0) return blockErr;
    // An empty leaf has no key range to compare, so search the leaves before it too.
    if (load<u32>(leaf, SB_BYTES) != 0 && entryCmp(leaf + SB_LAST, s + S_FIRST) < 0) {
      low = mid + 1;
    } else {
      high = mid;
    }
  }
  store<u64>(s, low, S_BLK);
  return 0;
}

function searchFile(s: usize): i32 {
  const sorted = load<u32>(s, S_SORTED) != 0;
  if (load<u64>(s, S_BLK) == u64.MAX_VALUE) {
    const err = findLeaf(s);
    if (err != 0) return err;
  }
  const blocks = load<u64>(s + S_FILE, SF_BLOCKS);
  for (let blk = load<u64>(s, S_BLK); blk < blocks; blk++) {
    const leaf = srchLeaf(s + S_FILE, blk);
    if (leaf == 0) return blockErr;
    const r = searchLeaf(s, leaf, sorted);
    if (r < 0) return r;
    store<u64>(s, blk + 1, S_BLK);
    store<u32>(s, load<u32>(s, S_PROGRESS) + 1, S_PROGRESS);
    if (r > 0) break;
  }
  store<u32>(s, 0, S_IN_FILE);
  return 0;
}

/** @returns 1 when nothing can come after this leaf, 0, or an error */
function searchLeaf(s: usize, leaf: usize, sorted: bool): i32 {
  const end = load<u32>(leaf, SB_BYTES);
  if (end == 0) return 0;
  if (!overlaps(s, leaf + SB_FIRST, leaf + SB_LAST)) {
    return i32(sorted && entryCmp(leaf + SB_FIRST, s + S_LAST) > 0);
  }
  memory.fill(entry, 0, SE_BYTES);
  for (let at: u32 = 0; at < end;) {
    if (at > <u32>SRCH_SAFE_BYTES) return corrupt(CORRUPT_SRCH_BLOCK, load<u64>(leaf, HDR_BLKNO));
    at += <u32>entryDecode(leaf + SB_ENTRIES + <usize>at, entry);
    if (entryCmp(entry, s + S_FIRST) < 0) continue;
    if (entryCmp(entry, s + S_LAST) <= 0 && !sortRefuses(entry)) sortAdd(entry);
    else if (sorted) return 1;
  }
  return 0;
}
