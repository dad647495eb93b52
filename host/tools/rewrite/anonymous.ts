/**
 * Anonymizes user data in names, symlinks and xattrs.
 *
 *   entry names       replaced by names of the same length, in all three items of a link
 *   symlink targets   x for each character except /
 *   xattr names       replaced after the prefix and tags; numbers that tags need are kept
 *   xattr values      x for each byte; totals and ACLs are kept
 *
 * Everything derived from a name is recomputed, so the volume stays as consistent as it was.
 * Numbers are kept: inodes, owners, sizes, times, positions.
 *
 * Entries and xattrs are sorted by name hash, so those of one inode are collected and re-sorted, in
 * a scratch file if they are many. Keeping their order would leak the names, because the hash
 * contains bits of the name in order (format.md 3.4).
 */
import {
  DIRENT_TYPE, Dirent, FS_ZONE, LINK_BACKREF_TYPE, READDIR_TYPE, SYMLINK_TYPE, XATTR_TYPE, Xattr,
} from '../../core/format.js';
import { CRC_INIT, crc32c } from '../../core/crc32c.js';
import { direntNameHash } from '../../core/hash.js';
import type { SyncScratch } from '../../env/scratch.js';
import { viewOf } from '../../util/bytes.js';
import { KEY_BYTES, bytesAt, compareKeys, num, setNum, typeOf, zoneOf } from '../check/keys.js';
import { parseTags } from '../check/xattr.js';
import { Renamer } from './names.js';
import { Runs } from './runs.js';
import type { Source } from './source.js';
import type { Item } from './tree.js';

const X = 'x'.charCodeAt(0);
const SLASH = '/'.charCodeAt(0);
const TAG_CHARS = 5;
const MEMORY_ITEMS_MAX = 8192;
/** A record of the sort: key 32 | seq 8 | value. */
const RECORD_VALUE = KEY_BYTES + 8;
/** Names defined by the kernel and its modules. */
const WELL_KNOWN = new Set(['security.capability', 'security.selinux', 'security.ima',
  'security.evm']);
const ACLS = new Set(['system.posix_acl_access', 'system.posix_acl_default']);
/** Xattrs are searched by name across the volume, so they share one replacement scope. */
const EVERYWHERE = 0;

/** Collects the items of one inode and type, and emits them in key order. */
class Sorter {
  private readonly items: { item: Item; key: DataView }[] = [];
  private runs: Runs | null = null;

  constructor(private readonly scratch: Pick<SyncScratch, 'create'>) {}

  /** The parts of an xattr must come in their order. */
  add(item: Item): void {
    if (this.items.push({ item, key: viewOf(item.key) }) === MEMORY_ITEMS_MAX) this.spill();
  }

  *drain(): Generator<Item> {
    if (this.runs === null) {
      const sorted = this.items.splice(0).sort((a, b) => compareKeys(a.key, 0, b.key, 0));
      for (const { item } of sorted) yield item;
      return;
    }

    for (const merge = this.spill().merge(); merge.current !== undefined; merge.advance()) {
      const { bytes, view, at, end } = merge.current;
      yield { key: bytesAt(view, at, KEY_BYTES), seq: view.getFloat64(at + KEY_BYTES, true),
        value: bytes.subarray(at + RECORD_VALUE, end) };
    }
    this.close();
  }

  close(): void {
    this.runs?.close();
    this.runs = null;
  }

  private spill(): Runs {
    const runs = this.runs ??= new Runs(() => this.scratch.create());
    for (const { item: { key, seq, value }, key: k } of this.items.splice(0)) {
      const record = Buffer.allocUnsafe(RECORD_VALUE + value.length);
      record.set(key);
      record.writeDoubleLE(seq, KEY_BYTES);
      record.set(value, RECORD_VALUE);
      runs.add(k.getUint32(12, true), k.getUint32(8, true), num(k, 16), record, 0, record.length);
    }
    return runs;
  }
}

/** The range of a name that the user chose. */
function freePart(name: string): [from: number, to: number] {
  if (ACLS.has(name) || WELL_KNOWN.has(name)) return [name.length, name.length];
  let from = name.indexOf('.') + 1;
  const tags = parseTags(name);
  if (tags === null) return [from, name.length];
  from += TAG_CHARS * Object.values(tags).filter(Boolean).length;
  let to = name.length;
  for (let numbers = tags.totl ? 3 : tags.indx ? 2 : 0; numbers > 0; numbers--) {
    to = name.lastIndexOf('.', to - 1);
  }
  return [from, Math.max(from, to)];
}

class Anonymizer {
  /** The inode and type of the items in the sorter. */
  private group = '';
  /** The current multi-part xattr, and the new hash of its name. */
  private xattrId = -1;
  private xattrHash = 0;
  private keepsValue = false;

  constructor(private readonly names: Renamer, private readonly sorter: Sorter) {}

  *all(items: Iterable<Item>): Generator<Item> {
    try {
      for (const item of items) yield* this.put(item);
      yield* this.sorter.drain();
    } finally {
      this.sorter.close();
    }
  }

  private *put(item: Item): Generator<Item> {
    const k = viewOf(item.key);
    const type = zoneOf(k, 0) === FS_ZONE ? typeOf(k, 0) : -1;
    const group = `${num(k, 0)}.${type}`;
    if (group !== this.group) {
      yield* this.sorter.drain();
      this.group = group;
      this.xattrId = -1;
    }
    if (type === DIRENT_TYPE) this.sorter.add(this.entry(item, num(k, 0)));
    else if (type === XATTR_TYPE) this.sorter.add(this.xattr(item));
    else if (type === READDIR_TYPE) yield this.entry(item, num(k, 0));
    else if (type === LINK_BACKREF_TYPE) yield this.entry(item, num(k, 8));
    else if (type === SYMLINK_TYPE) yield target(item);
    else yield item;
  }

  /** One of the three items of a link in directory `dir`. */
  private entry(item: Item, dir: number): Item {
    const name = this.names.rename(dir, item.value.subarray(Dirent.size));
    const hash = direntNameHash(name);
    const value = item.value.slice();
    value.set(name, Dirent.size);
    viewOf(value).setBigUint64(8, hash, true);
    const key = item.key.slice();
    const k = viewOf(key);
    if (typeOf(k, 0) === DIRENT_TYPE) k.setBigUint64(8, hash, true);
    return { key, seq: item.seq, value };
  }

  private xattr(item: Item): Item {
    const key = item.key.slice();
    const k = viewOf(key);
    const value = item.value.slice();
    let from = 0;
    if (k.getUint8(24) === 0) {
      this.xattrId = num(k, 16);
      from = this.xattrName(value);
    } else if (this.xattrId !== num(k, 16)) {
      // A remnant of an inode that was being deleted.
      this.xattrId = num(k, 16);
      this.xattrHash = crc32c(CRC_INIT, this.names.rename(EVERYWHERE, key));
      this.keepsValue = false;
    }
    if (!this.keepsValue) value.fill(X, from);
    setNum(k, 8, this.xattrHash);
    return { key, seq: item.seq, value };
  }

  /** Replaces the name in the first part of an xattr. @returns where the value begins */
  private xattrName(value: Uint8Array): number {
    const end = Xattr.size + (value[2] ?? 0);
    const bytes = value.subarray(Xattr.size, end);
    const name = Buffer.from(bytes).toString('latin1');
    const [from, to] = freePart(name);
    if (to > from) bytes.set(this.names.rename(EVERYWHERE, bytes.subarray(from, to)), from);
    this.xattrHash = crc32c(CRC_INIT, bytes);
    this.keepsValue = ACLS.has(name) || parseTags(name)?.totl === true;
    return end;
  }
}

function target(item: Item): Item {
  return { ...item, value: item.value.map((b) => b === 0 || b === SLASH ? b : X) };
}

/** @param key 32 random bytes */
export function anonymized(source: Source, key: Uint8Array, scratch: Pick<SyncScratch, 'create'>):
Source {
  const anonymizer = new Anonymizer(new Renamer(key), new Sorter(scratch));
  return { ...source, items: anonymizer.all(source.items) };
}
