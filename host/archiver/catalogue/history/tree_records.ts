/**
 * The key ranges that the view asks the index for (`catalogue/index/records.ts`).
 *
 * Invariant: the id of a part begins with its number, so a range can bound an inode's lines by it.
 */
import { linesPrefix, namesPrefix, parseLineRecord } from '../index/records.js';
import type { KeyRange } from '../index/table.js';
import { prefixRange } from '../index/table.js';
import type { InodeLine, Link, Tombstone } from '../line.js';
import { decodeLine } from '../line.js';
import { numberDigits } from '../part.js';
import { typeOf } from '../../volume/file_type.js';

/** The lines of an inode in the parts with the numbers from `first` to `last`, on all timelines. */
export function lineRange(ino: number, first: number, last = Infinity): KeyRange {
  const prefix = linesPrefix(ino);
  const high = last === Infinity ? prefixRange(prefix)[1] : prefix + numberDigits(last + 1);
  return [prefix + numberDigits(first), high];
}

/** The records of one name in a directory, or of all its names. */
export const nameRange = (dir: number, name?: Buffer): KeyRange =>
  prefixRange(namesPrefix(dir, name));

export const lineOf = (record: string): InodeLine | Tombstone =>
  decodeLine(parseLineRecord(record).line);

/** The names that an inode has in a tree. A directory has only one. */
export function linksOf(line: InodeLine | Tombstone): readonly Link[] {
  if ('deleted' in line) return [];
  return typeOf(line) === 'directory' ? line.links.slice(0, 1) : line.links;
}
