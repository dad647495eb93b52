/**
 * Binary search in a sorted array.
 */

/**
 * The index of the first item for which `isBefore` is false, or else the length.
 * @param isBefore true for some first items, and false for all others
 */
export function lowerBound<T>(items: ArrayLike<T>, isBefore: (item: T) => boolean): number {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBefore(items[middle] as T)) low = middle + 1;
    else high = middle;
  }
  return low;
}
