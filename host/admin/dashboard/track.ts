/**
 * Chart series for a mount's last minutes, computed from consecutive metric readings.
 *
 * Counters become rates, and latency histograms become p50 and p99. A mount that does not respond
 * leaves a gap. So does a restart, which resets the counters.
 */
import type { Histogram } from '../../observe/op_times.js';
import { OP_KINDS, TIME_BOUNDS_SEC } from '../../observe/op_times.js';
import type { MetricValues } from '../../super/metrics/table.js';
import type { SeriesName, Track } from './state.js';
import { SERIES } from './state.js';

/** Ten minutes. */
const POINTS_MAX = 600;
const TYPICAL = 0.5;
const SLOW = 0.99;

const GROUPS: Readonly<Record<'reads' | 'writes' | 'changes', readonly string[]>> = {
  reads: ['read'],
  writes: ['write', 'fsync'],
  changes: ['create', 'remove', 'rename', 'setattr'],
};

/** A mount's metric values at a time in seconds. */
export interface Reading {
  atSec: number;
  values: MetricValues;
}

export type Point = Record<SeriesName, number | null>;

function single(values: MetricValues, name: string): number {
  const value = values[name];
  return typeof value === 'number' ? value : 0;
}

function histogramOf(values: MetricValues, kind: string): Histogram {
  const all = values['scoutfs_operation_duration_seconds'];
  const found = typeof all === 'object' ? all[kind] : undefined;
  return typeof found === 'object' ? found : { buckets: [], sum: 0 };
}

/** Operations in each bucket since `before`, of all kinds in `kinds`. */
function bucketsSince(now: MetricValues, before: MetricValues, kinds: readonly string[]): number[] {
  const sums = new Array<number>(TIME_BOUNDS_SEC.length + 1).fill(0);
  for (const kind of kinds) {
    const old = histogramOf(before, kind).buckets;
    histogramOf(now, kind).buckets.forEach((n, i) => {
      sums[i] = (sums[i] ?? 0) + n - (old[i] ?? 0);
    });
  }
  return sums;
}

const total = (buckets: readonly number[]): number => buckets.reduce((a, b) => a + b, 0);

/** The `part` quantile, interpolated linearly within a bucket; null for an empty histogram. */
export function quantile(buckets: readonly number[], part: number): number | null {
  const rank = total(buckets) * part;
  if (rank === 0) return null;
  let below = 0;
  for (const [i, n] of buckets.entries()) {
    const [from, to] = [TIME_BOUNDS_SEC[i - 1] ?? 0, TIME_BOUNDS_SEC[i]];
    if (to === undefined) return from;
    if (below + n >= rank) return from + (to - from) * (rank - below) / n;
    below += n;
  }
  return null;
}

/** The difference between two readings of one mount. `buckets` covers all operations. */
export interface Change {
  point: Point;
  buckets: readonly number[];
}

/** @returns null if the readings are not consecutive */
export function changeBetween(before: Reading | undefined, now: Reading): Change | null {
  if (before === undefined) return null;
  const secs = now.atSec - before.atSec;
  const buckets = bucketsSince(now.values, before.values, OP_KINDS);
  if (secs <= 0 || buckets.some((n) => n < 0)) return null;
  const rate = (name: string): number =>
    Math.max(0, single(now.values, name) - single(before.values, name)) / secs;
  const ops = (kinds: readonly string[]): number =>
    total(bucketsSince(now.values, before.values, kinds)) / secs;
  const [reads, writes, changes] = [ops(GROUPS.reads), ops(GROUPS.writes), ops(GROUPS.changes)];
  return { buckets, point: {
    reads, writes, changes, names: Math.max(0, total(buckets) / secs - reads - writes - changes),
    readBytes: rate('scoutfs_data_read_bytes_total'),
    writtenBytes: rate('scoutfs_data_written_bytes_total'),
    typicalSecs: quantile(buckets, TYPICAL), slowSecs: quantile(buckets, SLOW),
    stagedBytes: rate('scoutfs_staged_bytes_total'),
    releasedBytes: rate('scoutfs_released_bytes_total'),
    waiting: single(now.values, 'scoutfs_operations_waiting'),
    spaceWaiters: single(now.values, 'scoutfs_space_waiters'),
    offlineWaiters: single(now.values, 'scoutfs_offline_waiters'),
    lockWaits: rate('scoutfs_lock_waits_total'),
    lockHandovers: rate('scoutfs_lock_handovers_total'),
  } };
}

/** The total of several mounts. Quantiles do not add up, so they come from merged histograms. */
export function together(changes: readonly Change[]): Point | null {
  const [first] = changes;
  if (first === undefined) return null;
  const buckets = first.buckets.map((_, i) =>
    changes.reduce((sum, c) => sum + (c.buckets[i] ?? 0), 0));
  const sums = Object.fromEntries(SERIES.map((name) =>
    [name, changes.reduce((sum, c) => sum + (c.point[name] ?? 0), 0)])) as Point;
  return { ...sums, typicalSecs: quantile(buckets, TYPICAL), slowSecs: quantile(buckets, SLOW) };
}

/** The most recent points, with their sequence numbers. */
export class TrackLog {
  private readonly points: { seq: number; atSec: number; point: Point | null }[] = [];

  add(seq: number, atSec: number, point: Point | null): void {
    this.points.push({ seq, atSec, point });
    if (this.points.length > POINTS_MAX) this.points.shift();
  }

  /** The sequence number of the latest point. */
  get latestSeq(): number {
    return this.points.at(-1)?.seq ?? 0;
  }

  /** The points after `seq`. */
  since(seq: number): Track {
    const wanted = this.points.filter((p) => p.seq > seq);
    return Object.fromEntries([
      ['at', wanted.map((p) => p.atSec)],
      ...SERIES.map((name) => [name, wanted.map(({ point }) => point?.[name] ?? null)]),
    ]) as Track;
  }
}
