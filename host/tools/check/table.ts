/**
 * Tables for everything that grows with the volume.
 *
 * A Map or Set holds at most 2^24 entries, and the JavaScript heap about 4 GiB. These tables keep
 * their rows in pages outside the heap, so the memory budget is their only limit.
 *
 * Invariant: a page is charged before it is allocated. Any write can therefore throw CHECK_MEMORY,
 * which leaves the table readable.
 */
import { bytesAt, mix } from './keys.js';
import type { MemoryBudget } from './memory.js';

const PAGE_BYTES_MAX = 1 << 17;
const SLOTS_LEAST = 16;

/** Rows of a fixed size that start as zeros. Pages that are never written take no memory. */
export class Table {
  /** The number of rows that were pushed. */
  length = 0;
  private readonly pages: (DataView | undefined)[] = [];
  private readonly pageRows: number;

  /** @param what names the table in the error for an exhausted budget */
  constructor(readonly rowBytes: number, protected readonly memory: MemoryBudget,
    protected readonly what: string) {
    this.pageRows = 1 << Math.floor(Math.log2(PAGE_BYTES_MAX / rowBytes));
  }

  /** The page of a row, which is allocated if necessary. */
  page(row: number): DataView {
    return this.pages[Math.floor(row / this.pageRows)] ??= this.newPage();
  }

  /** The offset of a row in its page. */
  offset(row: number): number {
    return (row & (this.pageRows - 1)) * this.rowBytes;
  }

  /** The double at byte `at` of a row. */
  get(row: number, at = 0): number {
    return this.pages[Math.floor(row / this.pageRows)]?.getFloat64(this.offset(row) + at, true)
      ?? 0;
  }

  set(row: number, at: number, value: number): void {
    this.page(row).setFloat64(this.offset(row) + at, value, true);
  }

  byte(row: number, at = 0): number {
    return this.pages[Math.floor(row / this.pageRows)]?.getUint8(this.offset(row) + at) ?? 0;
  }

  setByte(row: number, at: number, value: number): void {
    this.page(row).setUint8(this.offset(row) + at, value);
  }

  /** A view of a whole row. */
  bytes(row: number): Uint8Array {
    return bytesAt(this.page(row), this.offset(row), this.rowBytes);
  }

  /** Appends a row that starts with some doubles. @returns its number */
  push(...values: number[]): number {
    values.forEach((value, i) => { this.set(this.length, i * 8, value); });
    return this.length++;
  }

  /** The last row whose first double is at most `value`, or -1. Those doubles must ascend. */
  floor(value: number): number {
    let [low, high] = [0, this.length];
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (this.get(middle) <= value) low = middle + 1;
      else high = middle;
    }
    return low - 1;
  }

  /** As `floor`, for an equal value. */
  search(value: number): number {
    const row = this.floor(value);
    return row !== -1 && this.get(row) === value ? row : -1;
  }

  /** The row numbers in sorted order. The built-in sort would copy them to the heap. */
  sorted(compare: (a: DataView, ao: number, b: DataView, bo: number) => number): Uint32Array {
    const n = this.length;
    this.memory.charge(n * 8, this.what);
    let [from, to] = [new Uint32Array(n).map((_, i) => i), new Uint32Array(n)];
    const isInOrder = (a = 0, b = 0): boolean =>
      compare(this.page(a), this.offset(a), this.page(b), this.offset(b)) <= 0;
    for (let width = 1; width < n; width *= 2, [from, to] = [to, from]) {
      for (let start = 0; start < n; start += 2 * width) {
        const [middle, end] = [Math.min(start + width, n), Math.min(start + 2 * width, n)];
        for (let i = start, a = start, b = middle; i < end; i++) {
          to[i] = from[b === end || (a < middle && isInOrder(from[a], from[b])) ? a++ : b++] ?? 0;
        }
      }
    }
    this.memory.release(n * 8);
    return from;
  }

  private newPage(): DataView {
    this.memory.charge(this.pageRows * this.rowBytes, this.what);
    return new DataView(new ArrayBuffer(this.pageRows * this.rowBytes));
  }
}

/** A table whose rows start with a unique key, with a hash index of 5 to 11 bytes per row. */
export class HashTable extends Table {
  /** Row numbers plus one, placed by linear probing. */
  private slots = new Uint32Array(SLOTS_LEAST);

  /** @param keyBytes a multiple of 4 */
  constructor(private readonly keyBytes: number, rowBytes: number, memory: MemoryBudget,
    what: string) {
    super(rowBytes, memory, what);
  }

  /** The row with the key at offset `k`, or -1. */
  find(v: DataView, k: number): number {
    return (this.slots[this.slotOf(v, k)] ?? 0) - 1;
  }

  /** As `find`, but appends a missing row. */
  insert(v: DataView, k: number): number {
    if (this.length * 4 >= this.slots.length * 3) this.grow();
    const slot = this.slotOf(v, k);
    if (this.slots[slot] === 0) {
      const [page, o] = [this.page(this.length), this.offset(this.length)];
      for (let i = 0; i < this.keyBytes; i += 4) page.setInt32(o + i, v.getInt32(k + i));
      this.slots[slot] = ++this.length;
    }
    return (this.slots[slot] ?? 0) - 1;
  }

  /** Keeps the pages, so the next rows do not start as zeros. */
  clear(): void {
    if (this.length === 0) return;

    this.length = 0;
    this.memory.release((this.slots.length - SLOTS_LEAST) * this.slots.BYTES_PER_ELEMENT);
    if (this.slots.length > SLOTS_LEAST) this.slots = new Uint32Array(SLOTS_LEAST);
    else this.slots.fill(0);
  }

  private slotOf(v: DataView, k: number): number {
    const { slots, keyBytes } = this;
    let hash = 0;
    for (let i = 0; i < keyBytes; i += 4) hash = mix(hash ^ v.getInt32(k + i, true));
    for (;; hash++) {
      const slot = (hash & (slots.length - 1)) >>> 0;
      const row = (slots[slot] ?? 0) - 1;
      if (row === -1) return slot;
      const page = this.page(row);
      const o = this.offset(row);
      let i = 0;
      while (i < keyBytes && page.getInt32(o + i) === v.getInt32(k + i)) i += 4;
      if (i === keyBytes) return slot;
    }
  }

  private grow(): void {
    this.memory.charge(this.slots.byteLength, this.what);
    this.slots = new Uint32Array(this.slots.length * 2);
    for (let row = 0; row < this.length; row++) {
      this.slots[this.slotOf(this.page(row), this.offset(row))] = row + 1;
    }
  }
}

/**
 * The ids of one inode's xattrs; the catalogue has one xattr for each directory of the volume.
 * Ids are allocated in sequence, so they share rows: first id / 64 as a double 8 | bitmap 8.
 */
export class XattrIds {
  private readonly rows: HashTable;
  private readonly key = new DataView(new ArrayBuffer(8));

  constructor(memory: MemoryBudget) {
    this.rows = new HashTable(8, 16, memory, 'the xattr ids of one inode');
  }

  has(id: number): boolean {
    const row = this.rows.find(this.keyOf(id), 0);
    return row !== -1 && (this.rows.byte(row, byteOfId(id)) & bitOfId(id)) !== 0;
  }

  /** @returns false if the set already has the id */
  add(id: number): boolean {
    const { rows } = this;
    const newRow = rows.length;
    const row = rows.insert(this.keyOf(id), 0);
    if (row === newRow) rows.set(row, 8, 0);

    const bits = rows.byte(row, byteOfId(id));
    rows.setByte(row, byteOfId(id), bits | bitOfId(id));
    return (bits & bitOfId(id)) === 0;
  }

  clear(): void {
    this.rows.clear();
  }

  private keyOf(id: number): DataView {
    this.key.setFloat64(0, Math.floor(id / 64), true);
    return this.key;
  }
}

const byteOfId = (id: number): number => 8 + ((id & 63) >>> 3);
const bitOfId = (id: number): number => 1 << (id & 7);

/** Byte strings shorter than 64 KiB, each after its length and within one page. */
export class Blobs {
  private readonly table: Table;
  private end = 0;

  constructor(memory: MemoryBudget, what: string) {
    this.table = new Table(1, memory, what);
  }

  /** @returns the position to pass to `get` */
  add(bytes: Uint8Array): number {
    const { table } = this;
    const leftBytes = PAGE_BYTES_MAX - table.offset(this.end);
    const at = this.end + (leftBytes < 2 + bytes.length ? leftBytes : 0);
    table.page(at).setUint16(table.offset(at), bytes.length);
    this.get(at).set(bytes);
    this.end = at + 2 + bytes.length;
    return at;
  }

  get(at: number): Uint8Array {
    const [page, o] = [this.table.page(at), this.table.offset(at)];
    return bytesAt(page, o + 2, page.getUint16(o));
  }

  /** Keeps the pages for the next strings. */
  clear(): void {
    this.end = 0;
  }
}

/** A set of metadata block numbers, as a bitmap. */
export class BlockSet {
  size = 0;
  private readonly bits: Table;

  constructor(memory: MemoryBudget) {
    this.bits = new Table(1, memory, 'a bitmap of metadata blocks');
  }

  has(blkno: number): boolean {
    return ((this.bits.byte(Math.floor(blkno / 8)) >>> (blkno & 7)) & 1) !== 0;
  }

  add(blkno: number): void {
    if (this.has(blkno)) return;
    const row = Math.floor(blkno / 8);
    this.bits.setByte(row, 0, this.bits.byte(row) | (1 << (blkno & 7)));
    this.size++;
  }
}
