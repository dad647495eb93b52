/**
 * Bounds unflushed file data by the time that its flush takes.
 *
 * A commit flushes the data of all files, so an fsync or a lock handover waits for the backlog of
 * any streaming writer. For `ARMED_MS` after either, data is flushed in windows, and writers are
 * throttled: one window is being flushed while the next one fills. Decision 45.
 *
 * A window is what the device flushes in `WINDOW_MS`, or in twice its base latency if that is
 * longer, so the fixed cost of flushes takes at most half of the device's time. The base latency is
 * the shortest of the last few small flushes. It changes with the load from other hosts, so a
 * stream is periodically given the smallest window to measure it again.
 *
 * Invariants
 *   - this file only schedules. Durability, errors and the memory limit belong to `DataBuffer`.
 *   - a write waits at most once. Each flush admits the oldest waiters, at least one, as it starts.
 *   - small writes pass the waiters until two windows are full
 */
import type { Clock } from '../env/clock.js';

const ARMED_MS = 30_000;
const WINDOW_MS = 16;
const WINDOW_MIN_BYTES = 1 << 20;
const WINDOW_START_BYTES = 8 << 20;
const SMALL_WRITE_BYTES = 64 << 10;
/** The smallest window, and the write that exceeds it. */
const SMALL_FLUSH_BYTES = 2 * WINDOW_MIN_BYTES;
const BASE_SAMPLES = 3;
/** The base latency is measured again after this many large flushes. */
const PROBE_EVERY_FLUSHES = 64;

export class Backlog {
  private armedUntilMs = -Infinity;
  private fittingBytes = WINDOW_START_BYTES;
  private baseSamplesMs: number[] = [];
  private largeFlushes = 0;
  private readonly waiters: { lenBytes: number; admit: () => void }[] = [];

  constructor(private readonly clock: Clock, private readonly windowMaxBytes: number) {}

  get hasWaiters(): boolean { return this.waiters.length > 0; }

  /** Applies the bound for the next `ARMED_MS`. */
  arm(): void {
    this.armedUntilMs = this.clock.monotonicMs() + ARMED_MS;
  }

  /** Whether the bytes buffered since the last flush began should be flushed. */
  isFull(newBytes: number): boolean {
    return newBytes >= this.windowBytes && this.isArmed;
  }

  /** What a write has to wait for, or null. The caller must keep flushing while `hasWaiters`. */
  throttle(lenBytes: number, newBytes: number): Promise<void> | null {
    const waits = lenBytes <= SMALL_WRITE_BYTES ? this.isFull(newBytes / 2)
      : this.hasWaiters || this.isFull(newBytes);
    return waits ? new Promise((admit) => { this.waiters.push({ lenBytes, admit }); }) : null;
  }

  flushStarted(): void {
    this.admit(this.isArmed ? this.windowBytes : Infinity);
  }

  flushFailed(): void {
    this.admit(Infinity);
  }

  /** Adapts the window. It at most doubles or halves, so that an outlier has little effect. */
  flushSucceeded(lenBytes: number, tookMs: number): void {
    if (lenBytes === 0 || !this.isArmed) return;
    const { isProbing, fittingBytes } = this;
    if (isProbing || lenBytes < SMALL_FLUSH_BYTES) {
      this.baseSamplesMs = [...this.baseSamplesMs, tookMs].slice(-BASE_SAMPLES);
    } else if (++this.largeFlushes % PROBE_EVERY_FLUSHES === 0) {
      this.baseSamplesMs = [];
      return;
    }
    if (isProbing) return;
    const targetMs = Math.max(WINDOW_MS, 2 * Math.min(...this.baseSamplesMs));
    // A partial window shows only that the window is too large, and only if its data took the time.
    if (lenBytes < fittingBytes && (tookMs <= targetMs || lenBytes < SMALL_FLUSH_BYTES)) return;
    const fitsBytes = lenBytes * targetMs / tookMs;
    this.fittingBytes = Math.max(WINDOW_MIN_BYTES,
      Math.min((fittingBytes + fitsBytes) / 2, 2 * fittingBytes, this.windowMaxBytes));
  }

  private get isArmed(): boolean { return this.clock.monotonicMs() < this.armedUntilMs; }
  private get isProbing(): boolean { return this.baseSamplesMs.length < BASE_SAMPLES; }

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
