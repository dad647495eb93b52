/**
 * The volumes that an encoder with one wrong field would write: it omits the field, or stores
 * something in one that is always zero.
 *
 * Invariants
 *   - the fields come from the structs of the format, so each field of each key and value is altered
 *   - each type of item that the plain inodes have is in `ITEMS`
 *   - a field that is not listed as zero has another value in some generated item
 */
import assert from 'node:assert/strict';
import * as format from '../../../host/core/format.js';
import { asScoutfsError } from '../../../host/observe/errors.js';
import { KEY_TYPE, KEY_ZONE, num } from '../../../host/tools/check/keys.js';
import { viewOf } from '../../../host/util/bytes.js';
import type { StoredItem } from './judge.js';

const { FS_ZONE, INODE_INDEX_ZONE, XATTR_TOTL_ZONE, Dirent } = format;

interface Struct {
  size: number;
  read(view: DataView, offset: number): object;
}

type Ranges = Record<string, [from: number, to: number]>;

interface ItemType {
  zone: number;
  type: number;
  struct?: Struct;
  /** In the value: what follows the struct, and pieces of fields that could be wrong alone. */
  more?: Ranges;
  zero: string[];
}

const INDEX = { zone: INODE_INDEX_ZONE, zero: ['key.first', 'key.fourth'] };
const ENTRY = { zone: FS_ZONE, struct: Dirent, more: { name: [32, 33] } as Ranges };

const ITEMS: Record<string, ItemType> = {
  inode: {
    zone: FS_ZONE, type: format.INODE_TYPE, struct: format.Inode,
    more: {
      permissions: [84, 85], minor: [88, 90], major: [91, 92], projLow: [160, 164],
      projHigh: [164, 168], atimeHigh: [100, 101], ctimeHigh: [116, 117], mtimeHigh: [132, 133],
      crtimeHigh: [148, 149],
    },
    zero: ['key.second', 'key.third', 'key.fourth', 'onlineBlocks', 'version'],
  },
  xattr: { zone: FS_ZONE, type: format.XATTR_TYPE, struct: format.Xattr,
    more: { name: [8, 9], value: [300, 301] }, zero: [] },
  dirent: { ...ENTRY, type: format.DIRENT_TYPE, zero: ['key.fourth'] },
  readdir: { ...ENTRY, type: format.READDIR_TYPE, zero: ['key.third', 'key.fourth'] },
  backref: { ...ENTRY, type: format.LINK_BACKREF_TYPE, zero: ['key.fourth'] },
  symlink: { zone: FS_ZONE, type: format.SYMLINK_TYPE, more: { target: [0, 1] },
    zero: ['key.third', 'key.fourth'] },
  extent: { zone: FS_ZONE, type: format.DATA_EXTENT_TYPE, struct: format.DataExtentVal,
    zero: ['key.fourth', 'blkno'] },
  metaIndex: { ...INDEX, type: format.INODE_INDEX_META_SEQ_TYPE },
  dataIndex: { ...INDEX, type: format.INODE_INDEX_DATA_SEQ_TYPE },
  total: { zone: XATTR_TOTL_ZONE, type: 0, struct: format.XattrTotlVal,
    zero: ['key.type', 'key.third', 'key.fourth'] },
};

/** With names such as `atime.sec`. */
function leavesOf(value: object, prefix = ''): [name: string, value: unknown][] {
  return Object.entries(value).flatMap(([name, each]: [string, unknown]) =>
    (typeof each === 'object' && each !== null ? leavesOf(each, `${prefix}${name}.`)
      : [[prefix + name, each]]));
}

/** Finds the bytes of each field by decoding the struct with one byte set at a time. */
function rangesOf(struct: Struct, prefix = ''): Ranges {
  const decode = (bytes: Buffer): [string, unknown][] => {
    try {
      return leavesOf(struct.read(viewOf(bytes), 0), prefix);
    } catch (e) {
      // The highest byte of a counter is always zero.
      if (asScoutfsError(e).code === 'U64_RANGE') return [];
      throw e;
    }
  };

  const ranges: Ranges = {};
  for (let at = 0; at < struct.size; at++) {
    for (const [name, value] of decode(Buffer.alloc(struct.size).fill(1, at, at + 1))) {
      if (Number(value) !== 0) ranges[name] = [ranges[name]?.[0] ?? at, at + 1];
    }
  }

  assert.deepEqual(Object.keys(ranges).sort(),
    decode(Buffer.alloc(struct.size)).map(([name]) => name).sort(), 'each field has its bytes');
  return ranges;
}

const hasType = ({ key }: StoredItem, { zone, type }: ItemType): boolean =>
  key[KEY_ZONE] === zone && key[KEY_TYPE] === type;

/** Totals belong to no single inode. */
function isOfPlain({ key }: StoredItem, plain: ReadonlySet<number>): boolean {
  if (key[KEY_ZONE] === XATTR_TOTL_ZONE) return true;
  return plain.has(num(viewOf(key), key[KEY_ZONE] === INODE_INDEX_ZONE ? 16 : 0));
}

/** @param plain the numbers of the inodes that the encoder has written */
export function* mutantsOf(items: readonly StoredItem[], plain: ReadonlySet<number>):
Generator<{ name: string; items: StoredItem[] }> {
  const written = items.filter((item) => isOfPlain(item, plain));
  const unknown = written.filter((item) => !Object.values(ITEMS).some((it) => hasType(item, it)));
  assert.deepEqual(unknown, [], 'each written item has a row');

  for (const [typeName, itemType] of Object.entries(ITEMS)) {
    const { struct, more, zero } = itemType;
    const chosen = new Set(written.filter((item) => hasType(item, itemType)));
    const ranges = { ...rangesOf(format.Key, 'key.'), ...struct && rangesOf(struct), ...more };

    for (const [field, [from, to]] of Object.entries(ranges)) {
      const part = field.startsWith('key.') ? 'key' : 'value';
      const alter = (item: StoredItem): StoredItem => {
        if (!chosen.has(item) || item[part].length < to) return item;

        const bytes = Buffer.from(item[part]).fill(0, from, to);
        if (zero.includes(field)) bytes[from] = 1;
        return { ...item, [part]: bytes };
      };
      yield { name: `${typeName}: ${field}`, items: items.map(alter) };
    }
  }
}
