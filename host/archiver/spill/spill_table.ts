/**
 * A sorted table of text lines, which moves from memory to scratch files when it grows.
 *
 * Invariants
 *   - lines are added one at a time, and all of them before the first read
 *   - a small table creates no file, so a small archive needs no scratch space
 *   - a table that has lost lines, by an error or by its disposal, never reads as empty
 */
import type { Scratch } from '../../env/scratch.js';
import { assert } from '../../observe/errors.js';
import { LineFile, Sorter } from './sorter.js';
import { SparseIndex, firstFrom } from './sparse_index.js';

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

export class SpillTable implements AsyncDisposable {
  count = 0;
  private lines: string[] = [];
  private chars = 0;
  private disk: { sorter: Sorter; file: LineFile; index: SparseIndex } | null = null;
  private sealed: Promise<void> | null = null;
  private isClosed = false;
  /** After a failure, every later call throws its error. */
  private spilled: Promise<void> | undefined;

  constructor(private readonly spill: Spill) {}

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
  async add(text: string): Promise<void> {
    assert(this.sealed === null, 'a table is filled before it is read');
    const { scratch, chars } = this.spill;
    // A slice of a string would keep all of that string in memory.
    this.lines.push(Buffer.from(text).toString());
    this.count++;
    this.chars += text.length;
    if (scratch === undefined || this.chars < chars) return;
    const { sorter } = this.disk ??= { sorter: new Sorter(scratch, chars),
      file: new LineFile(scratch), index: new SparseIndex(scratch) };
    const lines = this.lines.splice(0);
    await this.spilled;
    for (const line of lines) if (sorter.add(line)) await (this.spilled = sorter.spill());
  }

  /** The lines with a prefix, without it, in ascending order. */
  async *scan(prefix: string): AsyncGenerator<string, void, undefined> {
    assert(prefix.length <= PREFIX_CHARS_MAX, 'the index has enough of each line');
    await (this.sealed ??= this.seal());
    const { disk } = this;
    for await (const lines of disk?.index.batchesFrom(disk.file, prefix) ?? [this.lines]) {
      for (let i = firstFrom(lines, prefix); i < lines.length; i++) {
        const line = lines[i] as string;
        if (!line.startsWith(prefix)) return;
        yield line.slice(prefix.length);
      }
    }
    assert(!this.isClosed, 'a table is not read after its disposal');
  }

  /** All lines in ascending order, and then disposes of the table. It needs no second file. */
  async *drain(): AsyncGenerator<string, void, undefined> {
    assert(this.sealed === null && !this.isClosed, 'a table is drained in place of other reads');
    await this.spilled;
    for await (const lines of this.disk?.sorter.sorted() ?? [this.lines.sort()]) yield* lines;
    await this[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    [this.isClosed, this.lines] = [true, []];
    await this.disk?.sorter.close();
    await this.disk?.file.close();
    await this.disk?.index.close();
  }

  private async seal(): Promise<void> {
    await this.spilled;
    this.lines.sort();
    if (this.disk === null || this.isClosed) return;
    const { sorter, file, index } = this.disk;
    for await (const lines of sorter.sorted()) {
      for (const line of lines) {
        if (index.add(line.slice(0, PREFIX_CHARS_MAX), file.size)) await index.flush();
        if (file.add(line)) await file.flush();
      }
    }
    await file.flush();
    await index.flush();
    await sorter.close();
  }
}
