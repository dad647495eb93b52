/**
 * Files of text lines in scratch space, and an external merge sort over them.
 *
 * Memory is bounded by one run while lines are added, and by one small buffer per run while they
 * are merged, for at most 1,024 runs at a time. Lines contain no newline.
 *
 * Invariant: lines can be added during a write. Writes queue, and all fail after a failed one.
 */
import type { Scratch, ScratchFile } from '../../env/scratch.js';
import { assert } from '../../observe/errors.js';

const RUN_CHARS = 16 << 20;
const RUNS_MAX = 1024;
const WRITE_CHARS = 256 << 10;
const READ_BYTES = 32 << 10;
const BATCH_LINES = 256;
export const SORTABLE_DIGITS = 14;

/** A safe integer as hexadecimal text that sorts like the number. */
export const sortable = (n: number): string => n.toString(16).padStart(SORTABLE_DIGITS, '0');

/** An append-only file of lines. */
export class LineFile {
  /** The offset of the next line. */
  size = 0;
  private pending = '';
  private file: ScratchFile | null = null;
  private flushed = Promise.resolve();

  constructor(private readonly scratch: Scratch) {}

  /** @returns whether it is time to `flush` */
  add(line: string): boolean {
    this.pending += `${line}\n`;
    this.size += Buffer.byteLength(line) + 1;
    return this.pending.length >= WRITE_CHARS;
  }

  flush(): Promise<void> {
    const text = this.pending;
    if (text === '') return this.flushed;

    this.pending = '';
    return this.flushed = this.flushed.then(async () => {
      this.file ??= await this.scratch.create();
      await this.file.append(Buffer.from(text));
    });
  }

  /** The lines between two line offsets, in batches that are never empty. */
  async *read(start = 0, end = this.size): AsyncGenerator<string[], void, undefined> {
    assert(this.pending === '', 'a line file is flushed before it is read');
    await this.flushed;

    let partial: Buffer[] = [];
    for (let at = start; at < end && this.file !== null; at += READ_BYTES) {
      const chunk = await this.file.read(at, Math.min(READ_BYTES, end - at));
      const cut = chunk.lastIndexOf(0x0a);
      if (cut < 0) {
        partial.push(chunk);
        continue;
      }
      yield Buffer.concat([...partial, chunk.subarray(0, cut)]).toString().split('\n');
      partial = [chunk.subarray(cut + 1)];
    }
  }

  async close(): Promise<void> {
    await this.file?.close();
    this.file = null;
  }
}

interface Run {
  line: string;
  batch: string[];
  index: number;
  batches: AsyncIterator<string[], void>;
}

/** Restores the heap order after the first run has advanced or was replaced. */
function siftDown(heap: Run[]): void {
  const moved = heap[0];
  if (moved === undefined) return;
  let at = 0;
  for (;;) {
    const [left, right] = [heap[2 * at + 1], heap[2 * at + 2]];
    const child = right !== undefined && left !== undefined && right.line < left.line
      ? right : left;
    if (child === undefined || moved.line <= child.line) break;
    heap[at] = child;
    at = 2 * at + (child === left ? 1 : 2);
  }
  heap[at] = moved;
}

/** Merges ascending sequences of lines. No batch is empty, in the sources or in the result. */
export async function* merged(sources: readonly AsyncIterator<string[], void>[]):
AsyncGenerator<string[], void, undefined> {
  const heap: Run[] = [];
  for (const batches of sources) {
    const { value: batch } = await batches.next();
    if (batch !== undefined) heap.push({ line: batch[0] ?? '', batch, index: 0, batches });
  }
  heap.sort((a, b) => a.line < b.line ? -1 : 1);
  let out: string[] = [];
  for (let run = heap[0]; run !== undefined; run = heap[0]) {
    out.push(run.line);
    const isDrained = ++run.index === run.batch.length;
    // Yielding before each read keeps a batch small when its lines are long.
    if (isDrained || out.length === BATCH_LINES) {
      yield out;
      out = [];
    }
    if (isDrained) {
      run.batch = (await run.batches.next()).value ?? [];
      run.index = 0;
    }
    const line = run.batch[run.index];
    if (line !== undefined) {
      run.line = line;
    } else {
      const last = heap.pop();
      if (last !== undefined && last !== run) heap[0] = last;
    }
    siftDown(heap);
  }
}

export class Sorter implements AsyncDisposable {
  count = 0;
  private lines: string[] = [];
  private chars = 0;
  private file: LineFile;
  private runEnds: number[] = [];
  private spilled = Promise.resolve();

  constructor(private readonly scratch: Scratch, private readonly runChars = RUN_CHARS,
    private readonly runsMax = RUNS_MAX) {
    this.file = new LineFile(scratch);
  }

  /** @returns whether it is time to `spill` */
  add(line: string): boolean {
    this.count++;
    this.lines.push(line);
    this.chars += line.length;
    return this.chars >= this.runChars;
  }

  spill(): Promise<void> {
    const { lines } = this;
    this.lines = [];
    this.chars = 0;
    return this.spilled = this.spilled.then(() => this.writeRun(lines));
  }

  /** All lines in ascending order, in batches. */
  async *sorted(): AsyncGenerator<string[], void, undefined> {
    await this.spill();
    while (this.runEnds.length > this.runsMax) await this.mergeRuns();
    yield* merged(this.runs());
  }

  async close(): Promise<void> {
    await this.file.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  private async writeRun(lines: string[]): Promise<void> {
    for (const line of lines.sort()) if (this.file.add(line)) await this.file.flush();
    await this.file.flush();
    this.runEnds.push(this.file.size);
  }

  private runs(): AsyncIterator<string[], void>[] {
    return this.runEnds.map((end, i) => this.file.read(this.runEnds[i - 1] ?? 0, end));
  }

  /** Replaces each `runsMax` runs with one, in a new file. */
  private async mergeRuns(): Promise<void> {
    const [runs, old] = [this.runs(), this.file];
    [this.file, this.runEnds] = [new LineFile(this.scratch), []];
    try {
      while (runs.length > 0) {
        for await (const lines of merged(runs.splice(0, this.runsMax))) {
          for (const line of lines) if (this.file.add(line)) await this.file.flush();
        }
        this.runEnds.push(this.file.size);
      }
      await this.file.flush();
    } finally {
      await old.close();
    }
  }
}
