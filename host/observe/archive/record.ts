/**
 * Decodes a file's records and its conflict mark, which both the archive manager and the daemon
 * read. `archiver/state/record.ts` has their format and their invariants.
 */
import {
  ARC, ARC_SEARCHABLE, countOf, decodeJson, listOf, malformed, sha256Of, textOf, u64Of,
} from './stored.js';

/** The file's bytes differed from a copy of the same version: {"since","kept":[RECORD,...]}. */
export const CONFLICT = `${ARC_SEARCHABLE}conflict`;
/** On an unnamed file: what the manager stages from it has matched the target's record. */
export const VERIFIED = 'scoutfs.hide.verified_stage';
export const RECORD = /^scoutfs\.hide\.arc\.(\d{1,20})(?:\.([1-9]\d{0,8}))?$/;

/** A range of a file, stored contiguously in a container. */
export interface Segment {
  offset: number;
  length: number;
  container: bigint;
  /** offset of the data in the container as first written; see `Copy.gaps` */
  at: number;
  /** hexadecimal */
  sha256: string;
}

export interface RecordId {
  version: bigint;
  generation: number;
}

/** Ranges outside all segments are holes. */
export interface FileRecord extends RecordId {
  size: number;
  dataSeq: bigint;
  /** The file's mtime when it was copied, for recovering this version after a later change. */
  mtimeNs?: bigint;
  segments: Segment[];
  /** Where its one segment was before a merge. That container stays for `keep`. */
  was?: Pick<Segment, 'container' | 'at'> | undefined;
  /** The file was still changing when this copy began, at this time (`agent/copy_overdue.ts`). */
  inconsistentMs?: number | undefined;
}

/** The value of the xattr `CONFLICT`. */
export interface Conflict {
  since: number;
  /** The names of the records that stay until an administrator decides, oldest first. */
  kept: string[];
}

/** @throws EUCLEAN */
export function decodeConflict(value: Uint8Array): Conflict {
  const f = decodeJson(value, CONFLICT);
  return { since: countOf(f['since'], CONFLICT),
    kept: listOf(f['kept'], CONFLICT).map((name) => textOf(name, CONFLICT)) };
}

export function recordName(id: RecordId): string {
  return `${ARC}${id.version}${id.generation === 0 ? '' : `.${id.generation}`}`;
}

/** @returns null for the name of any other xattr */
export function parseRecordName(name: string): RecordId | null {
  const [, version, generation = '0'] = RECORD.exec(name) ?? [];
  if (version === undefined) return null;
  return { version: BigInt(version), generation: Number(generation) };
}

/** @throws EUCLEAN */
export function decodeRecord(id: RecordId, value: Uint8Array): FileRecord {
  const what = `record ${recordName(id)}`;
  const fields = decodeJson(value, what);
  const size = countOf(fields['size'], what);
  let end = 0;
  const segments = listOf(fields['segments'], what).map((entry): Segment => {
    const [offset, length, container, at, sha256] = listOf(entry, what);
    const s = {
      offset: countOf(offset, what), length: countOf(length, what),
      container: u64Of(container, what), at: countOf(at, what), sha256: sha256Of(sha256, what),
    };
    if (s.offset < end || s.offset + s.length > size) throw malformed(`${what} has a bad range`);
    end = s.offset + s.length;
    return s;
  });
  const { mtime, was, inconsistent } = fields;
  return { version: id.version, generation: id.generation, size,
    dataSeq: u64Of(fields['dataSeq'], what), segments,
    ...inconsistent !== undefined && { inconsistentMs: countOf(inconsistent, what) },
    ...Array.isArray(was) && { was: { container: u64Of(was[0], what), at: countOf(was[1], what) } },
    ...typeof mtime === 'string' && /^-?\d{1,28}$/.test(mtime) ? { mtimeNs: BigInt(mtime) } : {} };
}

export function compareRecordIds(a: RecordId, b: RecordId): number {
  return a.version === b.version ? a.generation - b.generation : a.version < b.version ? -1 : 1;
}

/** The records among a file's hidden xattrs, latest first. */
export function recordIds(names: readonly string[]): RecordId[] {
  return names.flatMap((name) => parseRecordName(name) ?? [])
    .sort((a, b) => compareRecordIds(b, a));
}

/**
 * The record that online data of this version must match. During a conflict that is the oldest one
 * that it keeps, because a later generation has the bytes that are in doubt.
 * @param ids latest first
 */
export function recordToCheck(ids: readonly RecordId[], version: bigint, kept: readonly string[]):
RecordId | undefined {
  const generations = ids.filter((id) => id.version === version);
  return generations.findLast((id) => kept.includes(recordName(id))) ?? generations[0];
}
