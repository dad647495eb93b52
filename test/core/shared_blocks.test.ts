/**
 * Blocks that a mount shares with its server: read from memory once, and otherwise from the device.
 */
import t from 'tap';
import { realClock } from '../../host/env/clock.js';
import { SharedBlockDevice, SharedBlocks } from '../../host/core/shared_blocks.js';
import { SimDevice } from '../lib/sim_device.js';

const BLOCK = 65536;

t.test('shared blocks are read from memory, once', async (t) => {
  const below = new SimDevice('meta', 64 * BLOCK);
  const shown = new SharedBlocks();
  const device = new SharedBlockDevice(below, realClock, shown.memory);
  const fillAt = async (nr: number, lenBytes = BLOCK): Promise<number> => {
    const buf = new Uint8Array(lenBytes);
    await device.read(nr * BLOCK, buf);
    return buf[lenBytes - 1] ?? -1;
  };
  const show = (...nrs: number[]): void => {
    shown.show(nrs.map((nr) => ({ offset: nr * BLOCK, bytes: new Uint8Array(BLOCK).fill(nr) })));
  };
  t.equal(await fillAt(0), 0, 'nothing is shared');
  show(3, 4);
  t.strictSame([await fillAt(3), await fillAt(4), await fillAt(5)], [3, 4, 0]);
  t.equal(await fillAt(3), 0, 'the second read uses the device');
  t.equal(await fillAt(4, 4096), 0, 'whole blocks only');
  show(4, 3);
  t.equal(await fillAt(3), 3, 'shared again');
  show();
  t.equal(await fillAt(4), 0, 'no longer shared');
  show(...Array.from({ length: 20 }, (_, i) => 1 + i));
  t.equal(await fillAt(8), 8);
  t.equal(await fillAt(9), 0, 'more than fit');
  t.equal(below.stats.reads, 6);
});
