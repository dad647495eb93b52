/**
 * What the state of the archive manager tells a repair: which files have a copy, whether a file's
 * blocks still have the archived bytes, and which losses concern the manager itself.
 *
 * Invariant: a file counts as verified only if every byte that its extents map was read, and is
 * either covered by a matching checksum or zero.
 *
 * Spec: archive-format.md, "State in the volume".
 */
import { createHash } from 'node:crypto';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, SEF_OFFLINE, SEF_UNWRITTEN } from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { STATE_DIR } from '../../observe/archive/state_dir.js';
import { assert } from '../../observe/errors.js';
import { newBlock } from '../../disk/block.js';
import type { Extent } from './inode.js';
import type { ArchivePart } from './losses.js';
import { REFERENCE, valueOfParts } from './xattrs.js';
import type { Xattrs } from './xattrs.js';

const RECORD = /^scoutfs\.hide\.arc\.(\d+)(?:\.\d+)?$/;
const LEDGER_XATTR = /^scoutfs\.hide\.arc\.(?:want|put|copy)\./;
const LEDGER_PATH = /^\/\.scoutfs-archive\/containers\/[^/]+\/[^/]+$/;
const ZEROS = Buffer.alloc(BLOCK_LG_SIZE);

let scratch: Uint8Array | undefined;

interface Segment {
  offset: number;
  length: number;
  sha256: string;
}

interface FileRecord {
  size: number;
  dataSeq: string;
  segments: Segment[];
}

/** The data version in the name of a record; null for any other xattr. */
export function recordVersion(name: string): number | null {
  const version = RECORD.exec(name)?.[1];
  return version === undefined ? null : Number(version);
}

/** The manager's xattrs that a repair reads or drops. */
export const isArchiveXattr = (name: string): boolean =>
  RECORD.test(name) || name.startsWith(REFERENCE) || LEDGER_XATTR.test(name);

/** @returns null if it is malformed */
function parseRecord(value: Buffer): FileRecord | null {
  try {
    const fields = JSON.parse(value.toString()) as
      { size: number; dataSeq: string; segments: [number, number, string, number, string][] };
    const segments = fields.segments.map(([offset, length, , , sha256]) =>
      ({ offset, length, sha256 }));
    const ends = [0, ...segments.map((s) => s.offset + s.length)];
    const isValid = segments.every((s, i) => typeof s.sha256 === 'string'
      && Number.isSafeInteger(s.offset)
      && Number.isSafeInteger(s.length) && s.length >= 0 && s.offset >= (ends[i] ?? 0)
      && s.offset + s.length <= fields.size);
    return isValid ? { ...fields, segments } : null;
  } catch {
    return null;
  }
}

/** The records of the current contents. fallocate changes the version, but not the data_seq. */
export function currentRecords(xattrs: Xattrs, inode: Inode): FileRecord[] {
  return [...xattrs].flatMap(([name, parts]) => {
    const version = recordVersion(name);
    const record = version === null ? null : parseRecord(valueOfParts(parts));
    return version !== null && record !== null && (version === inode.dataVersion
      || (version < inode.dataVersion && record.dataSeq === `${inode.dataSeq}`)) ? [record] : [];
  });
}

/**
 * Passes the bytes of a range of a file to `use`: pieces of data, and the lengths of holes.
 * @returns false if a block cannot be read, or `use` has rejected a piece of data
 */
function readRange(data: Device, written: readonly Extent[], from: number, to: number,
  use: (piece: Uint8Array | number) => boolean): boolean {
  const buffer = scratch ??= newBlock('large');
  let at = from;
  for (const { start, len, blkno } of written) {
    const first = Math.max(at, start * BLOCK_SM_SIZE);
    const end = Math.min(to, (start + len) * BLOCK_SM_SIZE);
    if (first >= end) continue;
    use(first - at);
    for (at = first; at < end;) {
      const skip = at % BLOCK_SM_SIZE;
      const bytes = Math.min(end - at, buffer.length - skip);
      try {
        data.readSync((blkno - start) * BLOCK_SM_SIZE + (at - skip),
          buffer.subarray(0, Math.ceil((skip + bytes) / BLOCK_SM_SIZE) * BLOCK_SM_SIZE));
      } catch {
        return false;
      }
      if (!use(buffer.subarray(skip, skip + bytes))) return false;
      at += bytes;
    }
  }
  use(to - at);
  return true;
}

function sha256Of(data: Device, written: readonly Extent[], from: number, to: number):
    string | null {
  const hash = createHash('sha256');
  const isRead = readRange(data, written, from, to, (piece) => {
    if (typeof piece !== 'number') hash.update(piece);
    else for (let n = piece; n > 0; n -= ZEROS.length) hash.update(ZEROS.subarray(0, n));
    return true;
  });
  return isRead ? hash.digest('hex') : null;
}

function matches(data: Device, extents: readonly Extent[], { segments }: FileRecord): boolean {
  const written = extents.filter((e) => e.blkno !== 0 && (e.flags & SEF_UNWRITTEN) === 0);
  const offline = extents.filter((e) => (e.flags & SEF_OFFLINE) !== 0);
  const isZero = (from: number, to: number): boolean => readRange(data, written, from, to,
    (piece) => typeof piece === 'number' || ZEROS.subarray(0, piece.length).equals(piece));
  let end = 0;
  for (const { offset, length, sha256 } of segments) {
    assert(offset >= end, 'the segments of a record ascend');
    if (!isZero(end, offset)) return false;
    end = offset + length;
    const overlaps = (e: Extent): boolean =>
      e.start * BLOCK_SM_SIZE < end && (e.start + e.len) * BLOCK_SM_SIZE > offset;
    if (offline.some(overlaps) && !written.some(overlaps)) continue;
    if (sha256Of(data, written, offset, end) !== sha256) return false;
  }
  return isZero(end, Infinity);
}

/** Whether the blocks of a file have the bytes that the archive manager has copied. */
export function hasArchivedBytes(data: Device, inode: Inode, xattrs: Xattrs,
  extents: readonly Extent[]): boolean {
  return currentRecords(xattrs, inode)
    .some((record) => record.size <= inode.size && matches(data, extents, record));
}

export const isLedger = (xattrs: Xattrs): boolean =>
  [...xattrs.keys()].some((name) => LEDGER_XATTR.test(name));

/** The part of the manager's state that a file with these paths is, if any. */
export function partAt(paths: readonly string[]): ArchivePart | undefined {
  if (paths.some((path) => LEDGER_PATH.test(path))) return 'ledger';
  return paths.some((path) => `${path}/`.startsWith(`/${STATE_DIR}/`)) ? 'state' : undefined;
}
