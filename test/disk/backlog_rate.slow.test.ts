/**
 * What the bounded backlog (decision 45) costs a streaming writer, and what it saves an fsync, on
 * modelled devices in simulated time. A flush stops all transfers, which is the worst case.
 */
import t from 'tap';
import { DataBuffer } from '../../host/disk/data_buffer.js';
import type { Device } from '../../host/env/device.js';
import { SimClock } from '../lib/simclock.js';

const MIB = 1 << 20;
const DATA = new Uint8Array(MIB);
/** The daemon's CPU time for a write. */
const WRITE_MS = 0.4;
const MODELS = [
  { name: 'NVMe', latencyMs: 0.05, flushMs: 0.5, mibMs: 0.3, runMs: 100 },
  { name: 'RAID', latencyMs: 5, flushMs: 5, mibMs: 0.5, runMs: 1000 },
  { name: 'SATA SSD', latencyMs: 0, flushMs: 3, mibMs: 3.3, runMs: 1500 },
  { name: 'disk', latencyMs: 0, flushMs: 15, mibMs: 6, runMs: 4500 },
];
type Model = typeof MODELS[number];

function deviceOf(clock: SimClock, { latencyMs, flushMs, mibMs }: Model): Device {
  let freeMs = 0;
  const occupy = (busyMs: number, thenMs: number): Promise<void> => {
    freeMs = Math.max(freeMs, clock.monotonicMs()) + busyMs;
    return clock.sleep(freeMs + thenMs - clock.monotonicMs());
  };
  const device: Pick<Device, 'write' | 'flush'> = {
    write: (_, bytes) => occupy(mibMs * bytes.length / MIB, latencyMs),
    flush: () => occupy(flushMs, 0),
  };
  return device as Device;
}

/** Streams, with a sync after every `gapMs`. @returns the rate and the last sync's latency */
async function stream(model: Model, gapMs: number, isBounded: boolean):
Promise<{ rate: number; syncMs: number }> {
  const clock = new SimClock();
  const buffer = new DataBuffer(deviceOf(clock, model),
    { clock, isAborted: () => false, failed: () => undefined });
  let [mib, syncMs] = [0, 0];
  if (isBounded) buffer.boundBacklog();
  await clock.until((async () => {
    while (clock.monotonicMs() < model.runMs) {
      const endMs = clock.monotonicMs() + Math.min(gapMs, model.runMs);
      while (clock.monotonicMs() < endMs) {
        await buffer.throttle(MIB);
        await buffer.room();
        void buffer.put([{ offset: mib++ * MIB, bytes: DATA }]);
        await clock.sleep(WRITE_MS);
      }
      const beganMs = clock.monotonicMs();
      if (isBounded) buffer.boundBacklog();
      await buffer.flush();
      syncMs = Math.round(clock.monotonicMs() - beganMs);
    }
  })());
  return { rate: mib / clock.monotonicMs(), syncMs };
}

for (const model of MODELS) {
  t.test(model.name, async (t) => {
    for (const [gapMs, minRate, maxFlushes] of [[1500, 0.9, 25], [200, 0.75, 12]] as const) {
      const unbounded = await stream(model, gapMs, false);
      const { rate, syncMs } = await stream(model, gapMs, true);
      const kept = rate / unbounded.rate;
      t.ok(kept >= minRate, `a sync every ${gapMs} ms leaves ${kept.toFixed(2)} of the rate`);
      t.ok(syncMs <= Math.max(50, maxFlushes * (model.flushMs + model.latencyMs)),
        `it takes ${syncMs} ms instead of ${unbounded.syncMs}`);
    }
  });
}
