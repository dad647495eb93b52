/**
 * The time bound on unflushed data (decision 45): the window on modelled devices, and the waiting
 * writers of a `DataBuffer`.
 */
import t from 'tap';
import { Backlog } from '../../host/disk/backlog.js';
import { DataBuffer } from '../../host/disk/data_buffer.js';
import { seeded } from '../lib/core.js';
import type { Fate } from '../lib/sim_device.js';
import { ITSELF, SimDevice } from '../lib/sim_device.js';
import { SimClock } from '../lib/simclock.js';

const MIB = 1 << 20;

/** Flushes 200 full windows. @returns their median time, and the rate against 64 MiB flushes */
function stream(backlog: Backlog, baseMs: number, mibMs: number): { ms: number; rate: number } {
  const times: number[] = [];
  let totalMib = 0;
  while (times.length < 200) {
    let mib = 1;
    while (!backlog.isFull(mib * MIB)) mib += 1;
    backlog.flushSucceeded(mib * MIB, baseMs + mib * mibMs);
    times.push(baseMs + mib * mibMs);
    totalMib += mib;
  }
  return {
    ms: times.sort((a, b) => a - b)[100] ?? 0,
    rate: totalMib * (baseMs / 64 + mibMs) / times.reduce((a, b) => a + b),
  };
}

t.test('the window follows a device whose speed changes', async (t) => {
  const clock = new SimClock();
  const backlog = new Backlog(clock, 64 * MIB);
  backlog.arm();
  stream(backlog, 0, 0);
  t.notOk(backlog.isFull(63 * MIB), 'an instant device gets the largest window');
  for (const [baseMs, mibMs, maxMs, minRate] of [
    [3, 3, 33, 0.9], [0.1, 0.5, 17, 0.9], [14, 0.5, 46, 0.9], [2000, 3, 2200, 0.8],
    [1, 100, 310, 0.9], [3, 3, 33, 0.9],
  ] as const) {
    const { ms, rate } = stream(backlog, baseMs, mibMs);
    t.ok(ms <= maxMs && rate >= minRate, `${baseMs} ms + ${mibMs} ms/MiB: ${ms} ms, rate ${rate}`);
  }
  await clock.advance(30_000);
  t.notOk(backlog.isFull(64 * MIB), 'the bound expires');
});

t.test('only sustained syncs trade throughput for latency', async (t) => {
  const clock = new SimClock();
  const backlog = new Backlog(clock, 64 * MIB);
  for (const [syncs, gapMs, windowMs] of [[50, 1, 100], [5, 200, 40], [1, 500, 100]] as const) {
    for (let i = 0; i < syncs; i++) {
      backlog.arm();
      await clock.advance(gapMs);
    }
    const { ms } = stream(backlog, 10, 5);
    t.ok(Math.abs(ms - windowMs) <= 5, `${syncs} syncs, ${gapMs} ms apart: windows of ${ms} ms`);
  }
});

t.test('throttling resumes after a stream that is exempt from it', async (t) => {
  const backlog = new Backlog(new SimClock(), 64 * MIB);
  backlog.arm();
  backlog.noteExempt(8 * MIB);
  for (const waits of [false, false, true]) {
    t.equal(backlog.throttle(MIB, 8 * MIB) !== null, waits);
    backlog.flushStarted();
  }
});

/** A buffer with one full window, whose flush is about to start. */
function full(fate: (flushNr: number) => Fate, isAborted = false):
{ clock: SimClock; device: SimDevice; buffer: DataBuffer } {
  const clock = new SimClock();
  const device = new SimDevice('d', 64 * MIB, { below: seeded(1), clock, latencyMs: () => 1 });
  device.faults = (io) => io.kind === 'flush' ? fate(io.nr) : 'do';
  const buffer = new DataBuffer(device.open(ITSELF),
    { clock, isAborted: () => isAborted, failed: () => undefined });
  buffer.boundBacklog();
  void buffer.put([{ offset: 0, bytes: new Uint8Array(MIB).fill(7) }]);
  return { clock, device, buffer };
}

t.test('waiters are admitted in order, even if earlier ones never write', async (t) => {
  const { clock, device, buffer } = full(() => 'do');
  const flushes = [0, 1, 2].map(async () => buffer.throttle(MIB)?.then(() => device.stats.flushes));
  t.equal(buffer.throttle(4096), null, 'a small write passes');
  const [a = NaN, b = NaN, c = NaN] = await clock.until(Promise.all(flushes));
  t.ok(a < b && b < c, 'one window per flush');
});

t.test('a forced unmount leaves no writer waiting', async (t) => {
  const { clock, buffer } = full(() => 'do', true);
  await t.resolves(clock.until(Promise.all([0, 1, 2].map(async () => buffer.throttle(MIB)))));
});

t.test('no flush succeeds until the data of a failed background flush is rewritten', async (t) => {
  const { clock, device, buffer } = full((nr) => nr <= 2 ? 'hide' : 'do');
  await clock.advance(100);
  t.equal(buffer.pending().length, 1, 'the background flush has failed');
  await clock.until(buffer.flush());
  device.cut();
  const found = new Uint8Array(MIB);
  device.peek(0, found);
  t.ok(found.every((byte) => byte === 7));
});
