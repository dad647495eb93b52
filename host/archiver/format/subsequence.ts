/**
 * The longest non-decreasing subsequence, in O(n log n). Of several, it is the one with the latest
 * items.
 */
import { lowerBound } from '../../util/lower_bound.js';

export function longestAscending<T extends object>(items: readonly T[], keyOf: (item: T) => number):
T[] {
  // tails[n] ends a subsequence of n + 1 items, and is the latest item that does.
  const tails: T[] = [];
  const before = new Map<T, T | undefined>();
  for (const item of items) {
    const length = lowerBound(tails, (tail) => keyOf(tail) <= keyOf(item));
    before.set(item, tails[length - 1]);
    tails[length] = item;
  }
  const found: T[] = [];
  for (let item = tails.at(-1); item !== undefined; item = before.get(item)) found.push(item);
  return found.reverse();
}
