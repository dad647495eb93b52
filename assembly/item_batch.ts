/**
 * Batched queries that read many items of the coherent cache in one call.
 *
 * Results are ioctl records in the list window, valid until the next call. Keys are passed in the
 * key registers. A call that reaches an uncached range returns NOT_COVERED and is retried. Spec:
 * ioctl.md 3 (16, 17).
 */
import { ENOENT, ERANGE } from './format';
import { itemNextAt, nextErr } from './item';
import { itemVal, itemValLen } from './page';
import { keyCmp, keyCopy, keyInc, keySet } from './key';
import { LIST_WINDOW, LIST_WINDOW_BYTES } from './layout';
import { KEY_A, KEY_B, VAL_WINDOW } from './window';

// @ts-ignore: decorator
@inline const FS_ZONE: u8 = 16;
/** Offsets in a dirent value: its inode number, position and type, followed by the name. */
// @ts-ignore: decorator
@inline const DE_POS: usize = 16;
// @ts-ignore: decorator
@inline const DE_TYPE: usize = 24;
// @ts-ignore: decorator
@inline const DE_NAME: i32 = 32;
// @ts-ignore: decorator
@inline const NAME_MAX: i32 = 255;

// a record: dir_ino 8, dir_pos 8, ino 8, entry_bytes 2, flags 1, d_type 1, name_len 1, name
// @ts-ignore: decorator
@inline const R_BYTES: usize = 24;
// @ts-ignore: decorator
@inline const R_FLAGS: usize = 26;
// @ts-ignore: decorator
@inline const R_TYPE: usize = 27;
// @ts-ignore: decorator
@inline const R_NAME_LEN: usize = 28;
// @ts-ignore: decorator
@inline const R_NAME: i32 = 29;
// @ts-ignore: decorator
@inline const LAST: u8 = 1;

/**
 * Numbers of the inodes that own an item, from [register A, register B], 8 bytes each.
 * @returns how many, NOT_COVERED, or an error
 */
export function itemInos(lock: usize): i32 {
  const max = LIST_WINDOW_BYTES >> 3;
  let nr = 0;
  while (nr < max && keyCmp(KEY_A, KEY_B) <= 0) {
    const item = itemNextAt(lock, KEY_A, KEY_B);
    if (item == 0) return nextErr == -ENOENT ? nr : nextErr;
    const ino = load<u64>(item);
    store<u64>(LIST_WINDOW + (<usize>nr << 3), ino);
    nr++;
    if (ino == u64.MAX_VALUE) break;
    keySet(KEY_A, FS_ZONE, ino + 1, 0, 0, 0, 0);
  }
  return nr;
}

/** Converts a stored type to readdir(3)'s d_type: FIFO, CHR, DIR, BLK, REG, LNK, SOCK, WHT. */
// @ts-ignore: decorator
@inline
function readdirType(stored: u8): u8 {
  return stored == 0 ? 1 : stored <= 7 ? stored << 1 : 0;
}

/** Stores the record of a link's item. @returns its bytes, or 0 without room */
function putRef(item: usize, out: usize, room: i32): i32 {
  const val = itemVal(item);
  const nameLen = min(max(itemValLen(item) - DE_NAME, 0), NAME_MAX);
  const bytes = (R_NAME + nameLen + 1 + 15) & ~15;
  if (bytes > room) return 0;
  memory.fill(out, 0, <usize>bytes);
  store<u64>(out, load<u64>(item, 8));
  store<u64>(out, load<u64>(val, DE_POS), 8);
  store<u64>(out, load<u64>(val), 16);
  store<u16>(out, <u16>bytes, R_BYTES);
  store<u8>(out, readdirType(load<u8>(val, DE_TYPE)), R_TYPE);
  store<u8>(out, <u8>nameLen, R_NAME_LEN);
  memory.copy(out + <usize>R_NAME, val + <usize>DE_NAME, <usize>nameLen);
  return bytes;
}

/**
 * Records of the links in [register A, register B], at most `room` bytes of them; the range's last
 * link gets the flag LAST. Register A becomes the key of the first link that was not returned.
 * @returns their size in bytes (the value window holds their count, then an end-of-range flag);
 *          -ERANGE when the first does not fit, NOT_COVERED, or an error
 */
export function itemRefs(lock: usize, room: i32): i32 {
  room = min(room, LIST_WINDOW_BYTES);
  let nr = 0, used = 0;
  let last: usize = 0;
  while (true) {
    const item = itemNextAt(lock, KEY_A, KEY_B);
    if (item == 0 && nextErr != -ENOENT) return nextErr;
    if (item == 0 && last != 0) store<u8>(last, LAST, R_FLAGS);
    if (item != 0) keyCopy(KEY_A, item);
    const out = LIST_WINDOW + <usize>used;
    const bytes = item == 0 ? 0 : putRef(item, out, room - used);
    if (bytes == 0) {
      store<u32>(VAL_WINDOW, nr);
      store<u32>(VAL_WINDOW, u32(item == 0), 4);
      return item != 0 && nr == 0 ? -ERANGE : used;
    }
    keyInc(KEY_A);
    last = out;
    used += bytes;
    nr++;
  }
}
