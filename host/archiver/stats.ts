/**
 * What an agent has done since it started. Its heartbeat publishes these numbers.
 */
import type { Counters, Latency } from '../observe/archive/counters.js';
import { COUNTERS, LATENCY_BOUNDS_MS } from '../observe/archive/counters.js';

export class Stats {
  readonly counters = Object.fromEntries(COUNTERS.map((name) => [name, 0])) as Counters;
  readonly stageLatency: Latency = { counts: [...LATENCY_BOUNDS_MS, 0].map(() => 0), sumMs: 0 };
  /** The last error of each loop that is currently failing. */
  readonly errors = new Map<string, string>();
  /** For progress bars: bytes that copying has taken on, and has read so far. */
  plannedBytes = 0;
  readBytes = 0;
  /** When the repair of online files was last found waiting for a thaw, in monotonic time. */
  thawAwaitedMs = -Infinity;
  /** Bytes that were received for staging so far. */
  fetchedBytes = 0;

  addStageLatency(ms: number): void {
    const bucket = LATENCY_BOUNDS_MS.filter((bound) => ms > bound).length;
    this.stageLatency.counts[bucket] = (this.stageLatency.counts[bucket] ?? 0) + 1;
    this.stageLatency.sumMs += Math.round(ms);
  }
}
