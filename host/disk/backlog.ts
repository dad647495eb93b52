/**
 * Bounds unflushed file data by the time that its flush takes.
 *
 * A commit flushes the data of all files, so an fsync or a lock handover waits for the backlog of
 * any streaming writer. For `ARMED_MS` after either, data is flushed in windows, and writers are
 * throttled: one window is being flushed while the next one fills. Decision 45.
 *
 * A window is what the device flushes in `WINDOW_MS`, or more if the fixed cost of a flush would
 * exceed `FIXED_SHARE` of that time. The fixed cost is extrapolated from a full window and the
 * shortest of the last few small flushes, the base. It changes with the load from other hosts, so a
 * stream is periodically given the smallest window to measure the base again.
 *
 * Invariants
 *   - this file only schedules. Durability, errors and the memory limit belong to `DataBuffer`.
 *   - a write waits at most once. Each flush admits the oldest waiters, at least one, as it starts.
 *   - small writes pass the waiters until two windows are full
 *   - no write waits beside a stream that cannot be throttled, which would take its share
 */
import type { Clock } from '../env/clock.js';

const ARMED_MS = 30_000;
const WINDOW_MS = 16;
/** The share of the device's time that the fixed cost of flushes may take, by the rate of syncs. */
const FIXED_SHARE = { occasional: 0.1, frequent: 0.25 };
/** Syncs are frequent once they have continued for this long without a gap of this length. */
const FREQUENT_MS = 500;
const WINDOW_MIN_BYTES = 1 << 20;
const WINDOW_START_BYTES = 8 << 20;
const SMALL_WRITE_BYTES = 64 << 10;
/** The smallest window, and the write that exceeds it. */
const SMALL_FLUSH_BYTES = 2 * WINDOW_MIN_BYTES;
const BASE_SAMPLES = 3;
/** The base latency is measured again after this many large flushes. */
const PROBE_EVERY_FLUSHES = 64;

interface Flush {
  lenBytes: number;
  tookMs: number;
}

export class Backlog {
  /** The first and the last sync since a gap of `FREQUENT_MS`. */
  private firstSyncMs = -Infinity;
  private lastSyncMs = -Infinity;
  /** Bytes that could not be throttled: since the last flush began, and in that flush. */
  private exemptBytes = 0;
  private flushedExemptBytes = 0;
  private fittingBytes = WINDOW_START_BYTES;
  private baseSamples: Flush[] = [];
  private largeFlushes = 0;
  private readonly waiters: { lenBytes: number; admit: () => void }[] = [];

  constructor(private readonly clock: Clock, private readonly windowMaxBytes: number) {}

  get hasWaiters(): boolean { return this.waiters.length > 0; }

  /** Applies the bound for the next `ARMED_MS`. */
  arm(): void {
    const nowMs = this.clock.monotonicMs();
    if (nowMs - this.lastSyncMs >= FREQUENT_MS) this.firstSyncMs = nowMs;
    this.lastSyncMs = nowMs;
  }

  /** Counts a write that cannot be throttled. */
  noteExempt(lenBytes: number): void { this.exemptBytes += lenBytes; }

  /** Whether the bytes buffered since the last flush began should be flushed. */
  isFull(newBytes: number): boolean {
    return newBytes >= this.windowBytes && this.isArmed;
  }

  /** What a write has to wait for, or null. The caller must keep flushing while `hasWaiters`. */
  throttle(lenBytes: number, newBytes: number): Promise<void> | null {
    if (this.hasExemptStream) return null;
    const waits = lenBytes <= SMALL_WRITE_BYTES ? this.isFull(newBytes / 2)
      : this.hasWaiters || this.isFull(newBytes);
    return waits ? new Promise((admit) => { this.waiters.push({ lenBytes, admit }); }) : null;
  }

  flushStarted(): void {
    this.flushedExemptBytes = this.exemptBytes;
    this.exemptBytes = 0;
    this.admit(this.isArmed && !this.hasExemptStream ? this.windowBytes : Infinity);
  }

  flushFailed(): void {
    this.admit(Infinity);
  }

  /**
   * Adapts the window. It at most doubles or halves, so that an outlier has little effect.
   * @param unwrittenBytes the part of `lenBytes` whose transfer is included in `tookMs`
   */
  flushSucceeded(lenBytes: number, tookMs: number, unwrittenBytes = lenBytes): void {
    if (lenBytes === 0 || !this.isArmed) return;
    const { isProbing, fittingBytes } = this;
    if (isProbing || lenBytes < SMALL_FLUSH_BYTES) {
      const sample = { lenBytes: unwrittenBytes, tookMs };
      this.baseSamples = [...this.baseSamples, sample].slice(-BASE_SAMPLES);
    } else if (++this.largeFlushes % PROBE_EVERY_FLUSHES === 0) {
      this.baseSamples = [];
      return;
    }
    if (isProbing) return;
    const targetMs = this.targetMs({ lenBytes, tookMs });
    // A partial window shows only that the window is too large, and only if its data took the time.
    if (lenBytes < fittingBytes && (tookMs <= targetMs || lenBytes < SMALL_FLUSH_BYTES)) return;
    const fitsBytes = lenBytes * targetMs / tookMs;
    this.fittingBytes = Math.max(WINDOW_MIN_BYTES,
      Math.min((fittingBytes + fitsBytes) / 2, 2 * fittingBytes, this.windowMaxBytes));
  }

  /** How long a window should take. At least twice the base, to keep the two samples apart. */
  private targetMs({ lenBytes, tookMs }: Flush): number {
    const base = this.baseSamples.reduce((a, b) => b.tookMs < a.tookMs ? b : a);
    const byteMs = Math.max(0, tookMs - base.tookMs) / (lenBytes - base.lenBytes);
    const fixedMs = lenBytes > base.lenBytes ? base.tookMs - base.lenBytes * byteMs : 0;
    const isFrequent = this.lastSyncMs - this.firstSyncMs >= FREQUENT_MS &&
      this.clock.monotonicMs() - this.lastSyncMs < FREQUENT_MS;
    return Math.max(WINDOW_MS, 2 * base.tookMs,
      fixedMs / (isFrequent ? FIXED_SHARE.frequent : FIXED_SHARE.occasional));
  }

  private get hasExemptStream(): boolean {
    return Math.max(this.exemptBytes, this.flushedExemptBytes) > this.windowBytes;
  }

  private get isArmed(): boolean { return this.clock.monotonicMs() - this.lastSyncMs < ARMED_MS; }
  private get isProbing(): boolean { return this.baseSamples.length < BASE_SAMPLES; }

  private get windowBytes(): number {
    return this.isProbing ? WINDOW_MIN_BYTES : this.fittingBytes;
  }

  private admit(roomBytes: number): void {
    for (let leftBytes = roomBytes; leftBytes > 0;) {
      const waiter = this.waiters.shift();
      if (waiter === undefined) return;
      leftBytes -= waiter.lenBytes;
      waiter.admit();
    }
  }
}
