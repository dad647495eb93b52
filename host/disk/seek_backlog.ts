/**
 * Bounds the unflushed writes that are scattered over the data device (seeks).
 *
 * A commit blocks all changes until the data is flushed, and a disk needs minutes for as many small
 * random writes as the buffer can hold. Seeks are therefore flushed in windows (`seek_window.ts`):
 * one is being flushed while the next one fills. When that is full too, the files that scatter
 * their writes wait. The first writes to other files pass until they have filled a window of their
 * own.
 *
 * Invariants
 *   - this file only schedules. Durability, errors and the memory limit belong to `DataBuffer`.
 *   - large writes neither count nor wait, because the limit on bytes bounds their seeks
 *   - a write waits at most once. Each flush admits a window of the oldest waiters as it starts.
 *
 * Decision 65.
 */
import type { Clock } from '../env/clock.js';
import { DEVICE_UNIT_BYTES } from '../env/device.js';
import { START_SEEKS, SeekWindow } from './seek_window.js';

const LARGE_BYTES = 512 << 10;
/** A file with this many seeks in a window scatters its writes, unless they are large. */
const SCATTERED_SEEKS = 2;
/** Throttled writers leave at most this many windows unflushed: two, and their first writes. */
const THROTTLED_WINDOWS = 4;

export class SeekBacklog {
  readonly window: SeekWindow;
  /** Since the last flush began. */
  private seeks = 0;
  /** Those of `seeks` that were among the first `SCATTERED_SEEKS` of their file. */
  private firstSeeks = 0;
  private flushingSeeks = 0;
  /** The block numbers at which the runs of adjacent writes start and end. */
  private readonly starts = new Set<number>();
  private readonly ends = new Set<number>();
  /** The files that have seeks. */
  private readonly owners = new Map<number, { seeks: number; lenBytes: number }>();
  private readonly waiters: (() => void)[] = [];

  constructor(clock: Clock) {
    this.window = new SeekWindow(clock);
  }

  /** The caller must keep flushing while this is true. */
  get needsFlush(): boolean { return this.isFull || this.waiters.length > 0; }

  /** Whether writes that cannot be throttled have exceeded the bound. */
  get isOverfull(): boolean {
    return this.flushingSeeks + this.seeks > THROTTLED_WINDOWS * this.window.seeks;
  }

  /** Whether a flush would be long if the device had become slow since it was measured. */
  get mayBeLong(): boolean { return this.flushingSeeks + this.seeks > START_SEEKS; }

  /** Counts a write of `lenBytes` at block `nr`. */
  note(owner: number, nr: number, lenBytes: number): void {
    const end = nr + lenBytes / DEVICE_UNIT_BYTES;
    // An append rewrites the last block if that was partly filled.
    const follows = this.ends.delete(nr) || this.ends.delete(nr + 1);
    const precedes = this.starts.delete(end);
    if (!follows) this.starts.add(nr);
    if (!precedes) this.ends.add(end);

    const file = this.owners.get(owner) ?? { seeks: 0, lenBytes: 0 };
    file.lenBytes += lenBytes;
    if (follows || precedes || lenBytes >= LARGE_BYTES) return;

    this.owners.set(owner, file);
    this.seeks += 1;
    file.seeks += 1;
    if (file.seeks <= SCATTERED_SEEKS) this.firstSeeks += 1;
  }

  /** Whether a write to this file should wait for the next window. */
  exceeds(owner: number, lenBytes: number): boolean {
    if (!this.isFull || lenBytes >= LARGE_BYTES) return false;

    const file = this.owners.get(owner);
    if (file === undefined) return this.firstSeeks >= this.window.seeks;
    return file.seeks >= SCATTERED_SEEKS && file.lenBytes < file.seeks * LARGE_BYTES;
  }

  /** What a write has to wait for, or null. */
  throttle(owner: number, lenBytes: number): Promise<void> | null {
    if (!this.exceeds(owner, lenBytes)) return null;
    return new Promise((admit) => { this.waiters.push(admit); });
  }

  flushStarted(): void {
    this.flushingSeeks = this.seeks;
    this.seeks = 0;
    this.firstSeeks = 0;
    this.starts.clear();
    this.ends.clear();
    this.owners.clear();

    this.admit(this.window.seeks);
  }

  flushFailed(): void {
    this.window.flushFailed();
    this.flushingSeeks = 0;
    this.admit(Infinity);
  }

  /** @param flushMs the time of the flush command alone */
  flushSucceeded(lenBytes: number, flushMs: number): void {
    const { flushingSeeks: seeks, seeks: laterSeeks } = this;
    this.window.flushSucceeded({ seeks, lenBytes, laterSeeks, flushMs });
    this.flushingSeeks = 0;
  }

  private get isFull(): boolean { return this.seeks >= this.window.seeks; }

  private admit(count: number): void {
    for (const admit of this.waiters.splice(0, count)) admit();
  }
}
