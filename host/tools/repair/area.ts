/**
 * The keys that the bad blocks can have held.
 *
 * A log tree has few leaves, so the range of one can span most of the volume. Its bloom filter
 * narrows that range to the inode groups that the tree has changed.
 *
 * Invariant: a range is *wide* unless its tree's bloom filter can be trusted, and a wide range
 * covers all its keys.
 */
import { LOCK_INODE_GROUP_NR } from '../../core/format.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import type { LogTree } from '../check/logs.js';
import { RangeSet, inodesIn } from './gaps.js';
import type { Span } from './gaps.js';
import { inodeId } from './inode.js';
import type { Id } from './version.js';

const CACHED_GROUPS = 100_000;

/** `log` is null for a wide range. */
export type BadRange<K> = Span<K> & { log: LogTree | null };

export class Area {
  private readonly keys: RangeSet<Id, BadRange<Id>>;
  private readonly inos: RangeSet<number, BadRange<number>>;
  private readonly logs: LogTree[];
  /** By inode group, the trees that may have changed it. */
  private readonly changers = new BoundedCache<number, LogTree[]>(CACHED_GROUPS);

  constructor(ranges: readonly BadRange<Id>[],
    private readonly mayHave: (log: LogTree, id: Id) => boolean) {
    this.keys = new RangeSet(ranges);
    this.inos = new RangeSet(ranges.flatMap(({ log, ...keys }) => {
      const [first, last] = inodesIn([keys.first, keys.last]);
      return first <= last ? { first, last, log } : [];
    }));
    this.logs = [...new Set(ranges.flatMap(({ log }) => log ?? []))];
  }

  get hasInodes(): boolean {
    return this.inos.all.length > 0;
  }

  /** Without the bloom filters. */
  overlaps(first: Id, last = first): boolean {
    return this.keys.overlaps(first, last);
  }

  /** Without the bloom filters. */
  overlapsInodes(first: number, last: number): boolean {
    return this.inos.overlaps(first, last);
  }

  overlapsWide(first: Id, last = first): boolean {
    return this.keys.overlapping([first, last]).some(({ log }) => log === null);
  }

  /** Whether a bad block can have held an item of an inode. */
  covers(ino: number): boolean {
    return this.inos.overlapping([ino, ino]).some(({ log }) => this.mayHaveChanged(log, ino));
  }

  /** The same for a directory entry. A tree that changes one also changes the inode of its link. */
  coversEntry(id: Id, ino: number): boolean {
    return this.keys.overlapping([id, id]).some(({ log }) => this.mayHaveChanged(log, ino));
  }

  private mayHaveChanged(log: LogTree | null, ino: number): boolean {
    return log === null || this.changers.getOrCompute(Math.floor(ino / LOCK_INODE_GROUP_NR),
      () => this.logs.filter((each) => this.mayHave(each, inodeId(ino)))).includes(log);
  }
}
