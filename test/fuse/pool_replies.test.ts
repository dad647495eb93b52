/** Large READ replies that a pool thread writes. The test decides when that thread runs. */
import t from 'tap';
import { Channel } from '../../host/fuse/channel.js';
import { OP } from '../../host/fuse/protocol.js';
import { memOps } from '../../bench/macro/memfs.js';
import { ERRNO } from '../../host/observe/errors.js';
import { SimDevice, body } from './simdevice.js';

const MIB = 1 << 20;
const turn = () => new Promise((done) => { setImmediate(done); });

/** Each READ returns bytes with the value of its unique number. */
function scene(isDraining = false) {
  const device = new SimDevice();
  const state = { endedOps: 0, runPool: (): void => undefined };
  device.pool = new Promise((run) => { state.runPool = run; });

  const ignore = () => undefined;
  const channel: Channel = new Channel(device, { ...memOps, end: () => { state.endedOps++; } }, {
    handle: async (r) => {
      await Promise.resolve();
      await channel.replyRead(r, r.lend().subarray(0, r.u32(16)).fill(r.unique));
    },
    admits: () => isDraining, dismiss: () => true, endsDataWait: () => true, isDying: () => true,
    nowMs: () => 0, after: ignore, finished: ignore, forget: ignore, ready: ignore, refused: ignore,
    end: ignore, fatal: (message) => { t.fail(message); }, log: ignore,
  }, { acl: false });
  channel.start();

  const read = (size: number, ...uniques: number[]) => {
    for (const nr of uniques) device.request(OP.READ, nr, 2, body(0n, 0n, size, 0, 0n, 0, 0));
    return turn();
  };
  return { device, state, read };
}

t.test('a request keeps its locks and memory until its reply is written', async (t) => {
  const { device, state, read } = scene();
  await read(MIB, 2, 4);
  await read(MIB, 6);
  t.equal(device.replies.length, 0);
  t.equal(state.endedOps, 0);

  state.runPool();
  await turn();
  t.strictSame(device.replies.map((r) => r.unique), [2, 4, 6]);
  t.ok(device.replies.every((r) => r.body.equals(Buffer.alloc(MIB, r.unique))));
  t.equal(state.endedOps, 3);
});

t.test('a killed caller does not wait for a pool that a stalled device occupies', async (t) => {
  const { device, state, read } = scene();
  await read(MIB, 2, 4);
  device.request(OP.INTERRUPT, 3, 0, body(2n));
  t.match(device.answer(), { unique: 2, error: -ERRNO.EINTR });
  t.equal(state.endedOps, 0);

  device.refuse.push(-ERRNO.ENOENT);
  state.runPool();
  await turn();
  t.match(device.answer(), { unique: 4, error: 0 });
  t.equal(state.endedOps, 2);
});

t.test('lone and small replies, and those of a drain, need no thread', async (t) => {
  const { device, read } = scene();
  await read(MIB, 2);
  await read(MIB / 8, 4, 6);
  t.equal(device.replies.length, 3);

  const draining = scene(true);
  await draining.read(MIB, 2, 4);
  t.equal(draining.device.replies.length, 2);
});

t.test('a rejected reply becomes EIO', async (t) => {
  const { device, state, read } = scene();
  device.refuse.push(-ERRNO.EINVAL);
  state.runPool();
  await read(MIB, 2, 4);
  t.equal(device.replies.find((r) => r.unique === 2)?.error, -ERRNO.EIO);
});
