/**
 * The requests of a path walk, on the real file system with cached locks and items: each gets its
 * reply in the same tick, without a promise, a timer or an exception.
 */
import { promiseHooks } from 'node:v8';
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { OP, getNodeId } from '../../host/fuse/protocol.js';
import { FuseSession } from '../../host/fuse/session.js';
import { ERRNO } from '../../host/observe/errors.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';
import { SimDevice, body } from './simdevice.js';

t.test('a warm path walk', async (t) => {
  const world = new SimWorld(1);
  const { client, kernel, process: { env: { clock } } } =
    await world.run(SimMount.start(world.host(1), await simVolume(world), { background: false }));
  const { ino: dir } = await world.run(kernel.mkdir(ROOT_INO, 'dir'));
  const { ino: file } = await world.run(kernel.mknod(dir, 'file', 0o100644));

  const device = new SimDevice();
  const session = new FuseSession(
    { device, clock, vfs: client.fs, ops: client.ops, caching: client.caching,
      isDying: () => false },
    { end: () => undefined, fatal: (m) => { t.fail(m); }, log: (m) => { t.fail(m); } },
    { nameCaching: false });
  session.start();
  device.request(OP.INIT, 2, 0, body(7, 45, 131072, 0xffffffff, 0xffffffff, new Uint8Array(44)));
  await world.run(session.agreed());
  device.answer();

  const counts = { promises: 0, timers: 0 };
  const after = clock.after.bind(clock);
  clock.after = (delayMs, fn) => {
    counts.timers++;
    return after(delayMs, fn);
  };

  /** @returns the inode in the reply, or the negative errno */
  const send = (opcode: number, ino: number, ...parts: Parameters<typeof body>): number => {
    const stopCounting = promiseHooks.onInit(() => { counts.promises++; }) as () => void;
    device.request(opcode, 4, ino, body(...parts));
    stopCounting();

    const { error, body: entry } = device.answer();
    return error || getNodeId(new DataView(entry.buffer, entry.byteOffset), 0);
  };

  // The second walk revalidates inodes that the kernel already has.
  for (const walk of ['first', 'second']) {
    t.strictSame([
      send(OP.LOOKUP, ROOT_INO, 'dir'),
      send(OP.GETXATTR, dir, 4096, 0, 'system.posix_acl_access'),
      send(OP.LOOKUP, dir, 'file'),
      send(OP.GETXATTR, file, 4096, 0, 'security.capability'),
      send(OP.LOOKUP, dir, 'missing'),
    ], [dir, -ERRNO.ENODATA, file, -ERRNO.ENODATA, -ERRNO.ENOENT], `the ${walk} walk`);
  }

  t.strictSame(counts, { promises: 0, timers: 0 });
  t.equal(session.counters.errors, 0, 'no handler throws');
});
