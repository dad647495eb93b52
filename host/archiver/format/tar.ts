/**
 * Headers of the POSIX pax interchange format, with names as raw bytes.
 *
 *   member = [ header 'x' | pax records, padded ] header '0' | data, padded to 512 bytes
 *   record = LENGTH SPACE KEYWORD '=' VALUE NEWLINE       LENGTH counts the whole record
 *
 * A value that does not fit its ustar field goes into a pax record. Only keywords that GNU tar
 * knows are written, because it warns about all others.
 */
import { ScoutfsError } from '../../observe/errors.js';

export const BLOCK = 512;

export interface TarTime {
  sec: number | bigint;
  nsec: number;
}

export interface TarEntry {
  /** Relative, without `.` or `..` components. */
  path: Uint8Array;
  /** The number of data bytes that follow the header. */
  size: number;
  /** Only the permission bits are stored. */
  mode: number;
  uid: number;
  gid: number;
  mtime: TarTime;
  atime?: TarTime;
  ctime?: TarTime;
  xattrs?: readonly { name: Uint8Array; value: Uint8Array }[];
  /** Text that tar ignores. */
  comment?: string;
}

/** Offset and length of the ustar fields. */
const FIELD = {
  name: [0, 100], mode: [100, 8], uid: [108, 8], gid: [116, 8], size: [124, 12], mtime: [136, 12],
  checksum: [148, 8], type: [156, 1], magic: [257, 8],
} as const;
type Field = readonly [offset: number, length: number];
const MAGIC = 'ustar\x0000';
const NS_PER_SEC = 1_000_000_000n;

export function padded(bytes: number): number {
  return Math.ceil(bytes / BLOCK) * BLOCK;
}

/** Bytes as a string with one character per byte. All strings below have this form. */
export function latin1(bytes: Uint8Array): string {
  if (Buffer.isBuffer(bytes)) return bytes.toString('latin1');
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString('latin1');
}

function record(keyword: string, value: string): string {
  const rest = keyword.length + value.length + 3;
  const length = rest + String(rest + String(rest).length).length;
  return `${length} ${keyword}=${value}\n`;
}

/** A signed decimal: half a second before 1970 is -0.5, not -1.5. */
function timeText({ sec, nsec }: TarTime): string {
  if (sec >= 0) return `${sec}.${String(nsec).padStart(9, '0')}`;
  const ns = -(BigInt(sec) * NS_PER_SEC + BigInt(nsec));
  return `-${ns / NS_PER_SEC}.${String(ns % NS_PER_SEC).padStart(9, '0')}`;
}

/** A numeric field has octal digits and a final NUL. */
function fits(field: Field, value: number): boolean {
  return value >= 0 && value < (field[1] === 8 ? 8 ** 7 : 8 ** 11);
}

function checksum(block: Uint8Array): number {
  const [start, length] = FIELD.checksum;
  let sum = 0;
  for (let i = 0; i < BLOCK; i++) sum += i >= start && i < start + length ? 0x20 : block[i] ?? 0;
  return sum;
}

/** @returns the sum of the bytes written */
function writeText(block: Buffer, field: Field, value: string): number {
  let sum = 0;
  for (let i = Math.min(value.length, field[1]) - 1; i >= 0; i--) {
    sum += block[field[0] + i] = value.charCodeAt(i);
  }
  return sum;
}

/** Writes 0 for a value that does not fit. @returns the sum of the bytes written */
function writeOctal(block: Buffer, field: Field, value: number, digits = field[1] - 1): number {
  let rest = fits(field, value) ? value : 0;
  let sum = 0;
  for (let i = digits - 1; i >= 0; i--) {
    sum += block[field[0] + i] = 0x30 + (rest & 7);
    rest = Math.floor(rest / 8);
  }
  return sum;
}

/** `block` is zeroed. Summing while writing avoids a native call per field and a second pass. */
function writeHeader(block: Buffer, type: string, name: string, entry: TarEntry, size: number):
void {
  let sum = 0x20 * FIELD.checksum[1];
  sum += writeText(block, FIELD.name, name);
  sum += writeOctal(block, FIELD.mode, entry.mode & 0o7777);
  // A reader without pax support must not give a file with a large owner id to root.
  sum += writeOctal(block, FIELD.uid, fits(FIELD.uid, entry.uid) ? entry.uid : 65534);
  sum += writeOctal(block, FIELD.gid, fits(FIELD.gid, entry.gid) ? entry.gid : 65534);
  sum += writeOctal(block, FIELD.size, size);
  sum += writeOctal(block, FIELD.mtime, Number(entry.mtime.sec));
  sum += writeText(block, FIELD.type, type);
  sum += writeText(block, FIELD.magic, MAGIC);

  // The checksum has six digits, a NUL and a space.
  writeOctal(block, FIELD.checksum, sum, 6);
  block[FIELD.checksum[0] + 7] = 0x20;
}

function paxRecords(entry: TarEntry, path: string): string {
  let records = path.length > FIELD.name[1] ? record('path', path) : '';
  for (const field of ['size', 'uid', 'gid'] as const) {
    if (!fits(FIELD[field], entry[field])) records += record(field, String(entry[field]));
  }
  for (const field of ['mtime', 'atime', 'ctime'] as const) {
    const time = entry[field];
    if (time !== undefined) records += record(field, timeText(time));
  }
  for (const { name, value } of entry.xattrs ?? []) {
    // GNU tar's encoding of the two characters that a keyword cannot contain literally.
    const keyword = latin1(name).replaceAll('%', '%25').replaceAll('=', '%3D');
    records += record(`SCHILY.xattr.${keyword}`, latin1(value));
  }
  if (entry.comment !== undefined) records += record('comment', latin1(Buffer.from(entry.comment)));
  return records;
}

/** Everything that precedes the data of a regular file. */
export function encodeHeaders(entry: TarEntry): Buffer {
  const path = latin1(entry.path);
  const records = paxRecords(entry, path);
  const bytes = Buffer.allocUnsafe(2 * BLOCK + padded(records.length)).fill(0);
  writeHeader(bytes, 'x', 'PaxHeader', entry, records.length);
  bytes.write(records, BLOCK, 'latin1');
  writeHeader(bytes.subarray(-BLOCK), '0', path, entry, entry.size);
  return bytes;
}

export function corruptTar(what: string): ScoutfsError {
  return new ScoutfsError('BAD_CONTAINER', 'EUCLEAN', { message: `corrupt container: ${what}` });
}

/** The fields that are needed to walk an archive. @throws BAD_CONTAINER */
export function decodeHeader(block: Buffer): { type: string; name: string; size: number } {
  const text = ([start, length]: Field): string =>
    block.toString('latin1', start, start + length).split('\0')[0] ?? '';
  const size = text(FIELD.size);
  if (parseInt(text(FIELD.checksum), 8) !== checksum(block) || !/^[0-7]+$/.test(size)) {
    throw corruptTar('invalid tar header');
  }
  return { type: text(FIELD.type), name: text(FIELD.name), size: parseInt(size, 8) };
}

/** @throws BAD_CONTAINER */
export function decodeRecords(bytes: Buffer): Map<string, string> {
  const text = latin1(bytes);
  const records = new Map<string, string>();
  for (let at = 0; at < text.length;) {
    const space = text.indexOf(' ', at);
    const equals = text.indexOf('=', at);
    const end = at + Number(text.slice(at, space));
    if (!(at < space && space < equals && equals < end) || text[end - 1] !== '\n') {
      throw corruptTar('invalid pax record');
    }
    records.set(text.slice(space + 1, equals), text.slice(equals + 1, end - 1));
    at = end;
  }
  return records;
}
