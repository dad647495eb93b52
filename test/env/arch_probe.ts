/**
 * Prints as JSON what the FUSE layer does with the constants of this host (arch.test.ts).
 */
import { MemFs, memCaching, memOps } from '../../bench/macro/memfs.js';
import { CallerMemory } from '../../host/env/os/caller_mem.js';
import { OP, O_DIRECT } from '../../host/fuse/protocol.js';
import { pagesOf, offsetInPage, wholePagesOf } from '../../host/fuse/ranges.js';
import { FuseSession } from '../../host/fuse/session.js';
import { SimDevice, body } from '../fuse/simdevice.js';
import { SimClock } from '../lib/simclock.js';

const INIT_MAX_PAGES_OFF = 28;
const [device, clock] = [new SimDevice(), new SimClock()];
const ignore = (): void => undefined;
const session = new FuseSession(
  { device, clock, vfs: new MemFs(), ops: memOps, caching: memCaching, isDying: () => false },
  { end: ignore, fatal: ignore, log: ignore });
session.start();
device.request(OP.INIT, 2, 0, body(7, 45, 131072, 0xffffffff, 0xffffffff, new Uint8Array(44)));
await session.agreed();

console.log(JSON.stringify({
  maxPages: Buffer.from(device.answer().body).readUInt16LE(INIT_MAX_PAGES_OFF),
  touched: pagesOf(70_000, 1),
  whole: wholePagesOf(4096, 140_000),
  rest: offsetInPage(2n ** 62n + 20_481n),
  lastPageBytes: 2 ** 63 - pagesOf(2n ** 63n - 1n, 1).start,
  oDirect: O_DIRECT,
  // An empty transfer checks the address and nothing else.
  acceptsHighAddress: await new CallerMemory(ignore).read(process.pid, 0xffff_f000_0000n, 0)
    .then(() => true, () => false),
}));
