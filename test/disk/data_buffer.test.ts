/**
 * The write buffer of the data device: reads return the newest contents, a flush makes all earlier
 * writes durable, and failed or lost writes are retried. Other users that flush the same device are
 * notified.
 */
import t from 'tap';
import type { Test } from 'tap';
import { DataBuffer, FLUSH_AT_BYTES } from '../../host/disk/data_buffer.js';
import { FlushLedger } from '../../host/env/device/flush_ledger.js';
import type { Fate } from '../lib/sim_device.js';
import { SimDevice } from '../lib/sim_device.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import { seeded } from '../lib/core.js';
import { nightly } from '../lib/mounted.js';
import { PoisonedSlot } from '../lib/poisoned_slot.js';
import { SimClock } from '../lib/simclock.js';

const UNIT = 4096;
const MIB = 1 << 20;
const USER = { name: 'a', cache: 'host', alive: (): boolean => true };
const OTHER = { ...USER, name: 'b' };

function unit(n: number, units = 1): Uint8Array {
  return new Uint8Array(units * UNIT).fill(n);
}

function at(offset: number, bytes: Uint8Array) {
  return [{ offset, bytes }];
}

function world(seed: number): { clock: SimClock; device: SimDevice } {
  const clock = new SimClock();
  const device = new SimDevice('d', 512 * MIB, { below: seeded(seed), clock, latencyMs: () => 1 });
  return { clock, device };
}

/** The next `times` flushes fail, and lose. */
function loseNext(device: SimDevice, times: number): void {
  let left = times;
  device.faults = (io): Fate => io.kind === 'flush' && left-- > 0 ? 'lose' : 'do';
}

function held(device: SimDevice, clock: SimClock, lines: string[] = [],
  isAborted = (): boolean => false): DataBuffer {
  return new DataBuffer(device.open(USER), {
    clock, isAborted, failed: (what, e) => { lines.push(`${what}: ${asScoutfsError(e).message}`); },
  });
}

t.test('data lost by a failed flush is rewritten in its newest version', async (t) => {
  for (let seed = 1; seed <= 20; seed++) {
    const { clock, device } = world(seed);
    const lines: string[] = [];
    const d = held(device, clock, lines);
    loseNext(device, 1 + seed % 3);
    await clock.until(d.write(0, unit(1, 600)), 1000);
    await clock.until(d.write(5 * UNIT, unit(2, 3)), 1000);
    const flushed = d.flush();
    const late = d.write(7 * UNIT, unit(3));
    const buf = unit(9, 10);
    for (let i = 0; i < 5; i++) {
      await clock.until(d.read(0, buf), 10_000);
      t.equal(buf[0], 1);
      t.equal(buf[6 * UNIT], 2, 'readers never see what was there before');
    }
    await clock.until(flushed, 60_000);
    await clock.until(late, 60_000);
    await clock.until(d.flush(), 60_000);
    t.equal(lines.length, 1);
    t.strictSame(d.pending(), []);
    device.cut();
    const found = unit(0, 600);
    device.peek(0, found);
    t.strictSame([0, 4, 5, 6, 7, 8, 599].map((nr) => found[nr * UNIT]), [1, 1, 2, 2, 3, 1, 1]);
  }
});

t.test('the buffer tracks writes that have not reached the device', async (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  for (let nr = 0; nr < 3000; nr++) void d.put(at(2 * nr * UNIT, unit(1)));
  t.equal(d.unwrittenBytes, 3000 * UNIT, 'queued or in flight');
  const flushed = d.flush();
  t.equal(d.unwrittenBytes, 3000 * UNIT);
  await clock.until(flushed, 60_000);
  t.equal(d.unwrittenBytes, 0);
});

t.test('a device that keeps failing is retried and reported', async (t) => {
  const { clock, device } = world(1);
  let over = false;
  const d = held(device, clock, [], () => over);
  loseNext(device, Infinity);
  await clock.until(d.write(0, unit(1)), 1000);
  const flushed = d.flush();
  flushed.catch(() => undefined);
  await clock.advance(600_000);
  t.match(d.pending(), [{ kind: 'device', text: /flush.*; retrying .* every 2 s/ }]);
  const written = d.write(UNIT, unit(2));
  written.catch(() => undefined);
  over = true;
  await t.rejects(clock.until(flushed, 10_000), { code: 'ENOLINK' });
  await t.rejects(clock.until(written, 10_000), { code: 'ENOLINK' });
});

t.test('automatic flushes bound the buffered data', async (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  const bytes = new Uint8Array(MIB);
  for (let at = 0; at < 3 * FLUSH_AT_BYTES; at += MIB) await clock.until(d.write(at, bytes), 10_000);
  t.ok(device.stats.flushes >= 2 && device.stats.flushes <= 4, `${device.stats.flushes} flushes`);
});

t.test('a failed flush is reported to other writers', async (t) => {
  const { clock, device } = world(1);
  const ledger = new FlushLedger();
  const place = ledger.join();
  const a = ledger.watch(device.open(USER), clock);
  const b = new FlushLedger(place).watch(device.open(OTHER), clock);
  const run = (p: Promise<void>): Promise<void> => clock.until(p, 10_000);

  await run(b.write(0, unit(1)));
  loseNext(device, 1);
  await t.rejects(run(a.flush()), { code: 'EIO' }, 'the flusher');
  await t.rejects(run(b.flush()), { code: 'EIO' }, 'the writer');
  await run(b.write(0, unit(1)));
  await run(b.flush());
  await run(a.flush());

  await run(b.write(0, unit(2)));
  loseNext(device, 1);
  const both = [a.flush(), b.flush()];
  await t.rejects(run(both[0] ?? run(b.flush())), { code: 'EIO' });
  await t.rejects(run(both[1] ?? run(a.flush())), { code: 'EIO' }, 'at the same time');

  await run(a.write(0, unit(3)));
  void b.flush();
  ledger.left(place);
  await t.rejects(run(a.flush()), { code: 'EIO' }, 'a thread exited during a flush');
});

t.test('an outage is reported once to each owner', async (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  const reported: number[] = [];
  d.late = (owner): void => { reported.push(owner); };
  device.faults = (io): Fate => io.kind === 'write' ? 'fail' : 'do';
  for (let i = 0; i < 4; i++) void d.put(at(i * MIB, unit(1, MIB / UNIT)), 5 + i % 2);
  const flushed = d.flush();
  await clock.advance(5000);
  t.strictSame(reported.sort(), [5, 6]);
  device.faults = null;
  await clock.until(flushed, 10_000);
});

t.test('adjacent writes are coalesced', async (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  for (const nr of [7, 3, 4, 5, 6, 20, 3]) void d.put(at(nr * UNIT, unit(nr)), nr);
  t.equal(device.stats.writes, 0, 'later');
  const buf = unit(0);
  t.ok(d.readHeld(20 * UNIT, buf) && buf[0] === 20, 'buffered data needs no read');
  t.notOk(d.readHeld(2 * UNIT, unit(0, 2)));
  await clock.until(d.flush(), 1000);
  t.equal(device.stats.writes, 2, 'blocks 3 to 7, and 20');
  device.peek(3 * UNIT, buf);
  t.equal(buf[0], 3);
  t.notOk(d.readHeld(20 * UNIT, buf), 'freed once durable');
});

t.test('a lent slot is held until a flush has succeeded', async (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  const slot = new PoisonedSlot(unit(7, 256));
  loseNext(device, 2);
  const written = d.put(at(0, slot.payload), 1, true, slot);
  slot.unhold();
  await clock.until(Promise.resolve(written), 1000);

  const flushed = d.flush();
  await clock.advance(1000);
  t.equal(slot.holds, 1, 'after two failed flushes');

  await clock.until(flushed, 10_000);
  t.equal(slot.holds, 0);
  device.cut();
  const stored = unit(0, 256);
  device.peek(0, stored);
  t.ok(stored.every((byte) => byte === 7));
});

t.test('a partly used slot counts whole against the limit', (t) => {
  const { clock, device } = world(1);
  const d = held(device, clock);
  let slots = 0;
  for (; d.room() === null; slots++) {
    const slot = new PoisonedSlot(unit(1, 256));
    void d.put(at(slots * MIB, slot.payload.subarray(0, MIB / 2)), 1, false, slot);
  }
  t.equal(slots, 128);
  t.end();
});

/** A number of writes at random, each block with the version that it was given. */
async function randomly(t: Test, seed: number): Promise<number> {
  const below = seeded(seed);
  const clock = new SimClock();
  const device = new SimDevice('d', MIB, { below, clock, latencyMs: () => 1 + below(20) });
  device.faults = (io): Fate => below(30) > 0 ? 'do' : io.kind === 'flush' ? 'lose' : 'fail';
  const d = held(device, clock);
  const newest = new Uint8Array(32);
  const durable = new Uint8Array(32);
  const work: Promise<unknown>[] = [];
  for (let version = 1; version < 200; version++) {
    const nr = below(28);
    const units = 1 + below(4);
    // Freed memory looks like the oldest version.
    const slot = new PoisonedSlot(unit(version, units), 0);
    const lent = below(2) === 0 ? slot : null;
    const direct = d.put(at(nr * UNIT, slot.payload), nr, below(3) === 0, lent);
    slot.unhold();
    work.push(direct?.catch(() => undefined) ?? Promise.resolve());
    newest.fill(version, nr, nr + units);
    if (below(8) === 0) {
      const covered = newest.slice();
      work.push(d.flush().then(() => { covered.forEach((v, i) => {
        durable[i] = Math.max(v, durable[i] ?? 0);
      }); }));
    }
    const from = below(30);
    const want = newest.slice(from, from + 3);
    const buf = unit(0, 3);
    const before = version;
    work.push(d.read(from * UNIT, buf).then(() => {
      for (let i = 0; i < 3; i++) {
        const got = buf[i * UNIT] ?? 0;
        // Of two versions while it was reading either will do; the device's errors are not ours.
        if (got < (want[i] ?? 0)) t.fail(`seed ${seed}: ${got} is older than ${want[i]} (${before})`);
      }
    }, () => undefined));
    if (below(3) === 0) await clock.advance(below(30));
  }
  await clock.advance(below(60));
  device.cut();
  for (let nr = 0; nr < 32; nr++) {
    const buf = unit(0);
    device.peek(nr * UNIT, buf);
    if ((buf[0] ?? 0) < (durable[nr] ?? 0)) t.fail(`seed ${seed}: block ${nr} is ${buf[0]} again`);
  }
  return durable.filter((v) => v > 0).length;
}

t.test('durable data never reverts to an older version', { timeout: 900_000 }, async (t) => {
  let blocks = 0;
  for (let seed = 1; seed <= (nightly() ? 3000 : 60); seed++) blocks += await randomly(t, seed);
  t.ok(blocks > 500, `${blocks} blocks were made durable`);
});
