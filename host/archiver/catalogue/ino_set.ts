/**
 * An immutable set of inode numbers, stored as runs of consecutive numbers.
 *
 * Files that are created together have consecutive numbers, so the children of a directory are
 * usually a few runs. All operations cost time in proportion to the number of runs.
 *
 * Invariant: `edges` ascends strictly; it holds each run's first number and the one after its last.
 */
import { lowerBound } from '../../util/lower_bound.js';

export class InoSet {
  static readonly EMPTY = new InoSet([]);

  private constructor(private readonly edges: readonly number[]) {}

  static of(inos: readonly number[]): InoSet {
    const edges: number[] = [];
    for (const ino of Float64Array.from(inos).sort()) {
      if (ino <= (edges.at(-1) ?? -1)) edges[edges.length - 1] = ino + 1;
      else edges.push(ino, ino + 1);
    }
    return new InoSet(edges);
  }

  /** The inverse of `toString`; null for any other text. @param base the edge before it */
  static parse(text: string, base = 0): InoSet | null {
    if (text === '') return InoSet.EMPTY;
    const steps = text.split(',').map((step) => parseInt(step, 36));
    if (steps.length % 2 !== 0 || !steps.every((step) => step > 0)) return null;
    let at = base;
    return new InoSet(steps.map((step) => at += step));
  }

  get isEmpty(): boolean {
    return this.edges.length === 0;
  }

  get size(): number {
    return this.edges.reduce((sum, edge, i) => (i % 2 === 0 ? sum - edge : sum + edge), 0);
  }

  get runCount(): number {
    return this.edges.length / 2;
  }

  /** The number after the last member; 0 for the empty set. */
  get end(): number {
    return this.edges.at(-1) ?? 0;
  }

  has(ino: number): boolean {
    return lowerBound(this.edges, (edge) => edge <= ino) % 2 === 1;
  }

  /** The differences between successive edges, in base 36. */
  toString(): string {
    return this.edges.map((edge, i) => (edge - (this.edges[i - 1] ?? 0)).toString(36)).join(',');
  }

  union(other: InoSet): InoSet {
    return this.combine(other, (a, b) => a || b);
  }

  minus(other: InoSet): InoSet {
    return this.combine(other, (a, b) => a && !b);
  }

  /** A superset with at most `runsMax` runs, made by closing the smallest gaps. */
  coarsened(runsMax: number): InoSet {
    const { edges } = this;
    const gapBefore = (i: number): number => (edges[i] ?? 0) - (edges[i - 1] ?? 0);
    const starts = [...edges.keys()].filter((i) => i > 0 && i % 2 === 0);
    const closed = new Set(starts.sort((a, b) => gapBefore(b) - gapBefore(a)).slice(runsMax - 1));
    return new InoSet(edges.filter((_, i) => !closed.has(i + i % 2)));
  }

  /** The members from `first` on. */
  from(first: number): InoSet {
    return this.combine(new InoSet([first, Infinity]), (a, b) => a && b);
  }

  /** Each run's first number and the one after its last. */
  *runs(): Generator<[start: number, end: number]> {
    for (let i = 0; i < this.edges.length; i += 2) {
      yield [this.edges[i] ?? 0, this.edges[i + 1] ?? 0];
    }
  }

  *[Symbol.iterator](): Generator<number> {
    for (let i = 0; i < this.edges.length; i += 2) {
      for (let ino = this.edges[i] ?? 0; ino < (this.edges[i + 1] ?? 0); ino++) yield ino;
    }
  }

  private combine(other: InoSet, keep: (inThis: boolean, inOther: boolean) => boolean): InoSet {
    const edges: number[] = [];
    for (let i = 0, j = 0; i < this.edges.length || j < other.edges.length;) {
      const at = Math.min(this.edges[i] ?? Infinity, other.edges[j] ?? Infinity);
      if (this.edges[i] === at) i++;
      if (other.edges[j] === at) j++;
      if (keep(i % 2 === 1, j % 2 === 1) !== (edges.length % 2 === 1)) edges.push(at);
    }
    return new InoSet(edges);
  }
}

const PENDING_MIN = 65_536;

/** Collects a set in memory that follows its runs, not its members. */
export class InoSetBuilder {
  private pending: number[] = [];

  constructor(private set: InoSet) {}

  add(ino: number): void {
    if (this.pending.push(ino) >= Math.max(PENDING_MIN, this.set.runCount)) this.finish();
  }

  finish(): InoSet {
    this.set = this.set.union(InoSet.of(this.pending));
    this.pending = [];
    return this.set;
  }
}

const GROUP_INOS = 1024;

/** Groups are counted from 1, because an InoSet cannot hold 0. */
export const groupOf = (ino: number): number => Math.floor(ino / GROUP_INOS) + 1;
export const firstOfGroup = (group: number): number => (group - 1) * GROUP_INOS;

const BLOCK_INOS = 256;
const BLOCK_WORDS = BLOCK_INOS / 32;

/**
 * A mutable set of inode numbers: a hash table of bitmaps, in typed arrays. It needs 2 to 4 bits
 * for each of consecutive numbers, and at most 107 bytes for an isolated one.
 */
export class InoBitmap {
  size = 0;
  private blocks = 0;
  /** Blocks are counted from 1, and 0 is a free slot. The length is a power of two. */
  private keys = new Float64Array(4);
  private words = new Int32Array(4 * BLOCK_WORDS);

  has(ino: number): boolean {
    const [slot, bit] = [this.slotOf(Math.floor(ino / BLOCK_INOS) + 1), ino % BLOCK_INOS];
    return ((this.words[slot * BLOCK_WORDS + (bit >> 5)] ?? 0) & (1 << (bit & 31))) !== 0;
  }

  add(ino: number): void {
    if (this.has(ino)) return;
    if (4 * this.blocks >= 3 * this.keys.length) this.grow();
    const [key, bit] = [Math.floor(ino / BLOCK_INOS) + 1, ino % BLOCK_INOS];
    const slot = this.slotOf(key);
    if (this.keys[slot] === 0) this.blocks++;
    this.keys[slot] = key;
    const at = slot * BLOCK_WORDS + (bit >> 5);
    this.words[at] = (this.words[at] ?? 0) | (1 << (bit & 31));
    this.size++;
  }

  /** In ascending order. The set must not change meanwhile. */
  *[Symbol.iterator](): Generator<number> {
    for (const key of this.keys.filter((each) => each !== 0).sort()) {
      const first = this.slotOf(key) * BLOCK_WORDS;
      for (let word = 0; word < BLOCK_WORDS; word++) {
        for (let bits = this.words[first + word] ?? 0; bits !== 0; bits &= bits - 1) {
          yield (key - 1) * BLOCK_INOS + word * 32 + 31 - Math.clz32(bits & -bits);
        }
      }
    }
  }

  /** The slot with this key, or the free one for it. */
  private slotOf(key: number): number {
    const mask = this.keys.length - 1;
    let slot = Math.imul(key ^ (key / 2 ** 32), 0x9e3779b1) >>> Math.clz32(mask);
    while (this.keys[slot] !== 0 && this.keys[slot] !== key) slot = (slot + 1) & mask;
    return slot;
  }

  private grow(): void {
    const { keys, words } = this;
    this.keys = new Float64Array(2 * keys.length);
    this.words = new Int32Array(2 * words.length);
    keys.forEach((key, old) => {
      if (key === 0) return;
      const [slot, from] = [this.slotOf(key), old * BLOCK_WORDS];
      this.keys[slot] = key;
      this.words.set(words.subarray(from, from + BLOCK_WORDS), slot * BLOCK_WORDS);
    });
  }
}
