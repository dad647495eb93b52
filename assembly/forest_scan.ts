/**
 * Bulk reads of committed items without locks, returned as ioctl records.
 *
 * The forest is merged leaf by leaf as in `forestReadWeak`, but the output is finished records, so
 * a caller that reads millions has nothing to decode. Each scan keeps its position in its own
 * struct. It can pause for block reads after any leaf, and other scans can run meanwhile.
 *
 *  ╒═════════╤════════╤═════════╤═════════╤═══════════╤═══════════╤═══════╤══════╤═══════╕
 *  │ from 32 │last 32 │ bloom 32│ fsRoot24│ logsRoot24│ mergeSeq 8│ out 4 │max 4 │ nr 4  │
 *  ╞═════════╪════════╪═════════╪═════════╧═══════════╧═══════════╧═══════╧══════╧═══════╛
 *  │ kind 4  │ done 4 │progress4│
 *  ╘═════════╧════════╧═════════╛
 *
 *   kind    record                                       from the items of
 *   INDEX   major (seq) 8, ino 8, minor 4 (0), pad 4     an inode index
 *   XATTR   minor 8, ino 8, major 1, pad 7               the xattr index; each position of an
 *                                                        inode once, whatever its xattrs' ids
 *   TOTAL   name 24, total 8, count 8                    totals, added up
 *
 * Without a bloom key (zeros) every log tree is searched, because the locks of the inode indexes
 * begin at many keys. Spec: ioctl.md 3, forest.md 2 and 6.2, xattr.md 2.
 */
import { blockBegin } from './block';
import { collect, itemOf, known, knownEnd, least, pass, resolveTotal, seek } from './forest';
import { ITEM_FLAG_DELETION, ITEM_FLAGS, ITEM_KEY } from './format';
import { keyCmp, keyCopy, keyInc, keyIsZeros } from './key';

// @ts-ignore: decorator
@inline const S_LAST: usize = 32;
// @ts-ignore: decorator
@inline const S_BLOOM: usize = 64;
// @ts-ignore: decorator
@inline const S_FS: usize = 96;
// @ts-ignore: decorator
@inline const S_LOGS: usize = 120;
// @ts-ignore: decorator
@inline const S_MERGE: usize = 144;
// @ts-ignore: decorator
@inline const S_OUT: usize = 152;
// @ts-ignore: decorator
@inline const S_MAX: usize = 156;
// @ts-ignore: decorator
@inline const S_NR: usize = 160;
// @ts-ignore: decorator
@inline const S_KIND: usize = 164;
// @ts-ignore: decorator
@inline const S_DONE: usize = 168;
// @ts-ignore: decorator
@inline const S_PROGRESS: usize = 172;

// @ts-ignore: decorator
@inline const XATTR: u32 = 1;
// @ts-ignore: decorator
@inline const TOTAL: u32 = 2;

const at: usize = memory.data(32, 16);

// @ts-ignore: decorator
@inline
function putIndex(key: usize, out: usize): void {
  store<u64>(out, load<u64>(key, 8));
  store<u64>(out, load<u64>(key, 16), 8);
  store<u64>(out, 0, 16);
}

/** Position of an item of the xattr index: its fields overlap the key's. */
function putXattr(key: usize, out: usize): void {
  const first = load<u64>(key), second = load<u64>(key, 8);
  store<u64>(out, (first << 8) | (second >> 56));
  store<u64>(out, (second << 8) | (load<u64>(key, 16) >> 56), 8);
  store<u64>(out, first >> 56, 16);
}

/** Whether the item at `at` has the position that was stored last. */
function isRepeated(last: usize): bool {
  putXattr(at, position);
  return memory.compare(position, last, 24) == 0;
}
const position: usize = memory.data(24, 16);

/** Stores the record of the item that wins at `at`. @returns 1, 0 (there is none) or an error */
function put(kind: u32, item: usize, out: usize): i32 {
  if (kind == TOTAL) {
    store<u64>(out, load<u64>(at));
    store<u64>(out, load<u64>(at, 8), 8);
    store<u64>(out, load<u64>(at, 16), 16);
    return resolveTotal(at, out + 24);
  }
  if ((load<u8>(item, ITEM_FLAGS) & ITEM_FLAG_DELETION) != 0) return 0;
  if (kind == XATTR) putXattr(at, out);
  else putIndex(at, out);
  return 1;
}

/**
 * Stores the records of the leaves that have been collected. @returns 0 (all of them), 1 (there
 * is no room for the item that the scan is at now) or an error
 */
function emit(s: usize): i32 {
  const kind = load<u32>(s, S_KIND), max = load<u32>(s, S_MAX);
  const size: usize = kind == TOTAL ? 40 : 24;
  let nr = load<u32>(s, S_NR);
  seek(s);
  for (let t = least(); t != 0; t = least()) {
    const item = itemOf(t);
    keyCopy(at, item + ITEM_KEY);
    if (keyCmp(at, knownEnd) > 0) break;
    const out = <usize>load<u32>(s, S_OUT) + <usize>nr * size;
    if (kind == XATTR && nr > 0 && isRepeated(out - size)) {
      pass(at);
      continue;
    }
    if (nr == max) {
      keyCopy(s, at);
      return 1;
    }
    const r = put(kind, item, out);
    if (r < 0) return r;
    nr += <u32>r;
    store<u32>(s, nr, S_NR);
    pass(at);
  }
  return 0;
}

/**
 * Stores records at `out` until the buffer is full or the range ends.
 * @returns 0, NEED_BLOCK, -ESTALE, -EIO; records stored before an error are valid
 */
export function forestScan(s: usize): i32 {
  while (load<u32>(s, S_DONE) == 0) {
    blockBegin();
    keyCopy(known, s);
    keyCopy(knownEnd, s + S_LAST);
    const bloom: usize = keyIsZeros(s + S_BLOOM) ? 0 : s + S_BLOOM;
    const err = collect(s + S_FS, s + S_LOGS, bloom, s, load<u64>(s, S_MERGE));
    if (err != 0) return err;
    const full = emit(s);
    if (full != 0) return min(full, 0);
    store<u32>(s, load<u32>(s, S_PROGRESS) + 1, S_PROGRESS);
    if (keyCmp(knownEnd, s + S_LAST) >= 0) {
      store<u32>(s, 1, S_DONE);
    } else {
      keyCopy(s, knownEnd);
      keyInc(s);
    }
  }
  return 0;
}
