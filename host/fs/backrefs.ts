/**
 * Reads the back references of an inode, for the ioctls and the batches that find its names.
 */
import { FS_ZONE, LINK_BACKREF_TYPE } from '../core/constants.js';
import type { Items, Refs, WideKey } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import { U64_MAX } from '../util/bytes.js';

/** Links of an inode from a position on; none for invalid inode numbers. @throws Wait */
export function refsOf(items: Items, op: Op, ino: bigint, dirIno: bigint, dirPos: bigint,
  roomBytes: number): Refs | null {
  const number = Number(ino);
  if (!Number.isSafeInteger(number)) return { nr: 0, bytes: new Uint8Array(0), next: null };
  const key: WideKey = { zone: FS_ZONE, first: ino, type: LINK_BACKREF_TYPE, second: dirIno,
    third: dirPos, fourth: 0 };
  const last: WideKey = { zone: FS_ZONE, first: ino, type: LINK_BACKREF_TYPE, second: U64_MAX,
    third: U64_MAX, fourth: 255 };
  return items.refs(op.lockInode(number, MODE_READ), key, last, roomBytes);
}
