/** Access times on simulated mounts: when they change, their visibility, and their cost. */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { ATIME_BATCH_MS } from '../../host/fs/access_times.js';
import { SET_ATIME } from '../../host/fs/vfs.js';
import { mountFlags, parseOptions } from '../../host/mount/options.js';
import { C } from '../../host/observe/counters.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

const FILES = 50;
const BYTES = new Uint8Array(100);

t.test('the flags of the mount table', async (tt) => {
  const flags = (list: string): string => mountFlags(parseOptions(list)).join();
  tt.strictSame(['', 'atime', 'relatime', 'nosuid,strictatime', 'relatime,noatime'].map(flags),
    ['noatime', 'noatime', 'relatime', 'nosuid,relatime', 'noatime']);
});

t.test('three mounts, one of them with the default', async (tt) => {
  const world = new SimWorld(1);
  const volume = await simVolume(world);
  const start = (nr: number, options: string): Promise<SimMount> => world.run(SimMount.start(
    world.host(nr), volume, { background: false, options, slotNr: nr === 1 ? 0 : null }));
  const plain = await start(1, '');
  const [a, b] = [await start(2, 'relatime'), await start(3, 'relatime')];
  const wait = (ms: number): Promise<void> => world.clock.advance(ms);
  const read = (m: SimMount, ino: number): Promise<unknown> => world.run(m.kernel.read(ino, 0, 1));
  const atime = async (m: SimMount, ino: number): Promise<number | bigint> =>
    (await world.run(m.kernel.getattr(ino))).atimeSec;
  const inos: number[] = [];
  for (let i = 0; i < FILES; i++) {
    inos.push(await world.run(plain.kernel.writeFile(ROOT_INO, `${i}`, BYTES)));
  }
  const [first = 0, second = 0, third = 0] = inos;
  const created = await world.run(plain.kernel.getattr(first));
  await wait(2000);

  await read(plain, first);
  await wait(ATIME_BATCH_MS + 1000);
  tt.equal(await atime(plain, first), created.atimeSec, 'the default changes nothing');

  await read(a, first);
  const noted = await atime(a, first);
  tt.ok(noted > created.atimeSec, 'the reader sees the new time at once');
  await wait(ATIME_BATCH_MS + 1000);
  const stored = await world.run(plain.kernel.getattr(first));
  tt.strictSame(stored, { ...created, atimeSec: noted, atimeNsec: stored.atimeNsec },
    'other mounts see it after a batch, and no other change');
  await read(a, first);
  tt.equal(await atime(a, first), noted, 'the next read changes nothing');

  await read(a, second);
  await world.run(plain.kernel.setattr(second, { valid: SET_ATIME, atimeSec: 5 }));
  await read(a, third);
  await world.run(a.kernel.setattr(third, { valid: SET_ATIME, atimeSec: 7 }));
  await wait(ATIME_BATCH_MS + 1000);
  tt.strictSame([await atime(b, second), await atime(b, third)], [5, 7], 'utimes(2) wins');

  const revoked = (): number => a.client.counters.at(C.lock_invalidate_request)
    + b.client.counters.at(C.lock_invalidate_request);
  const before = revoked();
  for (let round = 0; round < 30; round++) {
    for (const ino of inos) for (const m of [a, b]) await read(m, ino);
    await wait(1000);
  }
  tt.ok(revoked() > before && revoked() <= before + 4, `${revoked() - before} for 3,000 reads`);
  for (const ino of inos) tt.ok(await atime(plain, ino) >= noted);

  await world.run(plain.kernel.write(first, 0, BYTES));
  await wait(2000);
  await read(a, first);
  const again = await atime(a, first);
  await world.run(a.unmount());
  tt.strictSame([again > noted, await atime(plain, first)], [true, again],
    'a read after a write counts, and the unmount stores it');
});
