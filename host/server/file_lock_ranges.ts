/**
 * The byte ranges that one owner has locked in one file.
 *
 * A change takes one step for each range that it adds, removes or passes.
 *
 * Invariants, between changes
 *   - ranges are disjoint, and none has the mode `none`
 *   - adjacent ranges have different modes, so F_GETLK reports the same ranges as Linux
 */
import { POS_MAX } from '../core/bytepos.js';
import type { Steps } from '../env/turns.js';
import type { LockRange } from '../net/file_lock_messages.js';
import { FileLockMode } from '../net/file_lock_messages.js';
import type { Span, TreeItem } from './range_tree.js';
import { RangeTree, max, min } from './range_tree.js';

const { none, shared, exclusive } = FileLockMode;

export type ModeItem = TreeItem & LockRange;

/** Shared and exclusive ranges, in a tree each. */
export class ModeTrees<T extends ModeItem> {
  readonly shared = new RangeTree<T>();
  readonly exclusive = new RangeTree<T>();
  size = 0;

  of(mode: FileLockMode): RangeTree<T> {
    return mode === exclusive ? this.exclusive : this.shared;
  }

  add(item: T): void {
    this.of(item.mode).add(item);
    this.size++;
  }

  delete(item: T): void {
    this.of(item.mode).delete(item);
    this.size--;
  }

  /** The lowest range that overlaps `start` to `end` and has at least the mode `least`. */
  find(start: bigint, end: bigint, least: number, except: object | null = null): T | null {
    const strong = least > exclusive ? null : this.exclusive.first(start, end, except);
    const weak = least > shared ? null : this.shared.first(start, end, except);
    return weak === null || (strong !== null && strong.start < weak.start) ? strong : weak;
  }

  /** The lowest range that conflicts with `wanted`. */
  conflict({ start, end, mode }: LockRange, except: object | null = null): T | null {
    return this.find(start, end, mode === exclusive ? shared : exclusive, except);
  }

  /** All ranges that conflict with `wanted`. */
  *conflicts({ start, end, mode }: LockRange, except: object | null): Generator<T, void> {
    yield* this.exclusive.overlapping(start, end, except);
    if (mode === exclusive) yield* this.shared.overlapping(start, end, except);
  }
}

export interface HeldRange<Holder extends object> extends ModeItem {
  readonly holder: Holder;
}

export class LockRanges<Holder extends object = object> extends ModeTrees<HeldRange<Holder>> {
  /** `index` gets every range too. `id` is unique among the holders in it. */
  constructor(private readonly holder: Holder, private readonly id = 0,
    private readonly index: ModeTrees<HeldRange<Holder>> | null = null) {
    super();
  }

  /** In ascending order. */
  *[Symbol.iterator](): Generator<LockRange, void> {
    for (let r = this.find(0n, POS_MAX, shared); r !== null;
      r = this.find(r.end + 1n, POS_MAX, shared)) {
      yield { start: r.start, end: r.end, mode: r.mode };
    }
  }

  /** Whether one range contains all of `wanted`, in its mode or a stronger one. */
  covers({ start, end, mode }: LockRange): boolean {
    const range = this.find(start, start, mode);
    return range !== null && range.end >= end;
  }

  /** The parts of `wanted` that are held in a weaker mode or not at all, with that mode. */
  *weakerThan({ start, end, mode }: LockRange): Generator<LockRange, void> {
    for (let at = start; at <= end;) {
      const next = this.find(at, end, shared);
      const part = next !== null && next.start <= at
        ? { start: at, end: min(next.end, end), mode: next.mode }
        : { start: at, end: next === null ? end : next.start - 1n, mode: none };
      if (part.mode < mode) yield part;
      at = part.end + 1n;
    }
  }

  /** Gives every byte of the range at least its mode. */
  *raise({ start, end, mode }: LockRange): Steps {
    if (mode === exclusive) {
      while (this.cut(shared, start, end) !== null) yield;
      yield* this.merge(exclusive, start, end);
      return;
    }
    for (let at = start; mode === shared && at <= end;) {
      const next = this.exclusive.first(at, end);
      const last = next === null ? end : next.start - 1n;
      if (at <= last) yield* this.merge(shared, at, last);
      if (next === null) return;
      at = next.end + 1n;
      yield;
    }
  }

  /** Gives every byte of the range at most its mode. @returns a span of all changes, or null */
  *lower({ start, end, mode }: LockRange): Steps<Span | null> {
    let changed: Span | null = null;
    for (const from of [shared, exclusive]) {
      while (from > mode) {
        const part = this.cut(from, start, end);
        if (part === null) break;
        if (mode === shared) yield* this.merge(shared, part.start, part.end);
        changed = changed === null ? part
          : { start: min(changed.start, part.start), end: max(changed.end, part.end) };
        yield;
      }
    }
    return changed;
  }

  /** Removes the bytes `start` to `end` from the first range of `mode` that has any of them. */
  private cut(mode: FileLockMode, start: bigint, end: bigint): Span | null {
    const old = this.of(mode).first(start, end);
    if (old === null) return null;
    this.take(old);
    if (old.start < start) this.put(mode, old.start, start - 1n);
    if (old.end > end) this.put(mode, end + 1n, old.end);
    return { start: max(old.start, start), end: min(old.end, end) };
  }

  /** Adds a range, which absorbs those of its mode that it overlaps or touches. */
  private *merge(mode: FileLockMode, start: bigint, end: bigint): Steps {
    let [from, to] = [start, end];
    for (;;) {
      const old = this.of(mode).first(max(start - 1n, 0n), end + 1n);
      if (old === null) break;
      this.take(old);
      [from, to] = [min(from, old.start), max(to, old.end)];
      yield;
    }
    this.put(mode, from, to);
  }

  private put(mode: FileLockMode, start: bigint, end: bigint): void {
    const range = { start, end, mode, id: this.id, holder: this.holder };
    this.add(range);
    this.index?.add(range);
  }

  private take(range: HeldRange<Holder>): void {
    this.delete(range);
    this.index?.delete(range);
  }
}
