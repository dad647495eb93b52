/**
 * What an agent has done since it started. Its heartbeat publishes these numbers.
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

export class Stats {
  readonly counters = Object.fromEntries(COUNTERS.map((name) => [name, 0])) as Counters;
  readonly stageLatency: Latency = { counts: [...LATENCY_BOUNDS_MS, 0].map(() => 0), sumMs: 0 };
  /** The last error of each loop that is currently failing. */
  readonly errors = new Map<string, string>();
  /** For progress bars: bytes that copying has taken on, and has read so far. */
  plannedBytes = 0;
  readBytes = 0;
  /** Bytes that were received for staging so far. */
  fetchedBytes = 0;

  addStageLatency(ms: number): void {
    const bucket = LATENCY_BOUNDS_MS.filter((bound) => ms > bound).length;
    this.stageLatency.counts[bucket] = (this.stageLatency.counts[bucket] ?? 0) + 1;
    this.stageLatency.sumMs += Math.round(ms);
  }
}
