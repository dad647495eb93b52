/**
 * The *head* of a catalogue line: what the plan needs to know about an inode, as a record of
 * `rewrite/runs.ts`. Its keys are the inode number and the age of the line.
 *
 *   head        fixed fields | segments | references | pin owners | links
 *   segment     container u64 | at f64 | length f64        those of the current record
 *   reference   container u64 | bytes f64                  those of all records
 *   pin owner   uid f64
 *   link        directory f64 | value of its three entry items
 *
 * Invariant: the links ascend by directory, and have safe names.
 */
import { DT_DIR, Dirent } from '../../../core/format.js';
import { fingerprint, fnv1a32 } from '../../../core/hash.js';
import { dtOfMode } from '../../../tools/check/dir.js';
import { setNum } from '../../../tools/check/keys.js';
import type { InodeLine, Link } from '../../catalogue/line.js';
import type { RunBuffer, RunRecord } from '../../../tools/rewrite/runs.js';
import type { Segment } from '../../state/record.js';

/**
 * What a line shows by itself.
 * - `plain`: nothing about it needs a decision
 * - `undecided`: `rebuild` must decide about its contents or attributes
 * - `incomplete`: the same, because the line lacks xattrs or names
 * - `stray`: it has no name, or an unsafe one
 * - `invalid`: it cannot be decoded. Like that of a deletion, its head has only the kind.
 */
export const KIND =
  { deleted: 0, plain: 1, undecided: 2, incomplete: 3, stray: 4, invalid: 5 } as const;

const AT = { kind: 0, type: 1, names: 4, links: 8, segments: 12, references: 16, owners: 20,
  itemBytes: 24, dataSeq: 28, size: 36, project: 44, lineChars: 52, end: 56 };
const SEGMENT_BYTES = 24;
const REFERENCE_BYTES = 16;
const OWNER_BYTES = 8;
/** Offsets in a link. */
export const LINK = { entryBytes: 8, entry: 10 };
/** Offsets in the value of an entry item. */
export const ENTRY = { hashLow: 8, hashHigh: 12, pos: 16, type: 24, name: Dirent.size };

export interface HeadFields {
  kind: number;
  /** The number of names that a snapshot counts. */
  names: number;
  links: readonly Link[];
  segments: readonly Segment[];
  references: ReadonlyMap<bigint, number>;
  pinOwners: readonly number[];
  /** The space that the items of its body take in btree leaves. */
  itemBytes: number;
  lineChars: number;
}

export function putKind(out: RunBuffer, kind: number): void {
  const at = out.extend(1);
  out.bytes[at + AT.kind] = kind;
}

function putLink(out: RunBuffer, ino: number, type: number, { dir, name }: Link): void {
  const at = out.extend(LINK.entry + ENTRY.name + name.length);
  const { bytes, view } = out;
  view.setFloat64(at, dir, true);
  view.setUint16(at + LINK.entryBytes, ENTRY.name + name.length, true);

  const entry = at + LINK.entry;
  setNum(view, entry, ino);
  view.setUint32(entry + ENTRY.hashLow, fnv1a32(name), true);
  view.setUint32(entry + ENTRY.hashHigh, fingerprint(name), true);
  setNum(view, entry + ENTRY.pos, 0);
  // The type is followed by 7 bytes of padding.
  setNum(view, entry + ENTRY.type, type);
  bytes.set(name, entry + ENTRY.name);
}

export function putHead(out: RunBuffer, line: InodeLine, fields: HeadFields): void {
  const { links, segments, references, pinOwners } = fields;
  const type = dtOfMode(line.mode) as number;
  let at = out.extend(AT.end + SEGMENT_BYTES * segments.length +
    REFERENCE_BYTES * references.size + OWNER_BYTES * pinOwners.length);

  const { view } = out;
  view.setUint8(at + AT.kind, fields.kind);
  view.setUint8(at + AT.type, type);
  view.setUint32(at + AT.names, fields.names, true);
  view.setUint32(at + AT.links, links.length, true);
  view.setUint32(at + AT.segments, segments.length, true);
  view.setUint32(at + AT.references, references.size, true);
  view.setUint32(at + AT.owners, pinOwners.length, true);
  view.setUint32(at + AT.itemBytes, fields.itemBytes, true);
  view.setUint32(at + AT.lineChars, fields.lineChars, true);
  view.setFloat64(at + AT.dataSeq, Number(line.dataSeq), true);
  view.setFloat64(at + AT.size, Number(line.size), true);
  view.setBigUint64(at + AT.project, line.project, true);
  at += AT.end;

  for (const segment of segments) {
    view.setBigUint64(at, segment.container, true);
    view.setFloat64(at + 8, segment.at, true);
    view.setFloat64(at + 16, segment.length, true);
    at += SEGMENT_BYTES;
  }
  for (const [container, bytes] of references) {
    view.setBigUint64(at, container, true);
    view.setFloat64(at + 8, bytes, true);
    at += REFERENCE_BYTES;
  }
  for (const uid of pinOwners) {
    view.setFloat64(at, uid, true);
    at += OWNER_BYTES;
  }
  for (const link of links) putLink(out, line.ino, type, link);
}

const count = ({ view, at }: RunRecord, field: number): number => view.getUint32(at + field, true);
const real = ({ view, at }: RunRecord, field: number): number => view.getFloat64(at + field, true);

export const kindOf = (head: RunRecord): number => head.view.getUint8(head.at + AT.kind);
/** The type of its directory entries. */
export const entryTypeOf = (head: RunRecord): number => head.view.getUint8(head.at + AT.type);
export const isDirectory = (head: RunRecord): boolean => entryTypeOf(head) === DT_DIR;
export const nameCountOf = (head: RunRecord): number => count(head, AT.names);
export const itemBytesOf = (head: RunRecord): number => count(head, AT.itemBytes);
export const lineCharsOf = (head: RunRecord): number => count(head, AT.lineChars);
export const dataSeqOf = (head: RunRecord): number => real(head, AT.dataSeq);
export const sizeOf = (head: RunRecord): number => real(head, AT.size);
export const projectOf = (head: RunRecord): bigint =>
  head.view.getBigUint64(head.at + AT.project, true);

const referencesAt = (head: RunRecord): number =>
  head.at + AT.end + SEGMENT_BYTES * count(head, AT.segments);
const ownersAt = (head: RunRecord): number =>
  referencesAt(head) + REFERENCE_BYTES * count(head, AT.references);

/** The offset of the first link; `head.end` if there is none. */
export const firstLink = (head: RunRecord): number =>
  ownersAt(head) + OWNER_BYTES * count(head, AT.owners);
export const nextLink = ({ view }: RunRecord, link: number): number =>
  link + LINK.entry + view.getUint16(link + LINK.entryBytes, true);
export const dirOfLink = ({ view }: RunRecord, link: number): number => view.getFloat64(link, true);

export function segmentsOf(head: RunRecord): Segment[] {
  const { view } = head;
  const segments: Segment[] = [];
  for (let at = head.at + AT.end, end = referencesAt(head); at < end; at += SEGMENT_BYTES) {
    segments.push({ container: view.getBigUint64(at, true), at: view.getFloat64(at + 8, true),
      length: view.getFloat64(at + 16, true), offset: 0, sha256: '' });
  }
  return segments;
}

/** @param use gets the two halves of the container's id */
export function forEachReference(head: RunRecord,
  use: (high: number, low: number, bytes: number) => void): void {
  const { view } = head;
  for (let at = referencesAt(head), end = ownersAt(head); at < end; at += REFERENCE_BYTES) {
    use(view.getUint32(at + 4, true), view.getUint32(at, true), view.getFloat64(at + 8, true));
  }
}

export function addPinOwners(head: RunRecord, uids: Set<number>): void {
  for (let at = ownersAt(head), end = firstLink(head); at < end; at += OWNER_BYTES) {
    uids.add(head.view.getFloat64(at, true));
  }
}
