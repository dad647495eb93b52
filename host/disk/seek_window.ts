/**
 * Estimates how many scattered writes (seeks) the data device makes durable in `WINDOW_MS`.
 *
 * The cost of a window is the time in which the device was busy with writes or a flush, so a device
 * that defers its seeks to the flush is measured too. A slow flush would shrink the window without
 * making it shorter. The window therefore lasts at least `FIXED_FACTOR` times as long as the flush
 * of a few blocks.
 *
 * Invariant: the window grows only after a full one, and no further than the last two allow,
 * because a flush can include the work of the next window. Decision 65.
 */
import type { Clock } from '../env/clock.js';

const WINDOW_MS = 400;
const FIXED_FACTOR = 4;
/** What a disk does in little more than `WINDOW_MS`. */
export const START_SEEKS = 64;
const MIN_SEEKS = 8;
const GROWTH_MAX = 8;
/** A disk transfers about this much in the time of a seek. */
const SEEK_BYTES = 1 << 20;
const FIXED_SAMPLES = 3;
/** While the fixed cost decides the size, the last windows of each cycle measure it again. */
const PROBE = { cycleWindows: 16, windows: 3 };

export interface FlushedWindow {
  seeks: number;
  lenBytes: number;
  /** The seeks of the next window, which the device may have received before the flush. */
  laterSeeks: number;
  /** The time of the flush command alone. */
  flushMs: number;
}

export class SeekWindow {
  private fittingSeeks = START_SEEKS;
  private lastFitSeeks = Infinity;
  private fixedSamplesMs: number[] = [];
  private cycleWindows = 0;
  private inFlight = 0;
  private busySinceMs = 0;
  private busyMs = 0;

  constructor(private readonly clock: Clock) {}

  get seeks(): number { return this.isProbing ? MIN_SEEKS : this.fittingSeeks; }

  /** Call before each write or flush of the device. */
  ioStarted(): void {
    if (this.inFlight++ === 0) this.busySinceMs = this.clock.monotonicMs();
  }

  ioEnded(): void {
    if (--this.inFlight === 0) this.busyMs += this.clock.monotonicMs() - this.busySinceMs;
  }

  /** The time of failed I/O says nothing about the device's speed. */
  flushFailed(): void {
    this.takeBusyMs();
  }

  flushSucceeded({ seeks, lenBytes, laterSeeks, flushMs }: FlushedWindow): void {
    const busyMs = this.takeBusyMs();
    const costSeeks = seeks + Math.floor(lenBytes / SEEK_BYTES);
    if (costSeeks + laterSeeks <= 2 * MIN_SEEKS || flushMs < this.fixedMs) {
      this.fixedSamplesMs = [...this.fixedSamplesMs, flushMs].slice(-FIXED_SAMPLES);
    }
    if (seeks < MIN_SEEKS) return;

    const { isProbing } = this;
    const targetMs = Math.max(WINDOW_MS, FIXED_FACTOR * this.fixedMs);
    this.cycleWindows = targetMs > WINDOW_MS ? (this.cycleWindows + 1) % PROBE.cycleWindows : 0;
    // A partial window can show only that the window is too large.
    if (isProbing || (seeks < this.fittingSeeks && busyMs <= targetMs)) return;

    const fitSeeks = Math.floor(costSeeks * targetMs / busyMs);
    const maxSeeks = Math.max(this.fittingSeeks, GROWTH_MAX * seeks);
    this.fittingSeeks = Math.max(MIN_SEEKS, Math.min(fitSeeks, this.lastFitSeeks, maxSeeks));
    this.lastFitSeeks = fitSeeks;
  }

  private get isProbing(): boolean {
    return this.cycleWindows >= PROBE.cycleWindows - PROBE.windows;
  }

  private get fixedMs(): number {
    return this.fixedSamplesMs.length === 0 ? 0 : Math.min(...this.fixedSamplesMs);
  }

  private takeBusyMs(): number {
    const nowMs = this.clock.monotonicMs();
    const busyMs = this.busyMs + (this.inFlight > 0 ? nowMs - this.busySinceMs : 0);
    this.busyMs = 0;
    this.busySinceMs = nowMs;
    return busyMs;
  }
}
