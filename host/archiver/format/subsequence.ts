/**
 * The longest non-decreasing subsequence, in O(n log n). Of several, it is the one with the latest
 * items.
 */
export function longestAscending<T extends object>(items: readonly T[], keyOf: (item: T) => number):
T[] {
  // tails[n] ends a subsequence of n + 1 items, and is the latest item that does.
  const tails: T[] = [];
  const before = new Map<T, T | undefined>();
  for (const item of items) {
    let [low, high] = [0, tails.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (keyOf(tails[middle] as T) <= keyOf(item)) low = middle + 1;
      else high = middle;
    }
    before.set(item, tails[low - 1]);
    tails[low] = item;
  }
  const found: T[] = [];
  for (let item = tails.at(-1); item !== undefined; item = before.get(item)) found.push(item);
  return found.reverse();
}
