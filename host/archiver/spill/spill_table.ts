/**
 * A sorted table of text lines, which moves from memory to scratch files when it grows.
 *
 * Invariants
 *   - additions can overlap, but all of them end before the first read
 *   - a small table creates no file, unless it is `onDisk`
 *   - a table that has lost lines, by an error or by its disposal, never reads as empty
 */
import type { Scratch } from '../../env/scratch.js';
import { assert } from '../../observe/errors.js';
import { lowerBound } from '../../util/lower_bound.js';
import { LineFile, Sorter } from './sorter.js';
import { SparseIndex } from './sparse_index.js';

const PREFIX_CHARS_MAX = 40;

export interface Spill {
  /** Without it, as in simulations, every table stays in memory. */
  scratch: Scratch | undefined;
  /** What one table keeps in memory. */
  chars: number;
}

/** Sorts containers by the directory of their ledger, and then by age. */
export function containerPrefix(id: bigint): string {
  return `${directoryPrefix(Number(id & 0xffn))}${id.toString(16).padStart(16, '0')} `;
}

export const directoryPrefix = (dirNr: number): string => dirNr.toString(16).padStart(2, '0');

interface Disk {
  sorter: Sorter;
  file: LineFile;
  index: SparseIndex;
}

function newDisk(scratch: Scratch, runChars?: number): Disk {
  return { sorter: new Sorter(scratch, runChars), file: new LineFile(scratch),
    index: new SparseIndex(scratch) };
}

/** Gets all lines in ascending batches, and returns those that the table keeps. */
type Filter = (lines: string[]) => Promise<string[]>;

export class SpillTable implements AsyncDisposable {
  count = 0;
  private lines: string[] = [];
  private chars = 0;
  private disk: Disk | null = null;
  private keyOf: ((line: string) => string) | null = null;
  private sealed: Promise<void> | null = null;
  private isClosed = false;
  /** After a failure, every later call throws its error. */
  private spilled: Promise<void> | undefined;

  constructor(private readonly spill: Spill) {}

  /**
   * A table for a whole catalogue. It sorts in large runs, and keeps no lines in memory afterwards.
   * @param keyOf returns the start of a line; no prefix used to find that line may be longer
   */
  static onDisk(scratch: Scratch, keyOf: (line: string) => string): SpillTable {
    const table = new SpillTable({ scratch, chars: 0 });
    table.disk = newDisk(scratch);
    table.keyOf = keyOf;
    return table;
  }

  /** @returns this table; after an error of `fill` it is disposed of */
  async filledBy(fill: (table: this) => Promise<void>): Promise<this> {
    try {
      await fill(this);
      return this;
    } catch (e) {
      await this[Symbol.asyncDispose]();
      throw e;
    }
  }

  /** @param text has no newline */
  add(text: string): Promise<void> {
    // A slice of a string would keep all of that string in memory.
    return this.addAll([Buffer.from(text).toString()]);
  }

  /** Unlike `add`, it does not copy the texts. */
  async addAll(texts: Iterable<string>): Promise<void> {
    assert(this.sealed === null, 'a table is filled before it is read');
    const { scratch, chars } = this.spill;
    if (this.spilled !== undefined) await this.spilled;
    for (const text of texts) {
      this.lines.push(text);
      this.count++;
      this.chars += text.length;
      if (scratch === undefined || this.chars < chars) continue;

      const { sorter } = this.disk ??= newDisk(scratch, chars);
      for (const line of this.lines.splice(0)) {
        if (sorter.add(line)) await (this.spilled = sorter.spill());
      }
    }
  }

  /** Sorts the table now, instead of at the first read, and drops the lines that `filter` omits. */
  seal(filter: Filter): Promise<void> {
    assert(this.sealed === null, 'a table is filtered before it is read');
    return this.sealed = this.sort(filter);
  }

  /** The lines with a prefix, in ascending order. @param parse gets the whole line */
  async *scanAs<T>(prefix: string, parse: (line: string) => T | Promise<T>):
  AsyncGenerator<T, void, undefined> {
    assert(this.keyOf !== null || prefix.length <= PREFIX_CHARS_MAX,
      'the index has enough of each line');
    await (this.sealed ??= this.sort());
    const { disk } = this;
    for await (const lines of disk?.index.batchesFrom(disk.file, prefix) ?? [this.lines]) {
      for (let i = lowerBound(lines, (line) => line < prefix); i < lines.length; i++) {
        const line = lines[i] as string;
        if (!line.startsWith(prefix)) return;
        yield parse(line);
      }
    }
    assert(!this.isClosed, 'a table is not read after its disposal');
  }

  /** The lines with a prefix, without it, in ascending order. */
  scan(prefix: string): AsyncGenerator<string, void, undefined> {
    return this.scanAs(prefix, (line) => line.slice(prefix.length));
  }

  /** All lines in ascending order, and then disposes of the table. It needs no second file. */
  async *drain(): AsyncGenerator<string, void, undefined> {
    assert(this.sealed === null && !this.isClosed, 'a table is drained in place of other reads');
    await this.spilled;
    for await (const lines of this.disk?.sorter.sorted() ?? [this.lines.sort()]) yield* lines;
    await this[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.isClosed = true;
    this.lines = [];
    await this.disk?.sorter.close();
    await this.disk?.file.close();
    await this.disk?.index.close();
  }

  private async sort(filter?: Filter): Promise<void> {
    await this.spilled;
    if (this.disk === null || this.isClosed) {
      this.lines.sort();
      if (filter !== undefined) this.lines = await filter(this.lines);
      return;
    }

    const { sorter, file, index } = this.disk;
    for await (const lines of sorter.sorted()) {
      const kept = filter === undefined ? lines : await filter(lines);
      for (const line of kept) {
        const key = this.keyOf?.(line) ?? line.slice(0, PREFIX_CHARS_MAX);
        if (index.add(key, file.size)) await index.flush();
        if (file.add(line)) await file.flush();
      }
    }
    await file.flush();
    await index.flush();
    await sorter.close();
  }
}
