/**
 * Operation latency histograms, one per kind, with fixed buckets in one typed array.
 *
 * They are updated on the hot path. An observation costs two additions and a linear search of the
 * bounds, which usually stops at the first few. One row per kind:
 *
 *   ╒═══════════════════════════════════════╤═══════════╤═══════════════╕
 *   │ operations up to bound i, above i - 1 │ longer    │ sum in ms     │
 *   ╘═══════════════════════════════════════╧═══════════╧═══════════════╛
 *     TIME_BOUNDS_SEC.length                  1           1
 */

/** Groups of FUSE requests; each has one histogram. */
export const OP_KINDS = [
  'lookup', 'getattr', 'setattr', 'create', 'remove', 'rename', 'open', 'close', 'read', 'write',
  'fsync', 'readdir', 'xattr', 'ioctl', 'other',
] as const;
export type OpKind = (typeof OP_KINDS)[number];

/** Upper bounds of the buckets. */
export const TIME_BOUNDS_SEC: readonly number[] = [
  10e-6, 25e-6, 50e-6, 100e-6, 250e-6, 500e-6, 1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 50e-3, 0.1, 0.25,
  0.5, 1, 2.5, 5, 10, 30, 60,
];

const BOUNDS_MS = Float64Array.from(TIME_BOUNDS_SEC, (sec) => sec * 1000);
const LONGER = BOUNDS_MS.length;
const ROW = LONGER + 2;

/** Non-cumulative counts per bucket. The last bucket counts operations above all bounds. */
export interface Histogram {
  buckets: number[];
  /** in seconds */
  sum: number;
}

export class OpTimes {
  private readonly rows = new Float64Array(OP_KINDS.length * ROW);

  /** Records one operation. `kind` is an index into OP_KINDS; negative values are ignored. */
  add(kind: number, tookMs: number): void {
    if (kind < 0) return;
    let i = 0;
    while (i < LONGER && tookMs > (BOUNDS_MS[i] as number)) i++;
    const { rows } = this;
    const at = kind * ROW;
    rows[at + i] = (rows[at + i] as number) + 1;
    rows[at + LONGER + 1] = (rows[at + LONGER + 1] as number) + tookMs;
  }

  histogram(kind: number): Histogram {
    const row = this.rows.subarray(kind * ROW, (kind + 1) * ROW);
    return { buckets: [...row.subarray(0, LONGER + 1)], sum: (row[LONGER + 1] ?? 0) / 1000 };
  }
}
