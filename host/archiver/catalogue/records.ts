/**
 * Interprets the xattrs in a catalogue line: where the data of a file is, and who has access.
 */
import type { FileRecord, RecordId } from '../state/record.js';
import { compareRecordIds, decodeRecord, parseRecordName, recordFor } from '../state/record.js';
import { typeOf } from '../volume/file_type.js';
import type { InodeLine } from './line.js';

export const ACCESS_ACL = 'system.posix_acl_access';
const ALL_MAY_ENTER = 0o111;
const HIDDEN = /^scoutfs\.((srch|totl|indx)\.)*hide\./;

/** By names with one character per byte. */
export function xattrMap({ xattrs }: Pick<InodeLine, 'xattrs'>): Map<string, Buffer> {
  return new Map(xattrs.map(({ name, value }) => [name.toString('latin1'), value]));
}

/** Whether the line would have an xattr of this name if its inode had one. */
export function couldRecord(inode: InodeLine, name: string): boolean {
  return inode.listsHidden === true || !HIDDEN.test(name) ||
    typeOf(inode) === 'file' || typeOf(inode) === 'directory';
}

/** Whether some user may be unable to enter a directory. */
export function isBarrier(directory: Pick<InodeLine, 'mode' | 'xattrs'>): boolean {
  const isOpen = (directory.mode & ALL_MAY_ENTER) === ALL_MAY_ENTER;
  return !isOpen || xattrMap(directory).has(ACCESS_ACL);
}

/** What decides the access to an inode, as text for a comparison. */
export function permissionsOf(inode: Pick<InodeLine, 'mode' | 'uid' | 'gid' | 'xattrs'>): string {
  const acl = xattrMap(inode).get(ACCESS_ACL);
  return [inode.mode, inode.uid, inode.gid, acl?.toString('hex')].join();
}

/**
 * The records of a file, latest first. A malformed one locates no data and is left out.
 * @param before selects the records that are earlier than this one
 */
export function recordsOf(inode: InodeLine, before?: RecordId): FileRecord[] {
  return inode.xattrs.flatMap(({ name, value }) => {
    const id = parseRecordName(name.toString('latin1'));
    if (id === null || (before !== undefined && compareRecordIds(id, before) >= 0)) return [];
    try {
      return [decodeRecord(id, value)];
    } catch {
      return [];
    }
  }).sort((a, b) => compareRecordIds(b, a));
}

export function containersOf(inode: InodeLine): bigint[] {
  return recordsOf(inode).flatMap(({ segments }) => segments.map((s) => s.container));
}

/** The record of the contents that the line describes; null if they were not yet copied. */
export function currentRecord(inode: InodeLine): FileRecord | null {
  return recordFor(recordsOf(inode), { dataVersion: inode.version, dataSeq: inode.dataSeq });
}

/** Whether a regular file has any block, so that it cannot come back without a record. */
export function hasData({ size, holes: [first] }: InodeLine): boolean {
  return size > 0n && !(first?.[0] === 0n && first[1] >= size);
}

/** Whether a line is of a file whose contents have no copy. */
export function isUncopied(inode: InodeLine): boolean {
  return typeOf(inode) === 'file' && hasData(inode) && currentRecord(inode) === null;
}

export function isWrittenAfter({ crtime, ctime, mtime }: InodeLine, timeMs: number): boolean {
  const isAfter = (ns: bigint): boolean => ns / 1_000_000n > timeMs;
  return isAfter(crtime) || (isAfter(mtime) && isAfter(ctime));
}
