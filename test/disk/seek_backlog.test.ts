/**
 * The bound on scattered writes (decision 65) in a `DataBuffer`, on modelled devices in simulated
 * time: how long a flush takes, what the bound costs, and that no writer is left waiting.
 */
import t from 'tap';
import { DataBuffer } from '../../host/disk/data_buffer.js';
import type { Device } from '../../host/env/device.js';
import { errnoError } from '../../host/observe/errors.js';
import type { DiskModel } from '../lib/seek_disk.js';
import { DISK, NVME, SeekDisk } from '../lib/seek_disk.js';
import { SimClock } from '../lib/simclock.js';

const BLOCK = 4096;
const MIB = 1 << 20;
const GIB = 1 << 30;
const DATA = new Uint8Array(MIB);
/** The daemon's CPU time for a write. */
const WRITES_PER_MS = 20;

class Rig {
  readonly clock = new SimClock();
  readonly disk: SeekDisk;
  readonly buffer: DataBuffer;
  isFailing = false;
  isAborted = false;
  waits = 0;
  private writes = 0;

  constructor(model: DiskModel) {
    this.disk = new SeekDisk(this.clock, model);
    const device: Pick<Device, 'write' | 'writeParts' | 'flush'> = {
      write: (offset, bytes) => this.deviceWrite(offset, [bytes]),
      writeParts: (offset, parts) => this.deviceWrite(offset, parts),
      flush: () => this.disk.flush(),
    };
    this.buffer = new DataBuffer(device as Device,
      { clock: this.clock, isAborted: () => this.isAborted, failed: () => undefined });
  }

  async write(ino: number, offset: number, lenBytes = BLOCK): Promise<void> {
    const wait = this.buffer.throttle(lenBytes, ino);
    if (wait !== null) this.waits += 1;
    await wait;
    await this.buffer.room();
    void this.buffer.put([{ offset, bytes: DATA.subarray(0, lenBytes) }], ino);
    if (++this.writes % WRITES_PER_MS === 0) await this.clock.sleep(1);
  }

  async scatter(count: number, inoOf = (_: number): number => 1): Promise<void> {
    for (let i = 0; i < count; i++) await this.write(inoOf(i), scattered(i));
  }

  /** @returns the simulated time of `work` and of a final flush */
  async timeOf(work: Promise<unknown>): Promise<number> {
    const beganMs = this.clock.monotonicMs();
    await this.clock.until(work.then(() => this.buffer.flush()));
    return Math.round(this.clock.monotonicMs() - beganMs);
  }

  private async deviceWrite(offset: number, parts: readonly Uint8Array[]): Promise<void> {
    await this.disk.write(offset, parts.reduce((sum, part) => sum + part.length, 0));
    if (this.isFailing) throw errnoError('EIO');
  }
}

function scattered(i: number): number {
  return i * 7919 % 1_000_003 * 4 * BLOCK;
}

for (const defers of [false, true]) {
  for (const [what, inoOf] of [['one file', () => 1], ['many files', (i: number) => i]] as const) {
    void t.test(`${what}; the disk seeks in its ${defers ? 'flush' : 'writes'}`, async (t) => {
      const rig = new Rig({ ...DISK, defers });
      // A burst that ends must not make the device look faster than it is.
      for (const count of [200, 150, 600]) {
        const beganMs = rig.clock.monotonicMs();
        await rig.clock.until(rig.scatter(count, inoOf));
        const flushMs = await rig.timeOf(Promise.resolve());
        const share = count * DISK.seekMs / (rig.clock.monotonicMs() - beganMs);
        t.ok(flushMs < 2500, `after ${count} writes, a flush takes ${flushMs} ms`);
        t.ok(share > 0.9, `the writer gets ${share.toFixed(2)} of the device`);
      }
    });
  }
}

void t.test('a fast device keeps up with a random writer', async (t) => {
  const rig = new Rig(NVME);
  const tookMs = await rig.timeOf(rig.scatter(20_000));
  t.ok(tookMs < 1.02 * 20_000 / WRITES_PER_MS, `${tookMs} ms`);
  t.ok(rig.disk.flushes <= 8, `${rig.disk.flushes} flushes`);
});

void t.test('slow flushes do not shrink the window, until they are fast again', async (t) => {
  const rig = new Rig({ ...NVME, flushMs: 1000 });
  await rig.timeOf(rig.scatter(3000));
  const tookMs = await rig.timeOf(rig.scatter(3000));
  t.ok(tookMs <= 4000, `once they are measured, 3,000 writes take ${tookMs} ms`);

  const slow = new Rig({ ...DISK, flushMs: 1000, defers: true });
  await slow.timeOf(slow.scatter(2000));
  slow.disk.model = { ...DISK, defers: true };
  await slow.clock.until(slow.scatter(8000));
  const flushMs = await slow.timeOf(Promise.resolve());
  t.ok(flushMs < 2500, `then a flush takes ${flushMs} ms`);
});

void t.test('streams do not wait', async (t) => {
  const patterns: Record<string, (i: number) => [ino: number, offset: number, lenBytes: number]> = {
    forward: (i) => [1, i * BLOCK, BLOCK],
    backward: (i) => [1, GIB - i * BLOCK, BLOCK],
    'small appends': (i) => [1, (i >> 3) * BLOCK, BLOCK],
    'new small files': (i) => [i, i * BLOCK, BLOCK],
    'sixteen files': (i) => [i % 16, i % 16 * GIB + (i >> 4) * 4 * BLOCK, 4 * BLOCK],
  };
  for (const [name, pattern] of Object.entries(patterns)) {
    const rig = new Rig(DISK);
    await rig.timeOf((async () => {
      for (let i = 0; i < 2000; i++) await rig.write(...pattern(i));
    })());
    t.strictSame([rig.waits, rig.disk.flushes], [0, 1], name);
  }
});

void t.test('only the file with scattered writes waits', async (t) => {
  const rig = new Rig(DISK);
  const writing = rig.scatter(300);
  await rig.clock.advance(100);
  t.equal(rig.waits, 1, 'the random writer waits');

  await rig.clock.until((async () => {
    for (let i = 0; i < 100; i++) await rig.write(2, 64 * GIB + i * BLOCK);
    await rig.write(3, 65 * GIB);
    await rig.write(1, 66 * GIB, MIB);
  })());
  t.equal(rig.waits, 1, 'a stream, a single write and a large write pass');
  await rig.clock.until(writing);
});

for (const cause of ['isFailing', 'isAborted'] as const) {
  void t.test(`no writer waits once the device ${cause}`, async (t) => {
    const rig = new Rig(DISK);
    const writing = Promise.all(Array.from({ length: 200 }, async (_, i) => {
      await rig.clock.sleep(i / 100);
      await rig.write(1, scattered(i));
    }));
    let isDone = false;
    void writing.then(() => { isDone = true; });
    await rig.clock.advance(100);
    t.notOk(isDone, 'writers wait');

    rig[cause] = true;
    await rig.clock.advance(100);
    t.ok(isDone);
  });
}
