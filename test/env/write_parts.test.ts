/**
 * Separate buffers that are written to one contiguous range of a device.
 */
import t from 'tap';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { alignedMemory, openDevice, writeParts } from '../../host/env/device.js';
import { tempDir } from '../lib/shared.js';

const UNIT = 4096;
const UNITS = 50;

function units(...fills: number[]): Uint8Array {
  const bytes = alignedMemory(fills.length * UNIT);
  fills.forEach((fill, i) => bytes.fill(fill, i * UNIT, (i + 1) * UNIT));
  return bytes;
}

t.test('the parts of a vectored write are contiguous on the device', async (t) => {
  const { dir, remove } = tempDir('parts');
  const path = join(dir, 'image');
  fs.writeFileSync(path, new Uint8Array(UNITS * UNIT));
  const device = await openDevice(path);
  t.teardown(async () => {
    await device.close();
    remove();
  });
  await writeParts(device, UNIT, [units(1), units(2, 3)]);
  await writeParts(device, 4 * UNIT, Array.from({ length: 40 }, (_, i) => units(4 + i)));
  // memory that does not suit direct I/O
  await writeParts(device, 44 * UNIT, [new Uint8Array(UNIT).fill(44), units(45)]);
  await writeParts(device, 46 * UNIT, [units(46)]);
  const bytes = fs.readFileSync(path);
  t.strictSame(Array.from({ length: 47 }, (_, i) => bytes[i * UNIT + 17]),
    Array.from({ length: 47 }, (_, i) => i));
});
