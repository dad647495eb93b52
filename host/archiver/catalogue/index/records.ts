/**
 * The records of the index, and how tables are made from parts and from other tables.
 *
 *   i INODE PART POSITION <tab> LINE       for each line
 *   n DIRECTORY NAME INODE PART <tab> d    for each of its links; `-` if it is not a directory
 *
 * PART is the id of a part. The other fields of a key are hexadecimal.
 *
 * Invariants
 *   - a table has all records of the parts in its footer, unless they are `flawed`, and no others
 *   - a record depends only on its own part, so no later event can make it wrong
 */
import type { Scratch } from '../../../env/scratch.js';
import { typeOf } from '../../volume/file_type.js';
import { decodeLine, isSafeName } from '../line.js';
import type { PartContents } from '../part.js';
import { encodeBase } from '../part.js';
import { validLines } from '../replay.js';
import { Sorter, merged, sortable } from '../../spill/sorter.js';
import type { IndexedPart, KeyRange, Table, TableWriter } from './table.js';
import { prefixRange } from './table.js';

/** The agent serves no waiter while it sorts this much. */
const SORT_CHARS = 2 << 20;

export const linesPrefix = (ino: number): string => `i ${sortable(ino)} `;

/** Without `name`, of all names in the directory. */
export const namesPrefix = (dir: number, name?: Buffer): string =>
  `n ${sortable(dir)} ${name === undefined ? '' : `${name.toString('hex')} `}`;

function fieldsOf(record: string): { key: string[]; value: string } {
  const tab = record.indexOf('\t');
  return { key: record.slice(0, tab).split(' '), value: record.slice(tab + 1) };
}

export function parseLineRecord(record: string): { part: string; position: string; line: string } {
  const { key: [, , part = '', position = ''], value } = fieldsOf(record);
  return { part, position, line: value };
}

export function parseNameRecord(record: string):
{ dir: number; name: Buffer; ino: number; isDirectory: boolean } {
  const { key: [, dir = '', name = '', ino = ''], value } = fieldsOf(record);
  return { dir: parseInt(dir, 16), name: Buffer.from(name, 'hex'), ino: parseInt(ino, 16),
    isDirectory: value === 'd' };
}

/** The id of the part that a record of either kind comes from. */
export function partOf(record: string): string {
  const tab = record.indexOf('\t');
  const end = record[0] === 'i' ? record.lastIndexOf(' ', tab) : tab;
  return record.slice(record.lastIndexOf(' ', end - 1) + 1, end);
}

/** Null for a line that no volume writes. */
function recordsOfLine(text: string, part: string, position: number): string[] | null {
  let line;
  try {
    line = decodeLine(text);
  } catch {
    return null;
  }
  const records = [`${linesPrefix(line.ino)}${part} ${sortable(position)}\t${text}`];
  if ('deleted' in line) return records;
  const rest = `${sortable(line.ino)} ${part}\t${typeOf(line) === 'directory' ? 'd' : '-'}`;
  for (const { dir, name } of line.links) {
    if (!isSafeName(name)) return null;
    records.push(namesPrefix(dir, name) + rest);
  }
  return records;
}

/** Before any of its lines is counted. */
export function asIndexed({ header, size }: PartContents): IndexedPart {
  const { id, previous, deferred } = header;
  return { id, previous, ...encodeBase(header), ...deferred && { deferred }, size, lines: 0,
    flawed: false };
}

/** Sorts the records of parts in scratch space. */
export class TableBuilder implements AsyncDisposable {
  readonly parts: IndexedPart[] = [];
  /** Of all records so far. */
  chars = 0;
  private readonly sorter: Sorter;

  constructor(scratch: Scratch, sortChars = SORT_CHARS) {
    this.sorter = new Sorter(scratch, sortChars);
  }

  /** How many there are so far. */
  get records(): number {
    return this.sorter.count;
  }

  async add(part: PartContents): Promise<void> {
    const indexed = asIndexed(part);
    this.parts.push(indexed);
    for (const line of validLines(part, () => { indexed.flawed = true; })) {
      const records = recordsOfLine(line, indexed.id, indexed.lines++);
      indexed.flawed ||= records === null;
      for (const record of records ?? []) {
        this.chars += record.length;
        if (this.sorter.add(record)) await this.sorter.spill();
      }
    }
  }

  /** @param check called between batches; it may throw */
  async finish(archive: string, writer: TableWriter, check?: () => void): Promise<Table> {
    for await (const records of this.sorter.sorted()) {
      check?.();
      await writer.add(records);
    }
    await this.sorter.close();
    return writer.finish(archive, this.parts);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.sorter.close();
  }
}

/** A table, and those of its parts that it is used for. */
export interface Share {
  table: Table;
  parts: ReadonlyMap<string, IndexedPart>;
}

/** See `Table.scanRanges`. */
export async function* scanShare({ table, parts }: Share, ranges: readonly KeyRange[]):
AsyncGenerator<string[], void, undefined> {
  const isWhole = parts.size === table.parts.length;
  for await (const batch of table.scanRanges(ranges)) {
    const records = isWhole ? batch : batch.filter((record) => parts.has(partOf(record)));
    if (records.length > 0) yield records;
  }
}

/** @param check called between batches; it may throw */
export async function mergeShares(archive: string, shares: readonly Share[], writer: TableWriter,
  check: () => void): Promise<Table> {
  for await (const records of merged(shares.map((share) => scanShare(share, [prefixRange('')])))) {
    check();
    await writer.add(records);
  }
  return writer.finish(archive,
    shares.flatMap(({ parts }) => [...parts.values()]).sort((a, b) => a.id < b.id ? -1 : 1));
}
