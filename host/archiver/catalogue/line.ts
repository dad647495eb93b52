/**
 * One line of the catalogue: the state of one inode, or the fact that it was deleted.
 *
 * A line lists the inode's own links (directory and name), so a change to one name costs one line
 * however large the directory is. The latest line of an inode number replaces all earlier ones.
 *
 * Invariants
 *   - byte strings survive unchanged: valid UTF-8 is stored as text, anything else as base64
 *   - `decodeLine` checks the type and range of every field, and accepts every value that a volume
 *     can hold; it does not judge names
 *   - unknown fields are ignored, so a later release may add optional ones
 *
 * Format: docs/reference/archive-format.md.
 */
import { isUtf8 } from 'node:buffer';
import { ScoutfsError } from '../../observe/errors.js';
import { U64_MAX } from '../../util/bytes.js';
import { typeOf } from '../volume/file_type.js';

export const ROOT_INO = 1;
export const LINE_BYTES_MAX = 32 << 20;
const NAME_BYTES_MAX = 255;
const U32_MAX = 0xffffffff;
export const SIZE_MAX = (1n << 63n) - 1n;
const NS_PER_SEC = 1_000_000_000n;
/** An inode has 64 signed bits for the seconds, and 32 bits for the nanoseconds. */
const TIME_NS_MIN = -(1n << 63n) * NS_PER_SEC;
const TIME_NS_MAX = SIZE_MAX * NS_PER_SEC + BigInt(U32_MAX);
/** Release 0.7.0 rejects a line with a time beyond these, and ignores `exact_times`. */
const NARROW_NS_MAX = SIZE_MAX * NS_PER_SEC;
const NARROW_NS_MIN = -NARROW_NS_MAX;
const TIMES = ['atime', 'mtime', 'ctime', 'crtime'] as const;

export interface Link {
  dir: number;
  name: Buffer;
}

export interface Xattr {
  name: Buffer;
  value: Buffer;
}

/** In bytes. */
export type Hole = readonly [offset: bigint, length: bigint];

/** Times are nanoseconds since 1970. Fields that a type of inode does not have are 0 or empty. */
export interface InodeLine {
  ino: number;
  /** With the type bits. */
  mode: number;
  uid: number;
  gid: number;
  size: bigint;
  rdev: bigint;
  atime: bigint;
  mtime: bigint;
  ctime: bigint;
  crtime: bigint;
  version: bigint;
  dataSeq: bigint;
  project: bigint;
  retention: boolean;
  links: Link[];
  xattrs: Xattr[];
  /** Of a symlink. */
  target: Buffer;
  holes: Hole[];
  /** Some xattrs or names were left out, because they do not fit into a line. */
  incomplete?: true;
  /** It has offline data and no record of that, which an earlier line may have. */
  unrecorded?: true;
  /** Of a symlink or special file: its hidden xattrs could be listed, so `xattrs` has them. */
  listsHidden?: true;
}

export interface Tombstone {
  ino: number;
  deleted: true;
}

/** Whether a name is one path component that stays inside its directory. */
export function isSafeName(name: Buffer): boolean {
  return name.length > 0 && name.length <= NAME_BYTES_MAX && !name.includes(0x2f) &&
    !name.includes(0) && !/^\.\.?$/.test(name.toString('latin1'));
}

function encodeBytes(bytes: Buffer): unknown {
  const text = bytes.toString();
  // Invalid UTF-8 is decoded to U+FFFD, so other text needs no validation.
  return !text.includes('\uFFFD') || isUtf8(bytes) ? text : { base64: bytes.toString('base64') };
}

const unlessZero = (n: bigint): string | undefined => n === 0n ? undefined : String(n);
const unlessEmpty = <T>(list: T[]): T[] | undefined => list.length === 0 ? undefined : list;

function narrowed(ns: bigint): bigint {
  if (ns < NARROW_NS_MIN) return NARROW_NS_MIN;
  return ns > NARROW_NS_MAX ? NARROW_NS_MAX : ns;
}

function exactTimes(line: InodeLine): Record<string, string> | undefined {
  const wide = TIMES.filter((field) => narrowed(line[field]) !== line[field]);
  return wide.length === 0 ? undefined
    : Object.fromEntries(wide.map((field) => [field, String(line[field])]));
}

/** Without the newline. It begins with `{"ino":NUMBER,`, and `xattrs` is its last key. */
export function encodeLine(line: InodeLine | Tombstone): string {
  if ('deleted' in line) return `{"ino":${line.ino},"deleted":true}`;
  const text = JSON.stringify({
    ino: line.ino, mode: line.mode, uid: line.uid, gid: line.gid,
    links: unlessEmpty(line.links.map(({ dir, name }) => [dir, encodeBytes(name)])),
    size: unlessZero(line.size), rdev: unlessZero(line.rdev),
    atime: unlessZero(narrowed(line.atime)), mtime: unlessZero(narrowed(line.mtime)),
    ctime: unlessZero(narrowed(line.ctime)), crtime: unlessZero(narrowed(line.crtime)),
    exact_times: exactTimes(line), version: unlessZero(line.version),
    data_seq: unlessZero(line.dataSeq), project: unlessZero(line.project),
    retention: line.retention ? true : undefined,
    incomplete: line.incomplete, unrecorded: line.unrecorded, lists_hidden: line.listsHidden,
    target: line.target.length === 0 ? undefined : encodeBytes(line.target),
    holes: unlessEmpty(line.holes.map((hole) => hole.map(String))),
  });
  if (line.xattrs.length === 0) return text;
  return withXattrs(text, line.xattrs.map((x) => [encodeBytes(x.name), encodeBytes(x.value)]));
}

/** Adds xattrs to the text of a line that has none. @param xattrs ASCII, or from `encodeBytes` */
export function withXattrs(text: string, xattrs: readonly (readonly [unknown, unknown])[]): string {
  return `${text.slice(0, -1)},"xattrs":${JSON.stringify(xattrs)}}`;
}

/** A UTF-16 unit takes at most 3 bytes, so a short line needs no count. */
export function fitsLine(text: string): boolean {
  return 3 * text.length <= LINE_BYTES_MAX || Buffer.byteLength(text) <= LINE_BYTES_MAX;
}

function invalid(field: string): ScoutfsError {
  return new ScoutfsError('BAD_CATALOGUE', 'EIO', { message: `invalid ${field}` });
}

function integer(value: unknown, field: string, min: number, max: number): number {
  if (typeof value !== 'number' || !Number.isInteger(value) || value < min || value > max) {
    throw invalid(field);
  }
  return value;
}

function decimal(value: unknown, field: string, max: bigint, min = 0n): bigint {
  if (value === undefined) return 0n;
  if (typeof value !== 'string' || !/^-?\d{1,30}$/.test(value)) throw invalid(field);
  const n = BigInt(value);
  if (n < min || n > max) throw invalid(field);
  return n;
}

/** Earlier releases have rounded the largest sizes up to 2^63. */
function byteCount(value: unknown, field: string): bigint {
  const n = decimal(value, field, SIZE_MAX + 1n);
  return n > SIZE_MAX ? SIZE_MAX : n;
}

function bytes(value: unknown, field: string): Buffer {
  if (typeof value === 'string') return Buffer.from(value);
  const { base64 } = (value ?? {}) as { base64?: unknown };
  if (typeof base64 !== 'string') throw invalid(field);
  return Buffer.from(base64, 'base64');
}

function pairs<T>(value: unknown, field: string, decode: (a: unknown, b: unknown) => T): T[] {
  if (value === undefined) return [];
  if (!Array.isArray(value)) throw invalid(field);
  return value.map((pair: unknown) => {
    if (!Array.isArray(pair)) throw invalid(field);
    return decode(pair[0], pair[1]);
  });
}

/** The inode number of a line, without parsing the rest. Null if it has none. */
export function inoOfLine(text: string): number | null {
  const ino = Number(/^\{"ino":(\d{1,16}),/.exec(text)?.[1]);
  return Number.isSafeInteger(ino) && ino > 0 ? ino : null;
}

/** @throws BAD_CATALOGUE */
export function decodeLine(text: string): InodeLine | Tombstone {
  let json: Record<string, unknown>;
  try {
    json = JSON.parse(text) as typeof json;
  } catch {
    throw invalid('JSON');
  }
  const ino = inoOfLine(text);
  if (ino === null || ino !== json['ino']) throw invalid('ino');
  if (json['deleted'] === true) return { ino, deleted: true };
  const u32 = (field: string): number => integer(json[field], field, 0, U32_MAX);
  const u64 = (field: string): bigint => decimal(json[field], field, U64_MAX);
  const exact = json['exact_times'] as Record<string, unknown> | null | undefined;
  const time = (field: string): bigint =>
    decimal(exact?.[field] ?? json[field], field, TIME_NS_MAX, TIME_NS_MIN);
  const mode = integer(json['mode'], 'mode', 0, 0xffff);
  if (typeOf({ mode }) === undefined) throw invalid('mode');
  return {
    ino, mode, uid: u32('uid'), gid: u32('gid'), size: byteCount(json['size'], 'size'),
    rdev: u64('rdev'), atime: time('atime'), mtime: time('mtime'), ctime: time('ctime'),
    crtime: time('crtime'), version: u64('version'), dataSeq: u64('data_seq'),
    project: u64('project'), retention: json['retention'] === true,
    ...json['incomplete'] === true ? { incomplete: true } : {},
    ...json['unrecorded'] === true ? { unrecorded: true } : {},
    ...json['lists_hidden'] === true ? { listsHidden: true } : {},
    links: pairs(json['links'], 'links', (dir, name) => ({
      dir: integer(dir, 'links', 1, Number.MAX_SAFE_INTEGER), name: bytes(name, 'links'),
    })),
    xattrs: pairs(json['xattrs'], 'xattrs',
      (name, value) => ({ name: bytes(name, 'xattrs'), value: bytes(value, 'xattrs') })),
    target: bytes(json['target'] ?? '', 'target'),
    holes: pairs(json['holes'], 'holes', (offset, length): Hole =>
      [byteCount(offset, 'holes'), byteCount(length, 'holes')]),
  };
}
