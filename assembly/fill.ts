/**
 * Filling uncovered ranges of the item cache with items read from the forest.
 *
 * The reader delivers a range's visible items in key order:
 *
 *   fillStart(key)
 *     for each hole of the range that was read (pageHole):
 *       fillBegin(hole)   fillItem ...   fillEnd
 *   fillDone
 *
 * Only holes are filled, because cached ranges can hold newer local changes. A page that is being
 * filled is off the list of clean pages, so allocating the next page cannot evict it. Its range
 * extends to the end of the hole until it is full and gets its real end. The cache is therefore
 * consistent after every step, and a fill that runs out of memory leaves correct coverage. The page
 * that covers the requested key stays off that list until fillDone; otherwise the rest of a large
 * range could evict it.
 *
 * Pages are filled to seven eighths, which leaves room for later changes. A hole that directly
 * follows a page of the same lock continues in that page.
 *
 * Spec: item.md 5.
 */
import { check, C_PAGE_INVERTED } from './check';
import { keyCmp, keyCopy, keyDec, keyInc } from './key';
import {
  F_PERSISTENT, itemSetFlags, itemSetSeq, itemStoreVal, PAGE_BYTES, PAGE_END, pageAppend,
} from './page';
import { lruRemove, pageAccount, pageAt, pageBefore, pageNewFor } from './pages';

/** Room left for later changes in a page that is filled. */
// @ts-ignore: decorator
@inline const LEAVE_BYTES: i32 = PAGE_BYTES >> 3;

let current: usize = 0;
/** The page that covers the wanted key, once it is known. */
let kept: usize = 0;
let wanted: usize = 0;
const endKey: usize = memory.data(32, 16);
const nextKey: usize = memory.data(32, 16);

/** Starts a read that was requested for `key` (0: no particular key). */
export function fillStart(key: usize): void {
  wanted = key;
  kept = 0;
  current = 0;
}

/** Ends a read, also one that ran out of memory. */
export function fillDone(): void {
  fillEnd();
  if (kept != 0) pageAccount(kept);
  kept = 0;
}

/** Finishes a page. It can be evicted from now on, unless it covers the requested key. */
function close(page: usize): void {
  if (wanted != 0 && keyCmp(page, wanted) <= 0 && keyCmp(wanted, page + PAGE_END) <= 0) {
    kept = page;
  } else {
    pageAccount(page);
  }
}

/**
 * Starts filling the hole [start, end], which no page covers. `first` is the first key
 * that the lock covers. @returns false without memory
 */
export function fillBegin(first: usize, start: usize, end: usize): bool {
  keyCopy(endKey, end);
  const i = pageBefore(start);
  if (i >= 0 && keyCmp(pageAt(i), first) >= 0) {
    const page = pageAt(i);
    keyCopy(nextKey, page + PAGE_END);
    keyInc(nextKey);
    if (keyCmp(nextKey, start) == 0) {
      if (page == kept) kept = 0;
      lruRemove(page);
      keyCopy(page + PAGE_END, endKey);
      current = page;
      return true;
    }
  }
  return begin(start);
}

function begin(start: usize): bool {
  current = pageNewFor(start, endKey);
  if (current == 0) return false;
  lruRemove(current);
  return true;
}

/** Appends the next item in key order. @returns false when out of memory, which ends the fill */
export function fillItem(key: usize, seq: u64, val: usize, valLen: i32): bool {
  const cap = (valLen + 7) & ~7;
  let item = pageAppend(current, key, cap, LEAVE_BYTES);
  if (item == 0) {
    keyCopy(nextKey, key);
    closeBefore(nextKey);
    if (!begin(nextKey)) return false;
    item = pageAppend(current, key, cap, 0);
  }
  itemSetSeq(item, seq);
  itemStoreVal(item, val, valLen);
  itemSetFlags(item, F_PERSISTENT);
  return true;
}

/** Ends the current page just before the key. The page has items or starts before the key. */
function closeBefore(key: usize): void {
  keyCopy(current + PAGE_END, key);
  keyDec(current + PAGE_END);
  check(keyCmp(current, current + PAGE_END) <= 0, C_PAGE_INVERTED);
  close(current);
  current = 0;
}

/** Ends the fill: the page covers the rest of the hole. */
export function fillEnd(): void {
  if (current != 0) close(current);
  current = 0;
}
