/**
 * Turns the row of an inode into its catalogue line.
 *
 * A row from single calls is not atomic. A change between them moves the inode in the meta index,
 * so a later part describes it again. Even until then, the holes belong to the data version of the
 * line, or a rebuilt file would read as zeros.
 *
 * Any user can give an inode more xattrs or names than a line takes. It then gets an `incomplete`
 * line, with its ACLs and records, because the paths of other files can depend on it.
 */
import { isQuotaXattr } from '../state/charge_names.js';
import { isManagerXattr } from '../state/record.js';
import { UNVERIFIED, formerIn } from '../state/unverified.js';
import type { Row, RowParts } from '../volume/row.js';
import { ACLS, rowOf } from '../volume/row.js';
import { readPosix } from '../volume/row_pages.js';
import type { Inode, InodeStat, Volume } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';
import type { Hole, InodeLine, Xattr } from './line.js';
import { LINE_BYTES_MAX, ROOT_INO, SIZE_MAX, encodeLine, fitsLine } from './line.js';
import { recordsOf } from './records.js';

/** Further holes come back as zeros. */
const HOLES_MAX = 100_000;
/** What an incomplete line keeps of the names. */
const LINKS_MAX = 1000;
/** A longer line is not kept in memory for many inodes. */
export const LONG_LINE_BYTES = 4096;
const NO_TARGET = Buffer.alloc(0);

const isEssential = (name: string): boolean => ACLS.includes(name) || isManagerXattr(name);

/** Quota charges are derived from the inode, and an agent sets them again after a restore. */
const isInLine = (name: string, earlierBytes: number): boolean =>
  !isQuotaXattr(name) && (earlierBytes <= LINE_BYTES_MAX || isEssential(name));

export const hasHoles = ({ stat }: Pick<Row, 'stat'>): boolean =>
  (stat.onlineBlocks + stat.offlineBlocks) * BLOCK_BYTES !== roundUpToBlock(stat.size);

/** What `lineOf` needs, for a line without holes. */
export const HOLELESS_PARTS =
  { xattrs: isInLine, visible: true, links: true, target: true } satisfies RowParts;
export const LINE_PARTS = { extents: hasHoles, ...HOLELESS_PARTS } satisfies RowParts;

export interface Description {
  inode: InodeLine;
  line: string;
}

function xattrsOf(row: Row): Xattr[] {
  const xattrs: Xattr[] = [];
  let bytes = 0;
  for (const name of [...row.xattrs.keys()].sort()) {
    const value = isInLine(name, bytes) ? row.xattr(name) : null;
    if (value === null) continue;
    xattrs.push({ name: Buffer.from(name, 'latin1'), value });
    bytes += value.length;
  }
  return xattrs;
}

export function withEssentialXattrs(whole: InodeLine): InodeLine {
  const xattrs = whole.xattrs.filter(({ name }) => isEssential(name.toString('latin1')));
  return { ...whole, xattrs };
}

export function essentialsOf(whole: InodeLine): InodeLine {
  const links = whole.links.slice(0, LINKS_MAX);
  return { ...withEssentialXattrs(whole), incomplete: true, links };
}

export function fitted(whole: InodeLine): Description {
  const line = encodeLine(whole);
  if (fitsLine(line)) return { inode: whole, line };
  const inode = essentialsOf(whole);
  return { inode, line: encodeLine(inode) };
}

const sizeOf = ({ size, exactSize }: InodeStat): bigint => exactSize ?? BigInt(size);

function holesOf({ extents, stat }: Row): Hole[] {
  if (extents === null) return [];

  // Unlike a size, every multiple of a block is exact as a number.
  const block = BigInt(BLOCK_BYTES);
  const end = Number((sizeOf(stat) + block - 1n) / block * block);
  const holes: Hole[] = [];
  let at = 0;
  for (const { offset, length } of [...extents, { offset: end, length: 0 }]) {
    const start = Math.min(offset, end);
    // The last block of the largest file ends at 2^63.
    if (start > at) holes.push([BigInt(at), start - at > SIZE_MAX ? SIZE_MAX : BigInt(start - at)]);
    at = Math.max(at, offset + length);
  }
  return holes.slice(0, HOLES_MAX);
}

/** It may be too large for a line (`fitted`). @returns null without an inode that has a name */
export function lineOf(row: Row | null): InodeLine | null {
  if (row === null || (row.links.length === 0 && Number(row.ino) !== ROOT_INO)) return null;

  const { posix } = row;
  const stat = posix.type === 'file' || posix.type === 'directory' ? row.stat : null;
  const data = posix.type === 'file' ? stat : null;
  // The quarantine's chown would count as a revocation of the owner's access to earlier versions.
  const { mode, uid, gid } = (posix.uid === 0 ? formerIn(row.json(UNVERIFIED)) : null) ?? posix;
  const inode: InodeLine = {
    ino: Number(row.ino), mode, uid, gid, rdev: posix.rdev,
    atime: posix.atimeNs, mtime: posix.mtimeNs, ctime: posix.ctimeNs, crtime: stat?.crtimeNs ?? 0n,
    size: data === null ? 0n : sizeOf(data), version: data?.dataVersion ?? 0n,
    dataSeq: data?.dataSeq ?? 0n, project: stat?.projectId ?? 0n,
    retention: data?.retention ?? false, holes: hasHoles(row) ? holesOf(row) : [],
    xattrs: xattrsOf(row), target: row.target ?? NO_TARGET,
    links: row.links.map(({ dirIno, name }) => ({ dir: Number(dirIno), name })),
  };

  if (row.hasUnlistedXattrs) inode.incomplete = true;
  // The listing ioctl needs an open file, so only a batch call shows those of other inodes.
  if (stat === null && row.isAtomic) inode.listsHidden = true;
  if (data !== null && data.offlineBlocks > 0 && recordsOf(inode).length === 0) {
    inode.unrecorded = true;
  }
  return inode;
}

/** @returns null without an inode that has a name */
export function describeRow(row: Row | null): Description | null {
  const inode = lineOf(row);
  return inode && fitted(inode);
}

/** `describeRow` for an open inode. */
export async function describeOpen(volume: Volume, file: Inode, parts: RowParts = LINE_PARTS):
Promise<Description | null> {
  return describeRow(await rowOf(volume, file, parts));
}

/** For an error of reading a row: the inode may have been deleted while it was open. */
export async function unlessDeleted(volume: Volume, ino: bigint, e: unknown): Promise<null> {
  if (await readPosix(volume, ino) === null) return null;
  throw e;
}
