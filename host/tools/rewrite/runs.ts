/**
 * An external merge sort of binary records. It is synchronous, as the source of `writeVolume` must
 * be, and allocates nothing per record.
 *
 *   record   first key f64 | second key f64 | third key f64 | total length u32 | payload
 *
 * Invariants
 *   - records with equal keys stay in the order in which they were added
 *   - memory holds one run while records are added, and a small buffer per run during a merge
 */
import type { SyncScratchFile } from '../../env/scratch.js';
import { assert } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';

const SECOND = 8;
const THIRD = 16;
const LENGTH = 24;
const HEADER_BYTES = 28;
const RUN_BYTES = 8 << 20;
/** This many runs are merged into one, so 8 TiB need buffers for at most twice as many. */
const RUNS_MAX = 1024;
const MERGE_BYTES = 16 << 20;
const READ_BYTES_MIN = 16 << 10;
const READ_BYTES_MAX = 1 << 20;

/** `Buffer.copy` allocates a view, which takes longer than copying this many bytes. */
const LOOP_BYTES_MAX = 192;

function copy(source: Buffer, from: number, to: number, target: Buffer, at: number): number {
  if (to - from > LOOP_BYTES_MAX) return source.copy(target, at, from, to);
  for (let i = from; i < to; i++) target[at + i - from] = source[i] as number;
  return to - from;
}

/** The records of one run, in memory. */
export class RunBuffer {
  bytes = Buffer.allocUnsafeSlow(64 << 10);
  view = viewOf(this.bytes);
  private size = 0;
  private starts: number[] = [];

  get isFull(): boolean {
    return this.size >= RUN_BYTES;
  }

  /** Begins a record without a payload. */
  begin(first: number, second: number, third = 0): void {
    const start = this.reserve(HEADER_BYTES);
    this.starts.push(start);
    this.view.setFloat64(start, first, true);
    this.view.setFloat64(start + SECOND, second, true);
    this.view.setFloat64(start + THIRD, third, true);
    this.view.setUint32(start + LENGTH, HEADER_BYTES, true);
  }

  /**
   * Appends arbitrary bytes to the last record. It can replace `bytes` and `view`.
   * @returns their offset
   */
  extend(length: number): number {
    const at = this.reserve(length);
    const start = this.starts[this.starts.length - 1] as number;
    this.view.setUint32(start + LENGTH, this.size - start, true);
    return at;
  }

  /** Returns the records in order, and empties the buffer. */
  take(): Uint8Array {
    const { bytes, view, starts } = this;
    const difference = (a: number, b: number): number =>
      view.getFloat64(a, true) - view.getFloat64(b, true);
    starts.sort((a, b) =>
      difference(a, b) || difference(a + SECOND, b + SECOND) || difference(a + THIRD, b + THIRD));

    // Records that are in order already are copied together.
    const sorted = Buffer.allocUnsafeSlow(this.size);
    let from = 0;
    let to = 0;
    let filled = 0;
    for (const start of starts) {
      if (start !== to) {
        filled += copy(bytes, from, to, sorted, filled);
        from = start;
      }
      to = start + view.getUint32(start + LENGTH, true);
    }
    bytes.copy(sorted, filled, from, to);

    this.size = 0;
    this.starts = [];
    return sorted;
  }

  private reserve(length: number): number {
    const { bytes, size } = this;
    if (size + length > bytes.length) {
      this.bytes = Buffer.allocUnsafeSlow(Math.ceil(1.5 * (size + length)));
      this.view = viewOf(this.bytes);
      bytes.copy(this.bytes, 0, 0, size);
    }
    this.size += length;
    return size;
  }
}

interface Run {
  file: SyncScratchFile;
  start: number;
  end: number;
}

/** The current record of one run. It is valid until the merge advances, and may be changed. */
export class RunRecord {
  first = 0;
  second = 0;
  third = 0;
  bytes: Buffer;
  view: DataView;
  /** The range of the payload in `bytes`. */
  at = 0;
  end = 0;
  private filled = 0;
  private offset: number;

  constructor(private readonly run: Run, readonly runNr: number, bufferBytes: number) {
    this.bytes = Buffer.allocUnsafeSlow(Math.min(bufferBytes, run.end - run.start));
    this.view = viewOf(this.bytes);
    this.offset = run.start;
  }

  /** @returns false at the end of the run */
  advance(): boolean {
    if (this.filled - this.end < HEADER_BYTES && !this.refill(HEADER_BYTES)) return false;
    const length = this.view.getUint32(this.end + LENGTH, true);
    if (this.filled - this.end < length) assert(this.refill(length), 'a run has whole records');

    this.first = this.view.getFloat64(this.end, true);
    this.second = this.view.getFloat64(this.end + SECOND, true);
    this.third = this.view.getFloat64(this.end + THIRD, true);
    this.at = this.end + HEADER_BYTES;
    this.end += length;
    return true;
  }

  private refill(length: number): boolean {
    const old = this.bytes;
    if (length > old.length) {
      this.bytes = Buffer.allocUnsafeSlow(length);
      this.view = viewOf(this.bytes);
    }

    const kept = old.copy(this.bytes, 0, this.end, this.filled);
    const added = Math.min(this.bytes.length - kept, this.run.end - this.offset);
    this.run.file.read(this.offset, this.bytes.subarray(kept, kept + added));
    this.offset += added;
    this.filled = kept + added;
    this.end = 0;
    return this.filled >= length;
  }
}

const compare = (a: RunRecord, b: RunRecord): number =>
  a.first - b.first || a.second - b.second || a.third - b.third || a.runNr - b.runNr;

/** A cursor over the records of several runs, in order. */
export class Merge {
  /** Undefined after the last record. */
  current: RunRecord | undefined;
  private readonly heap: RunRecord[];

  constructor(runs: readonly Run[]) {
    const share = Math.floor(MERGE_BYTES / Math.max(1, runs.length));
    const bufferBytes = Math.max(READ_BYTES_MIN, Math.min(READ_BYTES_MAX, share));
    this.heap = runs.map((run, nr) => new RunRecord(run, nr, bufferBytes))
      .filter((record) => record.advance()).sort(compare);
    this.current = this.heap[0];
  }

  /** @returns the new current record */
  advance(): RunRecord | undefined {
    const { heap } = this;
    const first = heap[0] as RunRecord;
    const moved = first.advance() ? first : heap.pop() as RunRecord;

    let at = 0;
    for (let child = 1; child < heap.length; child = 2 * at + 1) {
      const right = heap[child + 1];
      if (right !== undefined && compare(right, heap[child] as RunRecord) < 0) child++;
      if (compare(heap[child] as RunRecord, moved) > 0) break;
      heap[at] = heap[child] as RunRecord;
      at = child;
    }
    if (heap.length > 0) heap[at] = moved;
    this.current = heap[0];
    return this.current;
  }

  /** Whether the current record has these keys. */
  isAt(first: number, second: number, third?: number): boolean {
    const { current } = this;
    return current?.first === first && current.second === second &&
      (third === undefined || current.third === third);
  }

  /** Passes the records with a lower first key. @returns the next one if it has this key */
  seek(first: number): RunRecord | undefined {
    while (this.current !== undefined && this.current.first < first) this.advance();
    return this.current?.first === first ? this.current : undefined;
  }
}

function addCopy(buffer: RunBuffer, first: number, second: number, third: number,
  source: Buffer, from: number, to: number): void {
  buffer.begin(first, second, third);
  const at = buffer.extend(to - from);
  copy(source, from, to, buffer.bytes, at);
}

const NO_BYTES = Buffer.alloc(0);

export class Runs {
  private open = new RunBuffer();
  /** The runs that were merged from others, and the later ones. Each list has its own file. */
  private readonly merged: Run[] = [];
  private recent: Run[] = [];

  constructor(private readonly createFile: () => SyncScratchFile,
    private readonly runsMax = RUNS_MAX) {}

  /** Adds a record whose payload is a range of `source`. */
  add(first: number, second: number, third = 0, source: Buffer = NO_BYTES, from = 0, to = 0): void {
    addCopy(this.open, first, second, third, source, from, to);
    if (this.open.isFull) this.addRun(this.open.take());
  }

  /** @param sorted from `RunBuffer.take` */
  addRun(sorted: Uint8Array): void {
    if (sorted.length === 0) return;
    const run = this.startRun(this.recent);
    run.file.append(sorted);
    run.end += sorted.length;
    if (this.recent.length === this.runsMax) this.mergeRecent();
  }

  /** Writes the records that are still in memory. */
  flush(): void {
    this.addRun(this.open.take());
    this.open = new RunBuffer();
  }

  /** Several merges can be in progress at once. */
  merge(): Merge {
    this.flush();
    return new Merge([...this.merged, ...this.recent]);
  }

  close(): void {
    for (const runs of [this.merged, this.recent]) runs.splice(0)[0]?.file.close();
  }

  private startRun(runs: Run[]): Run {
    const last = runs.at(-1);
    const start = last?.end ?? 0;
    const run = { file: last?.file ?? this.createFile(), start, end: start };
    runs.push(run);
    return run;
  }

  private mergeRecent(): void {
    const run = this.startRun(this.merged);
    const buffer = new RunBuffer();
    const flush = (): void => {
      const bytes = buffer.take();
      run.file.append(bytes);
      run.end += bytes.length;
    };

    for (const merge = new Merge(this.recent); merge.current !== undefined; merge.advance()) {
      const { first, second, third, bytes, at, end } = merge.current;
      addCopy(buffer, first, second, third, bytes, at, end);
      if (buffer.isFull) flush();
    }
    flush();

    this.recent[0]?.file.close();
    this.recent = [];
  }
}
