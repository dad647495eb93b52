/**
 * Finds the parts that the chain bypasses: a later part continues an earlier one, as after an
 * interim part or a failed upload. The later part repeats the changes.
 *
 * An interim part also bypasses the regular part beside it, so callers check that no part descends
 * from a bypassed one.
 */
import { lowerBound } from '../../util/lower_bound.js';

/** @param links the readable parts, ascending */
export function bypassTest(links: readonly { number: number; previous: number | null }[]):
(number: number) => boolean {
  let oldest = Infinity;
  // For each link, the oldest predecessor of it and of all later ones.
  const oldestPrevious = links.toReversed().map(({ previous }) => {
    oldest = Math.min(oldest, previous ?? Infinity);
    return oldest;
  }).reverse();

  return (number) =>
    (oldestPrevious[lowerBound(links, (link) => link.number <= number)] ?? Infinity) < number;
}
