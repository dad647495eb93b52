/**
 * The ranges of keys that a tree should have, but that cannot be read.
 *
 * A gap in the fs tree only hides items. A gap in a log tree may also hide newer versions and
 * deletions, which makes the visible versions in its range suspect.
 */
import { decKeyBytes, incKeyBytes } from '../../core/keys.js';
import { viewOf } from '../../util/bytes.js';
import type { InodeGap } from '../check/context.js';
import type { Child } from '../check/cursor.js';
import { inodesOfRange } from '../check/forest.js';
import type { LogTree } from '../check/logs.js';
import { idAt, keyOf, makeId } from './version.js';
import type { Id, IdRange } from './version.js';

export interface Span<K> {
  first: K;
  last: K;
}

export interface Gap extends Span<Id> {
  /** Null for the fs tree. */
  log: LogTree | null;
  /** For a gap of one item whose key and seq are known, and whose value is lost. */
  seq?: number;
  /** False for keys in the range that are known not to be missing. */
  mayLack?: ((id: Id) => boolean) | undefined;
  /** Bytes that are known to contain the values of the missing items. */
  loose?: Buffer | undefined;
}

function stepped(id: Id, step: (key: Uint8Array, o: number) => void): Id {
  const key = keyOf(id);
  step(key, 0);
  return idAt(viewOf(key), 0);
}

export const nextId = (id: Id): Id => stepped(id, incKeyBytes);
export const previousId = (id: Id): Id => stepped(id, decKeyBytes);

export function rangeOfChild({ low, high }: Child): IdRange {
  return [low === null ? makeId(0, 0, 0) : nextId(idAt(low, 0)), idAt(high, 0)];
}

/** Inclusive ranges of ids or numbers that may overlap, sorted for lookups. */
export class RangeSet<K extends Id | number, R extends Span<K> = Span<K>> {
  readonly all: readonly R[];
  /** The greatest `last` up to each position. */
  private readonly reach: K[] = [];

  constructor(ranges: readonly R[]) {
    this.all = [...ranges].sort((a, b) => (a.first < b.first ? -1 : a.first > b.first ? 1 : 0));
    for (const { last } of this.all) {
      const reach = this.reach.at(-1) ?? last;
      this.reach.push(last > reach ? last : reach);
    }
  }

  overlapping([first, last]: readonly [K, K]): R[] {
    const found: R[] = [];
    for (let i = this.startsUpTo(last) - 1; this.reaches(i, first); i--) {
      const r = this.all[i];
      if (r !== undefined && r.last >= first) found.push(r);
    }
    return found;
  }

  overlaps(first: K, last = first): boolean {
    return this.reaches(this.startsUpTo(last) - 1, first);
  }

  private reaches(i: number, key: K): boolean {
    return i >= 0 && (this.reach[i] ?? key) >= key;
  }

  private startsUpTo(key: K): number {
    let [low, high] = [0, this.all.length];
    while (low < high) {
      const mid = (low + high) >>> 1;
      if ((this.all[mid]?.first ?? key) <= key) low = mid + 1;
      else high = mid;
    }
    return low;
  }
}

export function rangesOf<K extends Id | number>(ranges: Iterable<readonly [K, K]>): RangeSet<K> {
  return new RangeSet<K>(Array.from(ranges, ([first, last]) => ({ first, last })));
}

/** The inodes that have items in a range; none if `first` is above `last`. */
export function inodesIn([first, last]: IdRange): InodeGap {
  return inodesOfRange(viewOf(keyOf(first)), viewOf(keyOf(last)));
}
