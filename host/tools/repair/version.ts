/**
 * Items that a repair holds in memory, and the links that three of them form.
 *
 * A key is held as an id: its 27 significant bytes, most significant first, as a Latin-1 string.
 * Ids compare like keys, and can be map keys.
 */
import { DIRENT_TYPE, DT_SOCK, Dirent, FS_ZONE, ITEM_FLAG_DELETION, LINK_BACKREF_TYPE,
  READDIR_TYPE } from '../../core/format.js';
import { direntNameHash } from '../../core/hash.js';
import { SIGNIFICANCE } from '../../core/keys.js';
import { viewOf } from '../../util/bytes.js';
import { ITEM_FLAGS, ITEM_KEY, ITEM_SEQ, ITEM_VAL_LEN, ITEM_VAL_OFF } from '../check/btree.js';
import { KEY_BYTES, bytesAt, makeKey, newKey, num, setNum } from '../check/keys.js';

export type Id = string;

/** Offsets of the fields in an id. */
const FIRST = 1;
const TYPE = 9;
const SECOND = 10;
const THIRD = 18;
const ID_CHARS = SIGNIFICANCE.length;
const SLASH = 0x2f;
/** Rough cost of an item in memory, without its value. */
export const VERSION_BYTES = 400;

/** One version of an item. */
export interface Version {
  id: Id;
  seq: number;
  /** Null for a deletion. */
  value: Uint8Array | null;
}

/** A version that is not a deletion. */
export interface Stored extends Version {
  value: Uint8Array;
}

export const isStored = <V extends Version>(v: V | undefined): v is V & Stored =>
  v !== undefined && v.value !== null;

const scratch = Buffer.alloc(ID_CHARS);
const scratchKey = newKey();

export function idAt(v: DataView, keyOff: number): Id {
  SIGNIFICANCE.forEach((at, i) => { scratch[i] = v.getUint8(keyOff + at); });
  return scratch.toString('latin1');
}

export function makeId(zone: number, first: number, type: number, second = 0, third = 0): Id {
  return idAt(makeKey(scratchKey, zone, first, type, second, third), 0);
}

/** The 32 stored bytes. */
export function keyOf(id: Id): Uint8Array {
  const key = new Uint8Array(KEY_BYTES);
  SIGNIFICANCE.forEach((at, i) => { key[at] = id.charCodeAt(i); });
  return key;
}

function field(id: Id, at: number): number {
  let n = 0;
  for (let i = at; i < at + 8; i++) n = n * 256 + id.charCodeAt(i);
  return n;
}

export const zoneOfId = (id: Id): number => id.charCodeAt(0);
export const firstOfId = (id: Id): number => field(id, FIRST);
export const typeOfId = (id: Id): number => id.charCodeAt(TYPE);
export const secondOfId = (id: Id): number => field(id, SECOND);
export const thirdOfId = (id: Id): number => field(id, THIRD);
export const fourthOfId = (id: Id): number => id.charCodeAt(ID_CHARS - 1);

/** An inclusive range of ids. */
export type IdRange = readonly [first: Id, last: Id];

const from = (id: Id, chars: number): IdRange =>
  [id, id.slice(0, chars).padEnd(ID_CHARS, '\xff')];
export const zoneRange = (zone: number): IdRange => from(makeId(zone, 0, 0), FIRST);
export const inodeRange = (ino: number): IdRange => from(makeId(FS_ZONE, ino, 0), TYPE);
export const typeRange = (zone: number, first: number, type: number): IdRange =>
  from(makeId(zone, first, type), SECOND);

export function byId(a: { id: Id }, b: { id: Id }): number {
  return a.id < b.id ? -1 : a.id > b.id ? 1 : 0;
}

/** Copies the item at offset `o` out of a leaf. */
export function versionAt(v: DataView, o: number): Version {
  const isDeletion = (v.getUint8(o + ITEM_FLAGS) & ITEM_FLAG_DELETION) !== 0;
  return {
    id: idAt(v, o + ITEM_KEY), seq: num(v, o + ITEM_SEQ),
    value: isDeletion ? null : bytesAt(v, v.getUint16(o + ITEM_VAL_OFF, true),
      v.getUint16(o + ITEM_VAL_LEN, true)).slice(),
  };
}

export const isEntryType = (type: number): boolean =>
  type === DIRENT_TYPE || type === READDIR_TYPE || type === LINK_BACKREF_TYPE;

/** A directory entry. Each of its three items determines the other two. Spec: dir.md 1. */
export interface Link {
  dir: number;
  ino: number;
  pos: number;
  /** Dirent type. */
  dt: number;
  name: Buffer;
}

/** The value of all three items. */
export function linkValue({ ino, pos, dt, name }: Link): Uint8Array {
  const value = new Uint8Array(Dirent.size + name.length);
  Dirent.write(viewOf(value), 0, { ino, hash: direntNameHash(name), pos, type: dt });
  value.set(name, Dirent.size);
  return value;
}

export function linkIds({ dir, ino, pos, name }: Link): [dirent: Id, readdir: Id, backref: Id] {
  makeKey(scratchKey, FS_ZONE, dir, DIRENT_TYPE);
  scratchKey.setBigUint64(8, direntNameHash(name), true);
  setNum(scratchKey, 16, pos);
  return [idAt(scratchKey, 0), makeId(FS_ZONE, dir, READDIR_TYPE, pos),
    makeId(FS_ZONE, ino, LINK_BACKREF_TYPE, dir, pos)];
}

/** Decodes the value of an entry of `dir`. @returns null if it is invalid */
export function linkIn(dir: number, value: Uint8Array): Link | null {
  const v = viewOf(value);
  const name = Buffer.from(value.subarray(Dirent.size));
  const link = { dir, ino: num(v, 0), pos: num(v, 16), dt: v.getUint8(24), name };
  const isValid = [dir, link.ino, link.pos - 1].every((n) => n > 0 && Number.isSafeInteger(n))
    && link.dt <= DT_SOCK && !name.includes(0) && !name.includes(SLASH)
    && Buffer.compare(linkValue(link), value) === 0;
  return isValid ? link : null;
}

/** The directory in the key of an entry item. */
export const dirOfId = (id: Id): number =>
  (typeOfId(id) === LINK_BACKREF_TYPE ? secondOfId(id) : firstOfId(id));

/** The link of an entry item. @returns null if the value is invalid or contradicts the key */
export function linkOf({ id, value }: Stored): Link | null {
  const link = linkIn(dirOfId(id), value);
  return link !== null && linkIds(link).includes(id) ? link : null;
}
