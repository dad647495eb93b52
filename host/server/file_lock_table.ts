/**
 * The arbiter's table of held and wanted file locks, and the searches in it.
 *
 *   Mount ──< Owner ──< Holder >── LockedFile
 *
 * A Holder is one owner's ranges and waits in one file.
 *
 * Invariants, between requests
 *   - a file's trees have exactly the ranges and waits of its holders
 *   - every wait conflicts with a range of another holder
 *
 * Spec: file-locks.md 3.
 */
import type { Steps } from '../env/turns.js';
import type {
  FileLock, FileLockOp, FileLockResponse, LockRange,
} from '../net/file_lock_messages.js';
import type { HeldRange, ModeItem } from './file_lock_ranges.js';
import { LockRanges, ModeTrees } from './file_lock_ranges.js';
import type { RangeNode, Span, TreeItem } from './range_tree.js';
import { RangeTree, max, min } from './range_tree.js';

/** Up to this many holders of a file are searched one by one, in the order of Linux. */
export const ORDERED_HOLDERS_MAX = 16;
/** Deadlock detection gives up after this many steps in each direction. */
export const DEADLOCK_STEPS_MAX = 2048;

export type Respond = (response: FileLockResponse) => void;

/** A mount that takes part. */
export interface Mount {
  readonly rid: bigint;
  /** By `ownerKey`. */
  readonly owners: Map<bigint, Owner>;
  /** By ticket. */
  readonly waits: Map<number, Wait>;
  readonly deferred: Map<number, Query>;
  ranges: number;
  /** Requests that are queued or deferred. */
  queued: number;
}

/** A request that has not been processed yet. */
export interface Query {
  readonly mount: Mount;
  readonly lock: FileLock;
  readonly op: FileLockOp;
  readonly ticket: number;
  readonly respond: Respond;
}

/** A process or an open file, with its locks of one kind. */
export interface Owner {
  readonly mount: Mount;
  readonly holders: Map<LockedFile, Holder>;
  readonly waits: Set<Wait>;
}

/** A blocked WAIT. Ids ascend in the order of arrival. */
export interface Wait extends ModeItem {
  readonly holder: Holder;
  readonly lock: FileLock;
  readonly ticket: number;
  readonly respond: Respond;
}

export class Holder {
  readonly ranges: LockRanges<Holder>;
  readonly waits = new ModeTrees<Wait>();

  /** `lock` is the latest that was granted; its range and mode do not apply. */
  constructor(readonly owner: Owner, readonly file: LockedFile, public lock: FileLock, id: number) {
    this.ranges = new LockRanges<Holder>(this, id, file.ranges);
  }

  get rid(): bigint {
    return this.owner.mount.rid;
  }
}

/** A wait, or a subtree of waits, that `grantable` has yet to examine. `start` is its lowest id. */
interface Candidate extends TreeItem {
  readonly node: RangeNode<Wait>;
  readonly isSubtree: boolean;
  /** The holder of all these waits, if they are known to have one. */
  readonly only: Holder | null;
}

/** The flock locks, or the fcntl locks, of one inode. */
export class LockedFile {
  readonly ranges = new ModeTrees<HeldRange<Holder>>();
  readonly waits = new ModeTrees<Wait>();
  /** Those that have ranges, in the order in which they first locked. */
  readonly holders = new Set<Holder>();

  /** Ranges of others that conflict with `wanted`: at least one of each such holder. */
  *conflicts(wanted: LockRange, self: Holder | null): Generator<HeldRange<Holder>, void> {
    if (this.holders.size > ORDERED_HOLDERS_MAX) {
      yield* this.ranges.conflicts(wanted, self);
      return;
    }
    for (const holder of this.holders) {
      const range = holder === self ? null : holder.ranges.conflict(wanted);
      if (range !== null) yield range;
    }
  }

  /**
   * Calls `grant` for each wait that has no conflict since `freed` was lowered, oldest first.
   * `grant` adds the range, but leaves the wait in the trees.
   *
   * A subtree is skipped if one held range blocks all its waits. Waiters that stay blocked thus
   * cost O(log n) searches for each range that blocks them, however many they are.
   */
  *grantable(freed: Span, grant: (wait: Wait) => Steps): Steps {
    const queue = new RangeTree<Candidate>();
    let id = 0;
    const push = (node: RangeNode<Wait> | null, isSubtree: boolean, only: Holder | null): void => {
      if (node === null || (isSubtree ? node.maxEnd(null) : node.item.end) < freed.start) return;
      const start = BigInt(isSubtree ? node.minId : node.item.id);
      queue.add({ start, end: start, id: id++, holder: this, node, isSubtree, only });
    };
    const granted = new Set<Wait>();
    const searched = new Set<Holder>();
    push(this.waits.shared.root, true, null);
    push(this.waits.exclusive.root, true, null);
    while (queue.root !== null) {
      const next = queue.first(0n, queue.root.maxStart) ?? queue.root.item;
      queue.delete(next);
      yield;
      const { node, only, node: { item } } = next;
      if (!next.isSubtree) {
        if (granted.has(item) || this.ranges.conflict(item, item.holder) !== null) continue;
        granted.add(item);
        yield* grant(item);
        continue;
      }
      // A range that reaches from `needed.end` to `needed.start` overlaps every wait that `freed`
      // overlaps, whichever of the two bytes is lower.
      const needed = {
        start: min(node.maxStart, freed.end), end: max(node.minEnd, freed.start), mode: item.mode,
      };
      const blocker = this.ranges.conflict(needed, only)?.holder;
      if (blocker === undefined) {
        push(node.left, true, only);
        if (item.start > freed.end) continue;
        push(node, false, only);
        push(node.right, true, only);
      } else if (only === null && !searched.has(blocker)
        && this.ranges.conflict(needed, blocker) === null) {
        // A holder does not block its own waits.
        searched.add(blocker);
        push(blocker.waits.shared.root, true, blocker);
        push(blocker.waits.exclusive.root, true, blocker);
      }
    }
  }
}

/**
 * Whether `self` would wait for itself if it waited for `wanted`.
 *
 * Two searches take turns, one through the owners that `self` would wait for and one through those
 * that wait for it. Either is complete by itself, so the cost is that of the shorter one.
 */
export function* wouldDeadlock(self: Holder, wanted: LockRange): Steps<boolean> {
  const { owner, file } = self;
  const searches = [
    search(owner, waitersFor, (o) => o !== owner
      && (o.holders.get(file)?.ranges.conflict(wanted) ?? null) !== null),
    search(null, (o) => o === null ? blockersOf([{ ...wanted, holder: self }])
      : blockersOf(o.waits), (o) => o === owner),
  ];
  for (let step = 0; step < DEADLOCK_STEPS_MAX; step++) {
    for (const steps of searches) {
      const next = steps.next();
      if (next.done === true) return next.value;
      yield;
    }
  }
  return false;
}

/** Breadth first, so that short cycles are found within the limit. A null neighbour is a step. */
function* search<Start>(start: Start, neighbours: (o: Owner | Start) => Iterable<Owner | null>,
  isGoal: (o: Owner) => boolean): Steps<boolean> {
  const reached = new Set<Owner | Start>([start]);
  for (const from of reached) {
    for (const to of neighbours(from)) {
      if (to !== null && isGoal(to)) return true;
      if (to !== null) reached.add(to);
      yield;
    }
  }
  return false;
}

function* blockersOf(waits: Iterable<LockRange & { holder: Holder }>): Generator<Owner, void> {
  for (const wait of waits) {
    for (const range of wait.holder.file.conflicts(wait, wait.holder)) yield range.holder.owner;
  }
}

function* waitersFor(owner: Owner): Generator<Owner | null, void> {
  for (const holder of owner.holders.values()) {
    const { waits } = holder.file;
    for (const range of waits.size > holder.waits.size ? holder.ranges : []) {
      let found = false;
      for (const wait of waits.conflicts(range, holder)) {
        found = true;
        yield wait.holder.owner;
      }
      if (!found) yield null;
    }
    if (holder.ranges.size === 0 || waits.size === holder.waits.size) yield null;
  }
}
