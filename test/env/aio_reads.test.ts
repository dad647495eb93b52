/**
 * Asynchronous reads of loop devices, backed by an image and by files that fail or hang
 * (faulty_device.ts). Without loop devices or Linux AIO, the same reads use the thread pool and
 * must give the same results.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import type { Device } from '../../host/env/device.js';
import { alignedMemory, openDevice, readInPlace } from '../../host/env/device.js';
import { loopReads } from '../../host/env/device/aio_reads.js';
import { FaultyDevices } from '../lib/faulty_device.js';
import { skipWithoutFuse } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';

const UNIT = 4096;
const UNITS = 1000;
/** More than are asked of the kernel at a time, and than a loop device's queue takes. */
const MANY = 400;

/** Each unit begins with its number. */
function image(path: string): void {
  const bytes = Buffer.alloc(UNITS * UNIT);
  for (let i = 0; i < UNITS; i++) bytes.writeUInt32LE(i, i * UNIT);
  fs.writeFileSync(path, bytes);
}

function numberOf(buf: Uint8Array, unit: number): number {
  return new DataView(buf.buffer, buf.byteOffset).getUint32(unit * UNIT, true);
}

type Test = Pick<typeof t, 'teardown' | 'pass'>;

/** A loop device on `path`, or `path` itself where there is none. */
async function openLoop(tt: Test, path: string): Promise<Device> {
  const r = spawnSync('losetup', ['-f', '--show', '--direct-io=on', path], { encoding: 'utf8' });
  const dev = r.status === 0 ? r.stdout.trim() : path;
  if (dev === path) tt.pass('on a block device', { skip: 'no loop devices' });
  const device = await openDevice(dev, { loopReads: true });
  tt.teardown(async () => {
    await device.close();
    if (dev !== path) spawnSync('losetup', ['-d', dev]);
  });
  return device;
}

const skip = skipWithoutFuse();

void t.test('reads return the device contents', { skip }, async (tt) => {
  const { dir, remove } = tempDir('loopreads');
  tt.teardown(remove);
  image(join(dir, 'image'));
  const device = await openLoop(tt, join(dir, 'image'));
  if (loopReads() === null) tt.pass('with Linux AIO', { skip: 'no Linux AIO' });
  const wrong: number[] = [];
  await Promise.all(Array.from({ length: MANY }, async (_, i) => {
    // a few are too large for the event loop
    const units = i % 50 === 0 ? 40 : 1 + i % 16;
    const first = i * 7919 % (UNITS - units);
    // also memory that does not suit direct I/O
    const buf = i % 5 === 0 ? new Uint8Array(units * UNIT) : alignedMemory(units * UNIT);
    await device.read(first * UNIT, buf);
    for (let u = 0; u < units; u++) if (numberOf(buf, u) !== first + u) wrong.push(first + u);
  }));
  tt.strictSame(wrong, []);
  const buf = alignedMemory(2 * UNIT);
  await tt.rejects(device.read((UNITS - 1) * UNIT, buf), { code: 'DEVICE_SHORT_IO' }, 'across the end');
  await tt.rejects(device.read(UNITS * UNIT, buf), { code: 'DEVICE_SHORT_IO' }, 'past EOF');

  // Every tenth read has another one in flight, whose completion it must not take for its own.
  const other = alignedMemory(UNIT);
  for (let i = 0; i < MANY; i++) {
    const beside = i % 10 === 0 ? device.read((i + 1) * UNIT, other) : null;
    const read = readInPlace(device, i * UNIT, buf);
    if (read !== null) await read;
    if (numberOf(buf, 1) !== i + 1) wrong.push(i);
    await beside;
    if (beside !== null && numberOf(other, 0) !== i + 1) wrong.push(i);
  }
  tt.strictSame(wrong, [], 'in place');
  await tt.rejects(async () => readInPlace(device, (UNITS - 1) * UNIT, buf),
    { code: 'DEVICE_SHORT_IO' }, 'in place, across the end');
});

void t.test('a device that fails, and one that hangs', { skip }, async (tt) => {
  const { dir, remove } = tempDir('loopfaults');
  tt.teardown(remove);
  image(join(dir, 'image'));
  const faulty = await FaultyDevices.start(join(dir, 'devices'), { a: join(dir, 'image') });
  tt.teardown(() => faulty.end());
  const device = await openLoop(tt, faulty.path('a'));
  const buf = alignedMemory(UNIT);
  await device.read(5 * UNIT, buf);
  tt.equal(numberOf(buf, 0), 5);

  await faulty.set('a', 'fail');
  await tt.rejects(device.read(6 * UNIT, buf), { code: 'DEVICE_IO', message: /read at byte 24576/ });

  await faulty.set('a', 'hang');
  let ended = 0;
  const bufs = Array.from({ length: MANY }, () => alignedMemory(UNIT));
  const reads = bufs.map(async (b, i) => {
    await device.read(i * UNIT, b);
    ended += 1;
  });
  // the event loop keeps running: if it were blocked, nothing could end the hang
  for (let i = 0; i < 50; i++) await new Promise((done) => { setTimeout(done, 1); });
  tt.equal(ended, 0, 'no read ends while the device hangs');
  await faulty.set('a', 'healthy');
  await Promise.all(reads);
  tt.strictSame(bufs.map((b) => numberOf(b, 0)), Array.from({ length: MANY }, (_, i) => i),
    'all end with their bytes');
});
