/**
 * A set of data blocks, to verify that each block has exactly one owner.
 *
 * Data blocks are many and come in runs. Each chunk of 128 MiB has a header, and a body in the
 * smallest form that it has not outgrown:
 *
 *   header     form 1 | pad 1 | runs, or bits that are set 2 | row of the body 4
 *   EMPTY, FULL   no body
 *   1 to 8        a list of up to 2^form runs: start 2 | end 2
 *   BITMAP        4 KiB
 *
 * Invariant: the runs of a list ascend, and neither overlap nor touch. Spec: alloc.md 9.1.
 */
import { DATA_DEV_START_BLKNO } from '../../core/format.js';
import { popcount } from './accounting.js';
import type { MemoryBudget } from './memory.js';
import { Table } from './table.js';

const CHUNK_BLOCKS = 32768;
const HEADER_BYTES = 8;
const COUNT_OFFSET = 2;
const ROW_OFFSET = 4;
const RUN_BYTES = 4;
const EMPTY = 0;
const BITMAP = 9;
const FULL = 10;
const WHAT = 'the map of data blocks';

type Run = [start: number, len: number];

/** The bodies of one form. A free row holds the number of the next free one. */
class Pool extends Table {
  private firstFree = -1;

  /** @returns a row of zeros */
  take(): number {
    const row = this.firstFree;
    if (row === -1) return this.push(0);
    this.firstFree = this.get(row);
    this.bytes(row).fill(0);
    return row;
  }

  free(row: number): void {
    this.set(row, 0, this.firstFree);
    this.firstFree = row;
  }
}

/** A decoded header, and the location of its body. */
interface Chunk {
  form: number;
  count: number;
  row: number;
  v: DataView;
  o: number;
}

const startOf = ({ v, o }: Chunk, i: number): number => v.getUint16(o + i * RUN_BYTES);
const endOf = ({ v, o }: Chunk, i: number): number => v.getUint16(o + i * RUN_BYTES + 2);

/** The number of runs with an end below `at`. */
function runsBefore(c: Chunk, at: number): number {
  let low = 0;
  for (let high = c.count; low < high;) {
    const middle = (low + high) >>> 1;
    if (endOf(c, middle) < at) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** The first block of `from .. to - 1` in the wanted state; `to` if there is none. */
function seek(c: Chunk, from: number, to: number, isMarked: boolean): number {
  if (c.form !== BITMAP) {
    const i = runsBefore(c, from + 1);
    const start = i < c.count ? startOf(c, i) : CHUNK_BLOCKS;
    if (isMarked) return Math.min(to, Math.max(from, start));
    return i < c.count && start <= from ? Math.min(to, endOf(c, i)) : from;
  }
  for (let b = from; b < to; b = (b | 31) + 1) {
    const bits = (c.v.getInt32(c.o + (b >>> 5) * 4) ^ (isMarked ? 0 : -1)) >>> (b & 31);
    if (bits !== 0) return Math.min(to, b + 31 - Math.clz32(bits & -bits));
  }
  return to;
}

function setBits(c: Chunk, from: number, to: number): void {
  for (let b = from; b < to; b = (b | 31) + 1) {
    const at = c.o + (b >>> 5) * 4;
    const mask = (-1 >>> (32 - Math.min(32, to - b))) << (b & 31);
    c.count += popcount(mask & ~c.v.getInt32(at));
    c.v.setInt32(at, c.v.getInt32(at) | mask);
  }
}

/** Marks `from .. to - 1`. @returns false if the list has no room for another run */
function add(c: Chunk, from: number, to: number): boolean {
  if (c.form === BITMAP) {
    setBits(c, from, to);
    return true;
  }
  const { v, o, count } = c;
  const first = runsBefore(c, from);
  let next = first;
  for (; next < count && startOf(c, next) <= to; next++) {
    from = Math.min(from, startOf(c, next));
    to = Math.max(to, endOf(c, next));
  }
  if (next === first && count === 1 << c.form) return false;
  if (next !== first + 1 && next < count) {
    new Uint32Array(v.buffer, o, 1 << c.form).copyWithin(first + 1, next, count);
  }
  v.setUint16(o + first * RUN_BYTES, from);
  v.setUint16(o + first * RUN_BYTES + 2, to);
  c.count += first + 1 - next;
  return true;
}

export class DataMap {
  private readonly headers: Table;
  private readonly pools: Pool[] = [];

  /** @param off for walks that do not account for data: nothing is marked */
  constructor(readonly totalBlocks: number, readonly memory: MemoryBudget,
    private readonly off = false) {
    this.headers = new Table(HEADER_BYTES, memory, WHAT);
  }

  /**
   * Marks blocks `start .. start + len - 1`, which must lie inside the device.
   * @returns the first of them that was marked before, or -1
   */
  mark(start: number, len: number): number {
    if (this.off) return -1;
    let clash = -1;
    for (let at = start, end = start + len; at < end;) {
      const nr = Math.floor(at / CHUNK_BLOCKS);
      const base = nr * CHUNK_BLOCKS;
      const to = Math.min(end - base, CHUNK_BLOCKS);
      const hit = this.markChunk(nr, at - base, to);
      if (hit < to && clash === -1) clash = base + hit;
      at = base + to;
    }
    return clash;
  }

  /** As `mark`, without the blocks that `except` has. */
  markExcept(start: number, len: number, except: DataMap | undefined): number {
    if (except === undefined || this.off) return this.mark(start, len);
    return Array.from(except.runs(start, start + len, false), (run) => this.mark(...run))
      .find((clash) => clash !== -1) ?? -1;
  }

  hasAll(start: number, len: number): boolean {
    return this.runs(start, start + len, false).next().done === true;
  }

  /** Whether any of the blocks `start .. start + len - 1` is marked. */
  hasAny(start: number, len: number): boolean {
    return this.marked(start, start + len).next().done !== true;
  }

  /** The runs of marked blocks in `start .. end - 1`. A run may be split into pieces. */
  marked(start: number, end: number): Generator<Run> {
    return this.runs(start, end, true);
  }

  /** As `marked`, for the other blocks of the whole device. */
  unmarked(): Generator<Run> {
    return this.runs(0, this.off ? 0 : Infinity, false);
  }

  private *runs(start: number, end: number, isMarked: boolean): Generator<Run> {
    end = Math.min(end, this.totalBlocks);
    for (let at = Math.max(start, DATA_DEV_START_BLKNO); at < end;) {
      const nr = Math.floor(at / CHUNK_BLOCKS);
      const base = nr * CHUNK_BLOCKS;
      const to = Math.min(end - base, CHUNK_BLOCKS);
      const form = this.headers.byte(nr);
      if (form !== EMPTY && form !== FULL) {
        const c = this.load(nr);
        for (let from = seek(c, at - base, to, isMarked); from < to;) {
          const next = seek(c, from, to, !isMarked);
          yield [base + from, next - from];
          from = seek(c, next, to, isMarked);
        }
      } else if ((form === FULL) === isMarked) {
        yield [at, base + to - at];
      }
      at = base + to;
    }
  }

  /** @returns the first of the blocks that was marked before; `to` if none was */
  private markChunk(nr: number, from: number, to: number): number {
    const form = this.headers.byte(nr);
    if (form === FULL) return from;
    if (form === EMPTY && to - from === CHUNK_BLOCKS) {
      this.headers.setByte(nr, 0, FULL);
      return to;
    }
    let c = form === EMPTY ? this.chunk(1, 0) : this.load(nr);
    const clash = seek(c, from, to, true);
    while (!add(c, from, to)) c = this.grown(c);
    const isFull = (c.form === BITMAP ? c.count : endOf(c, 0) - startOf(c, 0)) === CHUNK_BLOCKS;
    if (isFull) this.pool(c.form).free(c.row);
    const v = this.headers.page(nr);
    const o = this.headers.offset(nr);
    v.setUint8(o, isFull ? FULL : c.form);
    v.setUint16(o + COUNT_OFFSET, c.count);
    v.setUint32(o + ROW_OFFSET, c.row);
    return clash;
  }

  private grown(old: Chunk): Chunk {
    const c = this.chunk(old.form + 1, 0);
    for (let i = 0; i < old.count; i++) add(c, startOf(old, i), endOf(old, i));
    this.pool(old.form).free(old.row);
    return c;
  }

  private load(nr: number): Chunk {
    const v = this.headers.page(nr);
    const o = this.headers.offset(nr);
    return this.chunk(v.getUint8(o), v.getUint16(o + COUNT_OFFSET), v.getUint32(o + ROW_OFFSET));
  }

  private chunk(form: number, count: number, row = this.pool(form).take()): Chunk {
    const pool = this.pool(form);
    return { form, count, row, v: pool.page(row), o: pool.offset(row) };
  }

  private pool(form: number): Pool {
    return this.pools[form] ??=
      new Pool(form === BITMAP ? CHUNK_BLOCKS / 8 : RUN_BYTES << form, this.memory, WHAT);
  }
}
