/**
 * A directory that is large for the item cache: operations on listed names read no DIRENT items,
 * and positions that have become stale do no harm.
 */
import t from 'tap';
import { ROOT_INO } from '../../host/core/constants.js';
import { checkVolume } from '../../host/tools/check.js';
import { ListedNames } from '../../host/fs/listed_names.js';
import { SimMount, simVolume } from '../lib/simmount.js';
import { SimWorld } from '../lib/simworld.js';

/** With 64 MiB of core memory, a directory is large from about 2,000 such names. */
const ENTRIES = 3000;
const RENAME_EXCHANGE = 2;
const name = (nr: number): string => String(nr).padStart(255, 'n');

t.test('positions survive repeated listings of 100,000 names', async (tt) => {
  const listed = new ListedNames();
  const names = Array.from({ length: 100_000 }, (_, nr) => Buffer.from(`file-${nr}`));
  for (const [nr, n] of names.entries()) {
    for (let again = 0; again < 4; again++) listed.add(1024, n, 0, n.length, nr + 2);
  }
  const lost = names.filter((n, nr) => listed.positionOf(1024, n, 0, n.length) !== nr + 2);
  tt.ok(lost.length < 100, `${lost.length} are lost`);
});

t.test('listed names', async (tt) => {
  const world = new SimWorld(1);
  const volume = await simVolume(world);
  const start = (nr: number): Promise<SimMount> => world.run(SimMount.start(world.host(nr), volume,
    { background: false, coreMemoryMb: 64, slotNr: nr === 1 ? 0 : null }));
  const [first, second] = [await start(1), await start(2)];
  const [maker, { kernel }] = [first.kernel, second];
  const { ino: dir } = await world.run(maker.mkdir(ROOT_INO, 'dir'));
  const { ino } = await world.run(maker.mknod(dir, name(0), 0o100644));
  const { ino: other } = await world.run(maker.mknod(dir, name(1), 0o100644));
  const inoOf = async (m: SimMount, nr: number): Promise<number | undefined> =>
    (await world.run(m.kernel.lookup(dir, name(nr))))?.ino;
  for (let nr = 2; nr < ENTRIES; nr++) await world.run(maker.link(ino, dir, name(nr)));

  tt.equal((await world.run(kernel.readdir(dir))).length, ENTRIES);
  await world.run(maker.unlink(dir, name(2)));
  await world.run(maker.rename(dir, name(1), dir, name(3)));
  tt.strictSame([await inoOf(second, 1), await inoOf(second, 2), await inoOf(second, 3)],
    [undefined, undefined, other], 'after changes by another mount');

  // This reads all READDIR and LINK_BACKREF items again, under the WRITE locks.
  await world.run(kernel.unlink(dir, name(4)));
  await world.run(kernel.readdir(dir));
  await world.run(kernel.rename(dir, name(3), dir, name(5), RENAME_EXCHANGE));
  await world.run(kernel.rename(dir, name(5), dir, name(7)));
  const { reads } = second.client.forest.stats;
  let found = 0;
  for (let nr = 100; nr < 200; nr++) {
    if (await inoOf(second, nr) === ino) found++;
    await world.run(kernel.unlink(dir, name(nr)));
  }
  tt.equal(found, 100);
  // Without the positions, most leaves of DIRENT items would be read.
  tt.ok(second.client.forest.stats.reads - reads <= 3, 'hardly anything is read');

  tt.strictSame([await inoOf(first, 3), await inoOf(first, 5), await inoOf(first, 6),
    await inoOf(first, 7), await inoOf(first, 150)], [ino, undefined, ino, other, undefined]);
  for (const m of [second, first]) await world.run(m.unmount());
  tt.strictSame((await world.run(checkVolume(volume.meta, volume.data))).findings, []);
});
