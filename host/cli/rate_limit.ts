/**
 * Limits the rate at which a command reads a device.
 */
import { readOnlyDevice } from '../disk/read_only.js';
import type { Clock } from '../env/clock.js';
import { sleepSync } from '../env/clock.js';
import type { Device } from '../env/device.js';
import type { Args, OptionSpec } from './command.js';
import { parseSize } from './values.js';

/** Shorter sleeps cost more than they smooth. */
const SLEEP_LEAST_MS = 20;
/** Time that a slow device has lost is not made up beyond this. */
const BURST_MS = 1000;

/** The checker and the compression need about half a core for this. */
const ONLINE_RATE = '32M';

export const RATE_OPTION: OptionSpec = {
  short: 'r', long: 'rate', value: 'SIZE',
  description: 'Read at most SIZE bytes of metadata per second; 0 for no limit (default 0, and ' +
    `${ONLINE_RATE} with --online)`,
};

export function rateOf(args: Args): number {
  return parseSize(args.value('rate') ?? (args.flag('online') ? ONLINE_RATE : '0'));
}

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

export function rateLimited(dev: Device, clock: Clock, bytesPerSec: number): Device {
  return bytesPerSec === 0 ? dev : beforeReads(dev, clock, pacer(clock, bytesPerSec));
}
