/**
 * Limits the rate at which a tool reads a device.
 */
import { BLOCK_LG_SIZE } from '../core/constants.js';
import { readOnlyDevice } from '../disk/read_only.js';
import type { Clock } from '../env/clock.js';
import { sleepSync } from '../env/clock.js';
import type { Device } from '../env/device.js';

/** Shorter sleeps cost more than they smooth. */
const SLEEP_LEAST_MS = 20;
/** Time that a slow device has lost is not made up beyond this. */
const BURST_MS = 1000;

/** @returns a function that counts bytes read, and returns the milliseconds to sleep for them */
export function pacer(clock: Clock, bytesPerSec: number): (lenBytes: number) => number {
  let dueMs = clock.monotonicMs();
  return (lenBytes) => {
    if (bytesPerSec === 0) return 0;
    const nowMs = clock.monotonicMs();
    dueMs = Math.max(dueMs, nowMs - BURST_MS) + lenBytes / bytesPerSec * 1000;
    return dueMs - nowMs >= SLEEP_LEAST_MS ? dueMs - nowMs : 0;
  };
}

/** A read-only `dev` that calls `delayMs` before each read, and sleeps as long as it returns. */
export function beforeReads(dev: Device, clock: Clock, delayMs: (lenBytes: number) => number):
Device {
  return {
    ...readOnlyDevice(dev.path, dev.sizeBytes, (offset, buf) => {
      const ms = delayMs(buf.length);
      if (ms > 0) sleepSync(ms);
      dev.readSync(offset, buf);
    }),
    read: async (offset, buf) => {
      const ms = delayMs(buf.length);
      if (ms > 0) await clock.sleep(ms);
      await dev.read(offset, buf);
    },
  };
}

/** @returns a function that sleeps until the blocks read so far are within the rate */
export function rateLimit(clock: Clock, bytesPerSec: number): (blocks: number) => Promise<void> {
  const pace = pacer(clock, bytesPerSec);
  let counted = 0;
  return async (blocks) => {
    const delayMs = pace((blocks - counted) * BLOCK_LG_SIZE);
    counted = blocks;
    if (delayMs > 0) await clock.sleep(delayMs);
  };
}

export function rateLimited(dev: Device, clock: Clock, bytesPerSec: number): Device {
  return bytesPerSec === 0 ? dev : beforeReads(dev, clock, pacer(clock, bytesPerSec));
}
