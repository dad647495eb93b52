/**
 * Admits stages to the data device, and tells the release pass how much space they wait for.
 *
 * Invariant: the bytes of running transfers count as used, so stages do not overbook the device.
 */
import type { Context } from '../store/context.js';
import type { StageOptions, StageResult } from './stage.js';

const SPACE_WANTED_MS = 30_000;
/** The part of the device that read-ahead leaves free. */
const UNREAD_FREE_SHARE = 1 / 64;

export const DATA_FULL = 'the data device is full';
const FULL: StageResult = { outcome: 'retry', reason: DATA_FULL, cause: 'data full' };

export class Room {
  private reservedBytes = 0;
  /** The largest segment that has found no room. The others repeat their attempts. */
  private wanted = { ino: 0n, bytes: 0, untilMs: 0 };

  constructor(private readonly ctx: Context) {}

  /** Free space that staging is waiting for; the release pass provides it. */
  get wantedBytes(): number {
    return this.ctx.clock.monotonicMs() < this.wanted.untilMs ? this.wanted.bytes : 0;
  }

  /** The file whose segment `wantedBytes` is for. */
  get wantedIno(): bigint {
    return this.wanted.ino;
  }

  /** A demand that outlasted its stage would get the same data released again. */
  endDemand(): void {
    this.wanted.untilMs = 0;
  }

  waitFor(ino: bigint, bytes: number, options: StageOptions = {}): StageResult {
    if (options.keptFreeOf !== undefined) return FULL;
    const untilMs = this.ctx.clock.monotonicMs() + SPACE_WANTED_MS;
    if (bytes >= this.wantedBytes) this.wanted = { ino, bytes, untilMs };
    return FULL;
  }

  /** @returns why there is no room, or null */
  async check(ino: bigint, bytes: number, options: StageOptions): Promise<StageResult | null> {
    // A small urgent stage just tries: that is faster than querying the free space.
    const isRequired = options.urgent === true && options.speculative !== true;
    if (isRequired && bytes <= this.ctx.tuning.smallBytes) return null;

    const { totalBytes, freeBytes } = await this.ctx.volume.space();
    const left = freeBytes - this.reservedBytes - bytes;
    if (options.keptFreeOf !== undefined) {
      return left < Math.max(options.keptFreeOf(ino), this.wantedBytes) ? FULL : null;
    }
    if (options.speculative !== true) return left < 0 ? this.waitFor(ino, bytes) : null;

    // Above the high watermark, the release pass frees idle files in exchange.
    const mayExceed =
      options.isReadAhead === true && left >= Math.max(bytes, totalBytes * UNREAD_FREE_SHARE);
    return mayExceed || 1 - left / totalBytes < this.ctx.policy.release.high ? null
      : { outcome: 'retry', reason: 'the data device is above the high watermark' };
  }

  async reserving(bytes: number, transfer: () => Promise<void>): Promise<void> {
    this.reservedBytes += bytes;
    await transfer().finally(() => { this.reservedBytes -= bytes; });
  }
}
