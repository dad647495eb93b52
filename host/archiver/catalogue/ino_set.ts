/**
 * An immutable set of inode numbers, stored as runs of consecutive numbers.
 *
 * Files that are created together have consecutive numbers, so the children of a directory are
 * usually a few runs. All operations cost time in proportion to the number of runs.
 *
 * Invariant: `edges` ascends strictly; it holds each run's first number and the one after its last.
 */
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

  /** The number after the last member; 0 for the empty set. */
  get end(): number {
    return this.edges.at(-1) ?? 0;
  }

  has(ino: number): boolean {
    let [low, high] = [0, this.edges.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.edges[middle] ?? 0) <= ino) low = middle + 1;
      else high = middle;
    }
    return low % 2 === 1;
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

const GROUP_INOS = 1024;

/** Groups are counted from 1, because an InoSet cannot hold 0. */
export const groupOf = (ino: number): number => Math.floor(ino / GROUP_INOS) + 1;
export const firstOfGroup = (group: number): number => (group - 1) * GROUP_INOS;

/** A mutable set of inode numbers that needs little more than a bit for each. */
export class InoBitmap {
  size = 0;
  private readonly groups = new Map<number, Uint8Array>();

  has(ino: number): boolean {
    const bit = ino % GROUP_INOS;
    return ((this.groups.get(ino - bit)?.[bit >> 3] ?? 0) & (1 << (bit & 7))) !== 0;
  }

  add(ino: number): void {
    if (this.has(ino)) return;
    const bit = ino % GROUP_INOS;
    const group = this.groups.get(ino - bit) ?? new Uint8Array(GROUP_INOS / 8);
    this.groups.set(ino - bit, group);
    group[bit >> 3] = (group[bit >> 3] ?? 0) | (1 << (bit & 7));
    this.size++;
  }
}
