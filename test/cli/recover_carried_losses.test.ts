/** The losses of a repair reach another host on the new data device (docs/recover.md). */
import t from 'tap';
import { eraseCarried, readCarried, writeCarried } from '../../host/admin/recover/carried_losses.js';
import { MemDevice } from '../lib/memdevice.js';

const [CLAIM, OTHER] = ['0123456789abcdef', 'fedcba9876543210'];
const SIZE_BYTES = 64 << 20;
const CARRIED = { startedMs: 1234, losses: Array.from({ length: 3000 },
  (_, ino) => ({ kind: 'removed' as const, ino, paths: [`/file-${ino}`] })) };

async function written() {
  const dev = new MemDevice('data', SIZE_BYTES);
  await writeCarried(dev, CLAIM, CARRIED);
  return dev;
}

void t.test('only the claim of the device reads and erases them', async (t) => {
  const dev = await written();
  t.equal(await readCarried(dev, OTHER), null);

  await eraseCarried(dev, OTHER);
  t.strictSame(await readCarried(dev, CLAIM), CARRIED);

  await eraseCarried(dev, CLAIM);
  t.equal(await readCarried(dev, CLAIM), null);
});

void t.test('file data in their blocks is neither read as losses nor erased', async (t) => {
  const data = Buffer.alloc(4096, 'file data');
  for (const offset of [SIZE_BYTES - 4096, SIZE_BYTES - 3 * 4096]) {
    const dev = await written();
    await dev.write(offset, data);
    t.equal(await readCarried(dev, CLAIM), null);

    await eraseCarried(dev, CLAIM);
    const block = Buffer.alloc(4096);
    await dev.read(offset, block);
    t.ok(block.equals(data));
  }
});

void t.test('a repeated repair does not replace the losses of the first one', async (t) => {
  const dev = await written();
  await writeCarried(dev, CLAIM, { ...CARRIED, losses: CARRIED.losses.slice(0, 1) });
  t.equal((await readCarried(dev, CLAIM))?.losses.length, CARRIED.losses.length);
});
