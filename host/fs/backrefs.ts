/**
 * Reads the back references of an inode, which give its names.
 */
import { FS_ZONE, LINK_BACKREF_TYPE, ROOT_INO } from '../core/constants.js';
import type { Items, Refs, WideKey } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import { U64_MAX } from '../util/bytes.js';
import { repeat } from './context.js';
import type { Values } from './ioctl/struct.js';
import { Dirent } from './ioctl/table.js';
import type { OpSource } from './vfs.js';

/** The longest record of one link. */
const REF_BYTES_MAX = 288;
const REF_NAME = 29;
/** A path of PATH_MAX bytes has no more names. */
const DEPTH_MAX = 2048;

export interface Link {
  at: Values<typeof Dirent.fields>;
  name: Uint8Array;
}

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

/** The first link from a position on. Releases all locks. @throws Wait */
export function linkOf(items: Items, op: Op, ino: bigint, dirIno: bigint, dirPos: bigint):
Link | null {
  const refs = refsOf(items, op, ino, dirIno, dirPos, REF_BYTES_MAX);
  op.unlockAll();
  if (refs === null || refs.nr === 0) return null;
  const at = Dirent.decode(refs.bytes);
  return { at, name: refs.bytes.subarray(REF_NAME, REF_NAME + at.nameLen) };
}

/** A path for messages, relative to the root. @returns null if the inode has none */
export async function pathOf(items: Items, ops: OpSource, ino: number): Promise<Buffer | null> {
  const names: string[] = [];
  const op = ops.begin(false);
  try {
    for (let at = BigInt(ino); at !== BigInt(ROOT_INO);) {
      const link = await repeat(op, () => linkOf(items, op, at, 0n, 0n));
      if (link === null || names.length === DEPTH_MAX) return null;

      names.unshift(Buffer.from(link.name).toString('latin1'));
      at = link.at.dirIno;
    }
    return Buffer.from(names.join('/'), 'latin1');
  } finally {
    ops.end(op);
  }
}
