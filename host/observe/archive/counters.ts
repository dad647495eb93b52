/**
 * The counters of an archive agent, which the metrics of its mount publish.
 */

export const COUNTERS = [
  'copiedFiles', 'copiedBytes', 'releasedFiles', 'releasedBytes', 'stagedSegments', 'stagedBytes',
  'verifiedBytes', 'badCopies', 'healedCopies', 'repackedCopies', 'deletedObjects', 'failedFiles',
  'failedWaiters',
] as const;
export type Counters = Record<(typeof COUNTERS)[number], number>;

/** Upper bounds of the buckets of `Latency.counts`; a last bucket counts the rest. */
export const LATENCY_BOUNDS_MS = [10, 100, 1000, 10_000, 60_000, 600_000, 3_600_000, 43_200_000];

/** The time from seeing a waiter to having staged its segment. Buckets are not cumulative. */
export interface Latency {
  counts: number[];
  sumMs: number;
}
