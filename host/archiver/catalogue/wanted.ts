/**
 * Lets `findEarlier` serve any number of files with one reading of the history.
 *
 * Files that fit in memory are searched for in the parts themselves. More are divided into batches,
 * and each batch gets an excerpt of the parts, by a join in scratch files:
 *
 *   names     NAME 0 BATCH      a file of the batch has or had this directory entry or path
 *             NAME 1 LINE       a line with a record has it
 *   lines     LINE 0 BATCH      the batch needs the line
 *             LINE 1 TEXT       the line, with those of its ancestors
 *   excerpts  BATCH LINE TEXT
 *
 * Invariant: an excerpt has every line that the search would match or take a former name from. A
 * collision of hashes only adds lines, which the search ignores.
 */
import { ARC } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import type { PartLines } from './earlier.js';
import { decoded, linesOf } from './earlier.js';
import { InoBitmap } from './ino_set.js';
import type { InodeLine, Link } from './line.js';
import { encodeLine } from './line.js';
import type { Lineage } from './lineage.js';
import type { PartContents } from './part.js';
import type { ListedPart } from './part_store.js';
import { Rows } from '../spill/rows.js';
import { SORTABLE_DIGITS as DIGITS, sortable } from '../spill/sorter.js';
import type { Spill } from '../spill/spill_table.js';
import { SpillTable } from '../spill/spill_table.js';
import { replay } from './replay.js';

/** The Bloom filter then passes about 1% of the other names. */
const FILTER_BYTES_PER_FILE = 8;
const FILTER_BYTES_MAX = 128 << 20;
/** JSON text never has it. */
const SEPARATOR = '\x01';

/** With one character per byte in `path`. */
export type Name = Link & { path: string | null };

export interface WantedFile {
  ino: number;
  crtime: bigint;
  names: readonly Name[];
  /** A possibly inconsistent record with all its copies was found. */
  hasInconsistent: boolean;
}

export interface WantedOptions {
  spill: Spill;
  /** Files whose history is searched together; bounds memory. */
  searchFiles: number;
  warn: (message: string) => void;
}

export function namesOf(lines: PartLines, { links }: InodeLine): Name[] {
  return links.map((link) => ({ ...link, path: lines.pathOf(link) }));
}

export function unreadable(): Error {
  return errnoError('EAGAIN', 'nothing is deleted while a part of the catalogue cannot be read');
}

/** 52 bits. */
function hashOf(text: string): number {
  let [a, b] = [0x811c9dc5, 0x9e3779b9];
  for (let i = 0; i < text.length; i++) {
    a = Math.imul(a ^ (a >>> 15) ^ text.charCodeAt(i), 0x85ebca6b);
    b = Math.imul(b ^ (b >>> 13) ^ text.charCodeAt(i), 0xc2b2ae35);
  }
  return (a >>> 0) * 2 ** 20 + (b >>> 12);
}

const keysOf = (names: readonly Name[]): number[] => names.flatMap(({ dir, name, path }) =>
  [hashOf(`${dir} ${name.toString('latin1')}`), ...path === null ? [] : [hashOf(path)]]);

/** What the search needs of a line without a record. */
const outline = (inode: InodeLine): string => encodeLine({ ...inode, xattrs: [], holes: [],
  size: 0n, atime: 0n, mtime: 0n, ctime: 0n, version: 0n, dataSeq: 0n });

class BloomFilter {
  private readonly bytes: Uint8Array;

  constructor(files: number) {
    this.bytes = new Uint8Array(Math.min(FILTER_BYTES_MAX, FILTER_BYTES_PER_FILE * files));
  }

  add(hash: number): void {
    for (const bit of this.bitsOf(hash)) {
      this.bytes[bit >> 3] = (this.bytes[bit >> 3] ?? 0) | (1 << (bit & 7));
    }
  }

  mayHave(hash: number): boolean {
    return this.bitsOf(hash).every((bit) => ((this.bytes[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0);
  }

  private bitsOf(hash: number): number[] {
    return [hash, Math.floor(hash / 2 ** 21)].map((each) => each % (8 * this.bytes.length));
  }
}

/** For each line `KEY 1 VALUE`, the batches of the lines `KEY 0 BATCH`. */
async function* joined(table: SpillTable, keyChars: number):
AsyncGenerator<{ key: string; value: string; batch: string }, void, undefined> {
  let [key, batches] = ['', new Set<string>()];
  for await (const line of table.drain()) {
    if (line.slice(0, keyChars) !== key) [key, batches] = [line.slice(0, keyChars), new Set()];
    const value = line.slice(keyChars + 1);
    if (line[keyChars] === '0') batches.add(value);
    else for (const batch of batches) yield { key, value, batch };
  }
}

class Excerpts implements AsyncDisposable {
  /** The batches that some line with a record may match. */
  readonly matched = new Set<string>();
  private readonly inos = new InoBitmap();
  private readonly filter: BloomFilter;
  private readonly names: SpillTable;
  private readonly lines: SpillTable;
  private readonly excerpts: SpillTable;
  /** The parts that have added a line. */
  private readonly parts = new Map<ListedPart, Omit<PartContents, 'batches'> & { key: string }>();

  constructor(private readonly lineage: Lineage, private readonly files: number,
    private readonly o: WantedOptions) {
    this.filter = new BloomFilter(files);
    this.names = new SpillTable(o.spill);
    this.lines = new SpillTable(o.spill);
    this.excerpts = new SpillTable(o.spill);
  }

  /** It ascends with the hash of the inode number. */
  batchOf(ino: number): string {
    const batches = Math.ceil(this.files / this.o.searchFiles);
    return sortable(Math.floor(hashOf(String(ino)) / 2 ** 52 * batches));
  }

  async want(ino: number, names: readonly Name[]): Promise<void> {
    this.inos.add(ino);
    for (const { name } of names) this.filter.add(hashOf(JSON.stringify(name.toString())));
    for (const key of keysOf(names)) {
      this.filter.add(key);
      await this.names.add(`${sortable(key)}0${this.batchOf(ino)}`);
    }
  }

  /** Newest first, because a former name matches only in its own part and in older ones. */
  async read(): Promise<void> {
    const { lineage, o: { warn } } = this;
    const parts = replay(lineage, {
      order: 'newestFirst', warn,
      onUnreadable({ mayBeIntact }) { if (mayBeIntact) throw unreadable(); },
    });
    for await (const { listed, contents } of parts) {
      const lines = linesOf(contents, listed, warn);
      if (lines !== null) await this.readPart(listed, contents, lines);
    }
    for await (const { value, batch } of joined(this.names, DIGITS)) {
      this.matched.add(batch);
      await this.lines.add(`${value}0${batch}`);
    }
    if (this.matched.size === 0) return;
    for await (const { key, value, batch } of joined(this.lines, 2 * DIGITS)) {
      if (this.matched.has(batch)) await this.excerpts.add(batch + key + value);
    }
  }

  lineageFor(batch: string): Lineage {
    const excerpt = this.lineage.store.withReader(async (listed) => {
      const part = this.parts.get(listed);
      if (part === undefined) return null;
      const lines = new Set<string>();
      for await (const line of this.excerpts.scan(batch + part.key)) {
        for (const text of line.slice(DIGITS).split(SEPARATOR)) lines.add(text);
      }
      return { ...part, batches: () => [[...lines].reverse()] };
    });
    return this.lineage.readFrom(excerpt);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const table of [this.names, this.lines, this.excerpts]) await table[Symbol.asyncDispose]();
  }

  private async readPart(listed: ListedPart, part: PartContents, lines: PartLines): Promise<void> {
    const { filter, inos } = this;
    const key = sortable(this.parts.size);
    const outlines = new Map<InodeLine, string>();
    const keep = (nr: number, inode: InodeLine, text: string): Promise<void> => {
      this.parts.set(listed, { header: part.header, size: part.size, key });
      const [texts, dirs] = [[text], new Set(inode.links.map(({ dir }) => dir))];
      for (const ino of dirs) {
        const dir = lines.directory(ino);
        if (dir === null) continue;
        if (!outlines.has(dir)) outlines.set(dir, outline(dir));
        texts.push(outlines.get(dir) as string);
        for (const link of dir.links) dirs.add(link.dir);
      }
      return this.lines.add(`${key}${sortable(nr)}1${texts.join(SEPARATOR)}`);
    };
    for (const [nr, { ino, text }] of lines.files.entries()) {
      const inode = inos.has(ino) ? decoded(text) : null;
      if (inode === null) continue;
      await this.want(ino, namesOf(lines, inode));
      await this.lines.add(`${key}${sortable(nr)}0${this.batchOf(ino)}`);
      await keep(nr, inode, text.includes(ARC) ? text : outline(inode));
      if (text.includes(ARC)) this.matched.add(this.batchOf(ino));
    }
    for (const [nr, { ino, name, text }] of lines.files.entries()) {
      if (name !== null && !filter.mayHave(hashOf(name))) continue;
      const inode = text.includes(ARC) ? decoded(text) : null;
      if (inode === null) continue;
      const hits = keysOf(namesOf(lines, inode)).filter((each) => filter.mayHave(each));
      for (const hit of hits) await this.names.add(`${sortable(hit)}1${key}${sortable(nr)}`);
      if (hits.length > 0 && !inos.has(ino)) await keep(nr, inode, text);
    }
  }
}

export class WantedFiles implements AsyncDisposable {
  private readonly table: Rows<[hash: number], WantedFile>;

  constructor(private readonly lineage: Lineage, private readonly o: WantedOptions) {
    this.table = new Rows(o.spill);
  }

  add(file: WantedFile): Promise<void> {
    return this.table.add([hashOf(String(file.ino))], file);
  }

  /** The files, with the parts to search. It can omit files without any match. @throws EAGAIN */
  async *batches(): AsyncGenerator<[WantedFile[], Lineage], void, undefined> {
    const { lineage, o, table: { count } } = this;
    let files: WantedFile[] = [];
    if (count <= o.searchFiles) {
      for await (const file of this.table.under()) files.push(file);
      yield [files, lineage];
      return;
    }
    await using excerpts = new Excerpts(lineage, count, o);
    for await (const { ino, names } of this.table.under()) await excerpts.want(ino, names);
    await excerpts.read();
    let batch = '';
    for await (const file of this.table.under()) {
      if (excerpts.batchOf(file.ino) !== batch) {
        if (files.length > 0) yield [files, excerpts.lineageFor(batch)];
        [batch, files] = [excerpts.batchOf(file.ino), []];
      }
      if (excerpts.matched.has(batch)) files.push(file);
    }
    if (files.length > 0) yield [files, excerpts.lineageFor(batch)];
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.table[Symbol.asyncDispose]();
  }
}
