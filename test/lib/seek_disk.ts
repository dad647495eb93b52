/**
 * The timing of a data device in simulated time. It does one thing at a time, and a write that does
 * not continue the previous one costs a seek.
 */
import type { Clock } from '../../host/env/clock.js';

const MIB = 1 << 20;

export interface DiskModel {
  seekMs: number;
  mibMs: number;
  /** The fixed cost of a flush. */
  flushMs: number;
  /** Writes go to a cache, and the next flush pays for them. */
  defers?: boolean;
}

export const DISK: DiskModel = { seekMs: 10, mibMs: 6, flushMs: 15 };
export const NVME: DiskModel = { seekMs: 0.01, mibMs: 0.3, flushMs: 0.5 };

export class SeekDisk {
  flushes = 0;
  private freeMs = 0;
  private deferredMs = 0;
  private headOffset = 0;

  constructor(private readonly clock: Clock, public model: DiskModel) {}

  write(offset: number, lenBytes: number): Promise<void> {
    const { seekMs, mibMs, defers = false } = this.model;
    const costMs = (offset === this.headOffset ? 0 : seekMs) + mibMs * lenBytes / MIB;
    this.headOffset = offset + lenBytes;
    if (!defers) return this.occupy(costMs);

    this.deferredMs += costMs;
    return Promise.resolve();
  }

  flush(): Promise<void> {
    const costMs = this.model.flushMs + this.deferredMs;
    this.deferredMs = 0;
    this.flushes += 1;
    return this.occupy(costMs);
  }

  private occupy(costMs: number): Promise<void> {
    this.freeMs = Math.max(this.freeMs, this.clock.monotonicMs()) + costMs;
    return this.clock.sleep(this.freeMs - this.clock.monotonicMs());
  }
}
