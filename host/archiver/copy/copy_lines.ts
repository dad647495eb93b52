/**
 * Describes files while they are copied, and stores their lines in the catalogue's journal once the
 * copies are confirmed. By then a file and its directories can be gone.
 */
import { ScoutfsError } from '../../observe/errors.js';
import { LINE_PARTS, LONG_LINE_BYTES, describeRow, essentialsOf, fitted, lineOf }
  from '../catalogue/describe.js';
import type { Description } from '../catalogue/describe.js';
import { storeBatch } from '../catalogue/journal.js';
import type { InodeLine } from '../catalogue/line.js';
import { ROOT_INO, encodeLine, withXattrs } from '../catalogue/line.js';
import { latin1 } from '../format/tar.js';
import type { FileRecord } from '../state/record.js';
import { hasSameBytes } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { Row } from '../volume/row.js';
import type { Read } from '../volume/row_pages.js';
import { rowPages } from '../volume/row_pages.js';
import type { XattrChange } from '../volume/volume.js';
import type { Candidate } from './candidate.js';

/** In units of a part's text. Beyond one unit, long lines become `incomplete`. */
const TEXT_PARTS_MAX = 3 / 2;

export interface Copied {
  file: Candidate;
  record: FileRecord;
  /** `xattrsOfRecord` */
  xattrs: NonNullable<XattrChange['set']>;
}

/** The usual file, whose line need not be encoded to know that it is not long. */
function isShort({ links, xattrs, holes }: InodeLine): boolean {
  return links.length === 1 && xattrs.length === 0 && holes.length === 0;
}

function withRecord(line: InodeLine | string, { record, xattrs }: Copied): string {
  if (typeof line === 'string') {
    return withXattrs(line, xattrs.map(({ name, value }) => [name, latin1(value)]));
  }

  const added = xattrs.map(({ name, value }) =>
    ({ name: Buffer.from(name, 'latin1'), value: Buffer.from(value) }));
  const others = line.xattrs.filter(({ name }) => !added.some((each) => each.name.equals(name)));
  return encodeLine({ ...line, xattrs: [...others, ...added],
    ...line.version !== record.version && { size: BigInt(record.size), holes: [] } });
}

export class CopyLines {
  /** As text, a line takes less memory. That is for a short one of the version that is copied. */
  private readonly files = new Map<bigint, InodeLine | string>();
  /** As text, because a name in a row keeps the whole reply of its batch call in memory. */
  private readonly directories = new Map<number, string | null>([[ROOT_INO, null]]);
  /** The directories that have an entry there, and are still to be read. */
  private readonly unread: bigint[] = [];
  private textBytes = 0;
  private readonly partTextBytes: number;

  constructor(private readonly ctx: Context) {
    this.partTextBytes = ctx.catalogue.limits.textBytes;
  }

  /** The container has to end, because even an `incomplete` line has its ACLs and many names. */
  get isFull(): boolean {
    return this.textBytes >= TEXT_PARTS_MAX * this.partTextBytes;
  }

  /** Call it before the last check that the file is unchanged. */
  async describe(row: Row, c: Candidate): Promise<void> {
    this.add(row, c);
    await this.describeAncestors();
  }

  /** Call `describeAncestors` soon afterwards. */
  add(row: Row, c: Candidate): void {
    const inode = lineOf(row);
    const line = inode === null || isShort(inode) ? inode : this.bounded(fitted(inode));
    if (line === null) return;
    const isFinal = isShort(line) && line.version === c.version;
    this.files.set(row.ino, isFinal ? encodeLine(line) : line);
    this.noteParents(line);
  }

  async describeAncestors(): Promise<void> {
    while (this.unread.length > 0) {
      for await (const page of rowPages(this.ctx, this.unread.splice(0), LINE_PARTS)) {
        for (const read of page) this.addDirectory(read);
      }
    }
  }

  /** Call it before the records are set. */
  async store(copies: readonly Copied[]): Promise<void> {
    const lines = copies.flatMap((copied) => {
      const { file: { ino, earlier }, record } = copied;
      const line = this.files.get(ino);
      // The line lacks the mark of a conflict, so possibly corrupt bytes would pass for good ones.
      const isConflict = earlier?.size === record.size && !hasSameBytes(earlier, record);
      return line === undefined || isConflict ? [] : withRecord(line, copied);
    });
    const [first] = copies;
    if (first === undefined || lines.length === 0) return;
    const directories = [...this.directories.values()].filter((line) => line !== null);
    const nowMs = this.ctx.now();
    await storeBatch(this.ctx.volume, first.record.segments[0]?.container ?? first.file.ino, nowMs,
      copies.reduce((min, { file }) => Math.min(min, file.sinceMs), nowMs),
      [...directories, ...lines]);
  }

  private addDirectory(read: Read): void {
    try {
      const line = this.bounded(describeRow(read.row));
      this.directories.set(Number(read.ino), line && encodeLine(line));
      if (line !== null) this.noteParents(line);
    } catch (e) {
      // The catalogue reports an unreadable directory. Its files are copied nevertheless.
      if (!(e instanceof ScoutfsError)) throw e;
    }
  }

  private noteParents({ links }: InodeLine): void {
    for (const { dir } of links) {
      if (this.directories.has(dir)) continue;
      this.directories.set(dir, null);
      this.unread.push(BigInt(dir));
    }
  }

  private bounded(found: Description | null): InodeLine | null {
    if (found === null) return null;
    const { length } = found.line;
    const isTooLong = length > LONG_LINE_BYTES && this.textBytes + length > this.partTextBytes;
    const { inode, line } = isTooLong ? fitted({ ...essentialsOf(found.inode), holes: [] }) : found;
    this.textBytes += line.length;
    return inode;
  }
}
