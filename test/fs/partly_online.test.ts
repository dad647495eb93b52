/**
 * A drain's notifications leave out offline blocks, even if the filled ranges have been merged
 * across them. A page fault on such a block would block the notification, and get SIGBUS.
 */
import t from 'tap';
import { Invalidator } from '../../host/fuse/invalidate.js';
import { NodeTable } from '../../host/fuse/nodes.js';
import { pagesOf } from '../../host/fuse/ranges.js';
import { MODE_NULL, MODE_READ } from '../../host/mount/op.js';
import { SimDevice } from '../fuse/simdevice.js';
import { Archive, BLOCK } from '../lib/archive.js';
import { File } from '../lib/fakefile.js';

const PLACES = 100;
/** Each place is this long, and is followed by as many offline blocks. */
const PLACE_BLOCKS = 16;
const PLACE_BYTES = PLACE_BLOCKS * BLOCK;

void t.test('a drain drops every online page, and waits for no offline one', async (t) => {
  const f = await File.make({ waitChance: 0.1 });
  const starts = Array.from({ length: PLACES }, (_, i) => 2 * i * PLACE_BYTES);
  for (const start of starts) {
    await f.write(start, Buffer.alloc(2 * PLACE_BYTES, 1));
  }
  for (const start of starts) {
    await new Archive(f).release(start / BLOCK + PLACE_BLOCKS, PLACE_BLOCKS);
  }

  const device = new SimDevice();
  const nodes = new NodeTable(() => undefined);
  const drain = new Invalidator(device, nodes, f.m.clock, {
    parked: () => [], rerun: () => undefined, refuse: () => undefined,
    log: (m) => { t.fail(m); }, fatal: (m) => { t.fail(m); },
    onlineParts: (ino, ranges) => f.m.fs.onlineParts(ino, ranges),
  });
  const { file } = nodes.obtain(f.ino);
  for (const start of starts) {
    await f.read(start, PLACE_BYTES, { direct: false });
    file.fill(pagesOf(start, PLACE_BYTES), drain.kernel);
  }
  t.ok(file.pages.length < PLACES, 'ranges have been merged');

  const dropped: [offset: number, lenBytes: number][] = [];
  device.onNotify = (_code, message) => {
    dropped.push([Number(message.readBigInt64LE(24)), Number(message.readBigInt64LE(32))]);
    return 0;
  };
  await f.m.clock.until(drain.drain(f.ino - f.ino % 1024, MODE_READ, MODE_NULL), 1000);
  t.strictSame(dropped, starts.map((start) => [start, PLACE_BYTES]));
});
