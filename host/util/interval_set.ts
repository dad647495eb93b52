/**
 * A set of numbers, stored as intervals with an exclusive end.
 *
 * Invariant: the bounds ascend strictly. Even positions start an interval, and odd ones end it.
 */
import { lowerBound } from './lower_bound.js';

export class IntervalSet {
  private bounds: number[] = [];

  get intervals(): number {
    return this.bounds.length / 2;
  }

  add(start: number, end: number): void {
    this.fill(start, end, true);
  }

  delete(start: number, end: number): void {
    this.fill(start, end, false);
  }

  /** The first number from `start` on that is not in the set. */
  firstAbsent(start: number): number {
    const at = lowerBound(this.bounds, (bound) => bound <= start);
    return at % 2 === 1 ? this.bounds[at] ?? start : start;
  }

  private fill(start: number, end: number, isMember: boolean): void {
    if (start >= end) return;

    const from = lowerBound(this.bounds, (bound) => bound < start);
    const to = lowerBound(this.bounds, (bound) => bound <= end);
    const differsAt = (at: number): boolean => (at % 2 === 1) !== isMember;
    const added = [...differsAt(from) ? [start] : [], ...differsAt(to) ? [end] : []];
    this.bounds = this.bounds.toSpliced(from, to - from, ...added);
  }
}
