/**
 * Finds where to start reading in a sorted `LineFile`.
 *
 * It has one entry per step of that file, and keeps the entries in pages in a scratch file of its
 * own. Memory holds one key per page and a few pages: about 100,000 keys for 10^9 names.
 */
import type { Scratch } from '../../env/scratch.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { lowerBound } from '../../util/lower_bound.js';
import { LineFile } from './sorter.js';

const STEP_BYTES = 16 << 10;
const CACHED_PAGES = 64;
/** A walk alternates between a few directories. */
const CACHED_BATCHES = 8;

interface Mark {
  key: string;
  offset: number;
}

/** The position of the last mark that sorts before a key, or else 0. */
function before(marks: readonly Mark[], key: string): number {
  return Math.max(0, lowerBound(marks, (mark) => mark.key < key) - 1);
}

export class SparseIndex {
  private readonly file: LineFile;
  /** The first key of each page, and its offset in `file`. */
  private readonly pages: Mark[] = [];
  private readonly cache = new BoundedCache<number, Mark[]>(CACHED_PAGES);
  /** The first lines at an offset of the indexed file, and where they end. */
  private readonly batches =
    new BoundedCache<number, { lines: string[]; end: number }>(CACHED_BATCHES);
  private lastOffset = -Infinity;

  constructor(scratch: Scratch, private readonly stepBytes = STEP_BYTES) {
    this.file = new LineFile(scratch);
  }

  /** Call it for each line, in order. @returns whether it is time to `flush` */
  add(key: string, offset: number): boolean {
    if (offset < this.lastOffset + this.stepBytes) return false;
    this.lastOffset = offset;
    if (this.file.size >= (this.pages.at(-1)?.offset ?? -Infinity) + this.stepBytes) {
      // A slice of a line would keep its whole batch in memory.
      this.pages.push({ key: Buffer.from(key).toString(), offset: this.file.size });
    }
    return this.file.add(`${offset} ${key}`);
  }

  flush(): Promise<void> {
    return this.file.flush();
  }

  /** An offset before which no line has this key or a later one. */
  async offsetBefore(key: string): Promise<number> {
    const marks = await this.page(before(this.pages, key));
    return marks[before(marks, key)]?.offset ?? 0;
  }

  /** The lines of the indexed file from `offsetBefore`. Neighbouring keys share one read. */
  async *batchesFrom(indexed: LineFile, key: string):
  AsyncGenerator<readonly string[], void, undefined> {
    const start = await this.offsetBefore(key);
    let first = this.batches.get(start);
    if (first === undefined) {
      const lines = (await indexed.read(start).next()).value ?? [];
      first = { lines, end: lines.reduce((at, line) => at + Buffer.byteLength(line) + 1, start) };
      this.batches.set(start, first);
    }
    yield first.lines;
    yield* indexed.read(first.end);
  }

  close(): Promise<void> {
    this.batches.clear();
    return this.file.close();
  }

  private async page(number: number): Promise<Mark[]> {
    const cached = this.cache.get(number);
    if (cached !== undefined) return cached;
    const marks: Mark[] = [];
    const [start, end] = [this.pages[number]?.offset, this.pages[number + 1]?.offset];
    for await (const lines of this.file.read(start, end)) {
      for (const line of lines) {
        marks.push({ offset: parseInt(line, 10), key: line.slice(line.indexOf(' ') + 1) });
      }
    }
    this.cache.set(number, marks);
    return marks;
  }
}
