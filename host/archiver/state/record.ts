/**
 * The xattrs of a user's file: records, which state where its data is, and references, which keep
 * containers alive.
 *
 *   scoutfs.hide.arc.VERSION[.GENERATION]
 *       {"size":N,"dataSeq":"N","mtime":"NS","segments":[[offset,length,"CONTAINER",at,"SHA"],...],
 *        "was":["CONTAINER",at],"inconsistent":TIME}
 *   scoutfs.hide.srch.totl.arc.6386275.CONTAINER.0       bytes of this file in that container
 *
 * Invariants
 *   - a record is created once and never modified; its references are set before it
 *   - a record is removed only when a later one exists, or the file was seen online at a later
 *     version. Copying the same version again, because its copies were lost or its bytes changed,
 *     creates the next generation. A concurrent release thus never leaves a file without a record.
 *   - a record that `CONFLICT` names is never removed
 *   - a possibly inconsistent record never replaces a consistent one
 *   - a container holds at most one segment of a file
 */
import type { Conflict, FileRecord, RecordId, Segment } from '../../observe/archive/record.js';
import {
  CONFLICT, RECORD, compareRecordIds, decodeConflict, decodeRecord, parseRecordName, recordIds,
  recordName,
} from '../../observe/archive/record.js';
import { ARC, ARC_SEARCHABLE, TOTALS_ID } from '../../observe/archive/stored.js';
import type { RowParts, XattrRow } from '../volume/row.js';
import { xattrRowOf } from '../volume/row.js';
import type { Inode, InodeStat, XattrChange } from '../volume/volume.js';
import { isQuotaXattr } from './charge_names.js';
import { IN_RECOVERY, ON_FILE } from './xattrs.js';

export type { Conflict, FileRecord, RecordId, Segment };
export {
  CONFLICT, TOTALS_ID, compareRecordIds, decodeConflict, decodeRecord, parseRecordName, recordIds,
  recordName,
};

/** Earlier records that a file keeps while its latest one lacks a copy. */
const EARLIER_MAX = 3;
/** Why the last copy or stage failed: {"step","reason","at"}. */
export const FAILED = ON_FILE.failed.xattr;
/** The file was leased when a cursor came to it. */
export const BUSY = ON_FILE.busy.xattr;
/** A batch stage is pending. */
export const QUEUED = ON_FILE.queued.xattr;

const REFERENCE = ON_FILE.reference.xattr;
const COPIED = Object.entries(ON_FILE)
  .filter(([key]) => IN_RECOVERY[key as keyof typeof ON_FILE] === 'copied');

/** Where the data of a member is in its container. */
export type MemberRange = Pick<Segment, 'at' | 'length'>;

export function referenceName(container: bigint): string {
  return `${REFERENCE}${container}.0`;
}

/** Whether an xattr of a user's file belongs to the manager. */
export function isManagerXattr(name: string): boolean {
  return isQuotaXattr(name) || [ARC, ARC_SEARCHABLE, REFERENCE].some((p) => name.startsWith(p));
}

export const isCopiedByRecovery = (name: string): boolean =>
  COPIED.some(([, { xattr }]) => name.startsWith(xattr));

export function encodeRecord(r: FileRecord): Buffer {
  // The replacer of `encodeJson` is slow, and this runs twice for each copied file.
  return Buffer.from(JSON.stringify({
    size: r.size, dataSeq: String(r.dataSeq), mtime: r.mtimeNs?.toString(),
    segments: r.segments.map((s) => [s.offset, s.length, String(s.container), s.at, s.sha256]),
    was: r.was && [String(r.was.container), r.was.at], inconsistent: r.inconsistentMs,
  }));
}

export function hasSameBytes(a: FileRecord, b: FileRecord): boolean {
  return a.size === b.size && a.segments.length === b.segments.length && a.segments.every((s, i) =>
    s.sha256 === b.segments[i]?.sha256 && s.offset === b.segments[i].offset);
}

/** What `recordsIn` needs, and the xattr `CONFLICT`. */
export const RECORD_PARTS = {
  xattrs: (name: string): boolean => name === CONFLICT || RECORD.test(name),
} satisfies RowParts;

/** All records of a file, latest first. @throws EUCLEAN */
export function recordsIn(row: XattrRow): FileRecord[] {
  const records: FileRecord[] = [];
  for (const [name, xattr] of row.xattrs) {
    const id = parseRecordName(name);
    if (id !== null) records.push(decodeRecord(id, xattr.value));
  }
  return records.sort((a, b) => compareRecordIds(b, a));
}

export async function readRecords(file: Inode): Promise<FileRecord[]> {
  return recordsIn(await xattrRowOf(file, (name) => RECORD.test(name)));
}

/**
 * The record that describes a file's contents: that of its version, or else the one with its
 * `dataSeq`, because fallocate changes the version and leaves the data as it is.
 */
export function recordFor(records: readonly FileRecord[],
  stat: Pick<InodeStat, 'dataVersion' | 'dataSeq'>): FileRecord | null {
  return records.find((r) => r.version === stat.dataVersion)
    ?? records.find((r) => r.version < stat.dataVersion && r.dataSeq === stat.dataSeq) ?? null;
}

/** The names of the records that a conflict keeps. @throws EUCLEAN */
export function keptIn(row: XattrRow): string[] {
  const conflict = row.xattr(CONFLICT);
  return conflict === null ? [] : decodeConflict(conflict).kept;
}

export async function readConflict(file: Inode): Promise<Conflict | null> {
  const value = await file.getXattr(CONFLICT);
  return value && decodeConflict(value);
}

function referenceOf({ container, length }: Segment):
{ name: string; value: Buffer; create: boolean } {
  return { name: referenceName(container), value: Buffer.from(String(length)), create: true };
}

/** The references of records, except those in `names`. */
export function lackingReferences(records: readonly FileRecord[], names: readonly string[]):
NonNullable<XattrChange['set']> {
  return records.flatMap((record) => record.segments)
    .filter((s) => !names.includes(referenceName(s.container))).map(referenceOf);
}

/** Leaves existing xattrs as they are. @returns whether the last one is new */
async function createAll(file: Inode, xattrs: NonNullable<XattrChange['set']>): Promise<boolean> {
  let isNew = false;
  for (const { name, value } of xattrs) isNew = await file.setXattr(name, value, 'create');
  return isNew;
}

/** Sets `lackingReferences`. @returns whether there are any */
export async function setReferences(file: Inode, records: readonly FileRecord[],
  names: readonly string[] = []): Promise<boolean> {
  const lacking = lackingReferences(records, names);
  await createAll(file, lacking);
  return lacking.length > 0;
}

/** The references, then the record. */
export function xattrsOfRecord(record: FileRecord): NonNullable<XattrChange['set']> {
  return [...record.segments.map(referenceOf),
    { name: recordName(record), value: encodeRecord(record), create: true }];
}

/** @returns false when that record exists already */
export function createRecord(file: Inode, record: FileRecord): Promise<boolean> {
  return createAll(file, xattrsOfRecord(record));
}

/** @param others the records that stay; a resolved conflict leaves two with the same containers */
function ownReferences(record: FileRecord, others: readonly FileRecord[]): string[] {
  const used = new Set(others.flatMap(({ segments }) => segments.map((s) => s.container)));
  return record.segments.filter((s) => !used.has(s.container))
    .map((s) => referenceName(s.container));
}

/** @param others the records that stay */
export async function removeReferences(file: Inode, record: FileRecord,
  others: readonly FileRecord[]): Promise<void> {
  for (const name of ownReferences(record, others)) await file.removeXattr(name);
}

type LatestId = RecordId & Pick<FileRecord, 'inconsistentMs'>;

/**
 * The names of the records before `id`, each after those of its references. The caller saw `id` as
 * the file's current or online version before it read the row. `CONFLICT` names a record before the
 * next one exists, so even a row from single calls has that mark.
 * @param isComplete false while `id` lacks a copy. The oldest record, which had all of them, and
 *   the latest few then stay.
 * @param added the records that the same change creates
 */
export function xattrsBeforeIn(row: XattrRow, id: LatestId, isComplete = true,
  added: readonly FileRecord[] = []): string[] {
  const records = recordsIn(row);
  const kept = keptIn(row);
  const earlier = records
    .filter((r) => compareRecordIds(r, id) < 0 && !kept.includes(recordName(r)))
    .filter((r) => id.inconsistentMs === undefined || r.inconsistentMs !== undefined);
  const obsolete = isComplete ? earlier : earlier.slice(EARLIER_MAX - 1, -1);

  const others = [...added, ...records.filter((r) => !obsolete.includes(r))];
  const names = obsolete.flatMap((r) => [...ownReferences(r, others), recordName(r)]);
  return [...new Set(names)].filter((name) => row.xattrs.has(name));
}

export async function removeRecordsBefore(file: Inode, id: LatestId, isComplete = true):
Promise<void> {
  const row = await xattrRowOf(file, RECORD_PARTS.xattrs);
  for (const name of xattrsBeforeIn(row, id, isComplete)) await file.removeXattr(name);
}
