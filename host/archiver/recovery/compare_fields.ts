/**
 * Compares every field of a rebuilt inode with the catalogue line that it was made from.
 *
 * A rebuild gives each inode another `data_seq`, and may give it another number. It restores ctime
 * and crtime only for files and directories.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Hole, InodeLine } from '../catalogue/line.js';
import { couldRecord, currentRecord, hasData, xattrMap } from '../catalogue/records.js';
import { restoredXattrs } from '../restore/attributes.js';
import { holesOf, recordXattrs } from '../restore/contents.js';
import { contentsOf } from '../restore/versions.js';
import { isPinName, withNext } from '../state/file_pins.js';
import type { FileRecord } from '../state/record.js';
import { CONFLICT, parseRecordName, recordName } from '../state/record.js';
import { ON_FILE } from '../state/xattrs.js';
import { typeOf } from '../volume/file_type.js';
import { roundUpToBlock } from '../volume/volume.js';

const ALWAYS = ['mode', 'uid', 'gid', 'rdev', 'size', 'atime', 'mtime', 'project', 'retention',
  'target'] as const;
/** The system labels new inodes by itself. */
const SYSTEM_XATTR = 'security.selinux';

const locatesData = (name: string): boolean =>
  name === CONFLICT || name.startsWith(ON_FILE.reference.xattr) || parseRecordName(name) !== null;

function differingNames(a: ReadonlyMap<string, Buffer>, b: ReadonlyMap<string, Buffer>): string[] {
  return [...new Set([...a.keys(), ...b.keys()])]
    .filter((name) => !isDeepStrictEqual(a.get(name), b.get(name)));
}

function comparableXattrs(inode: InodeLine): Map<string, Buffer> {
  const xattrs = restoredXattrs(inode, 'recovery');

  // A pin has a position in its directory, whose entries are new.
  for (const [name, value] of typeOf(inode) === 'directory' ? xattrs : []) {
    if (isPinName(name)) xattrs.set(name, withNext(value, 0n));
  }
  return xattrs;
}

/** Ascending and merged, up to the last block of the file. */
function mergedHoles(holes: Iterable<Hole>, size: bigint): [start: number, end: number][] {
  const merged: [number, number][] = [];
  for (const [offset, length] of [...holes].sort(([a], [b]) => Number(a - b))) {
    const start = Number(offset);
    const end = Math.min(Number(offset + length), roundUpToBlock(Number(size)));
    const last = merged.at(-1);

    if (last !== undefined && start <= last[1]) last[1] = Math.max(last[1], end);
    else if (start < end) merged.push([start, end]);
  }
  return merged;
}

const copyOf = (record: FileRecord): string =>
  [recordName(record), ...record.segments.map(({ container }) => container)].join();

function differingContents(own: InodeLine, line: InodeLine, mayHaveOtherCopy: boolean): string[] {
  const record = currentRecord(line);
  if (record === null || !hasData(line)) return [];

  const ownRecord = currentRecord(own);
  if (ownRecord === null) return ['record'];

  const fields = own.version === line.version ? [] : ['data version'];
  const holes = mergedHoles(holesOf(line, ownRecord), line.size);
  if (!isDeepStrictEqual(mergedHoles(own.holes, own.size), holes)) fields.push('holes');
  if (mayHaveOtherCopy && copyOf(ownRecord) !== copyOf(record)) return fields;

  const wanted = new Map(recordXattrs(contentsOf({ line, record }, line), own.dataSeq));
  const found = new Map([...xattrMap(own)].filter(([name]) => locatesData(name)));
  return [...fields, ...differingNames(found, wanted).map((name) => `xattr ${name}`)];
}

/**
 * The names of the fields that differ, apart from the links.
 * @param mayHaveOtherCopy `restore/versions.ts` can have chosen another copy of the same contents
 */
export function differingFields(own: InodeLine, line: InodeLine, mayHaveOtherCopy: boolean):
string[] {
  const hasAllTimes = typeOf(line) === 'file' || typeOf(line) === 'directory';
  const fields = [...ALWAYS, ...hasAllTimes ? ['ctime', 'crtime'] as const : []]
    .filter((field) => !isDeepStrictEqual(own[field], line[field]));

  const xattrs = differingNames(comparableXattrs(own), comparableXattrs(line))
    .filter((name) => name !== SYSTEM_XATTR && couldRecord(own, name));

  return [...fields, ...xattrs.map((name) => `xattr ${name}`),
    ...differingContents(own, line, mayHaveOtherCopy)];
}
