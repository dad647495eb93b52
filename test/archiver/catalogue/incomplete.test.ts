/** Inodes that the catalogue cannot describe completely must not be released. */
import t from 'tap';
import { DAY_MS } from '../../../host/archiver/tuning.js';
import { errnoError } from '../../../host/observe/errors.js';
import { AT_ONCE, ONE, Scene } from '../scene.js';
import { snapshotOf } from './oracle.js';

const ACL = 'system.posix_acl_access';

for (const [excess, count] of [['values', 520], ['names', 1]] as const) {
  void t.test(`a directory whose xattr ${excess} exceed the limit`, async (t) => {
    const s = await Scene.start(ONE + AT_ONCE);
    s.mount.mkdir('d');
    await s.write('d/below', 'other');
    const { ino, xattrs } = s.mount.find('d');
    const value = Buffer.alloc(65_535, 'x');
    // These names sort before the ACL.
    for (let i = 0; i < count; i++) xattrs.set(`security.${i}`, value);
    s.mount.setXattr('d', ACL, 'acl');
    const volume = s.mount.volume();
    const open = volume.open.bind(volume);
    if (volume.batch !== null) volume.batch.refuses = (each) => each === ino;
    volume.open = async (...args) => {
      const file = await open(...args);
      if (excess === 'names' && file?.ino === ino) {
        file.xattrNames = () => Promise.reject(errnoError('E2BIG'));
      }
      return file;
    };
    await s.once(volume);
    t.strictSame(s.offline('d/below', 'other'), ['other']);
    t.strictSame((await s.with((ctx) => ctx.catalogue.status())).incomplete, [Number(ino)]);
    const { archive } = await s.with((ctx) => ctx.catalogue.list());
    const line = (await (await snapshotOf([s.near], archive)).lookup([Buffer.from('d')]))?.inode;
    t.strictSame([line?.incomplete, line?.xattrs.map(({ name }) => String(name))], [true, [ACL]]);

    xattrs.clear();
    s.mount.setXattr('d', ACL, 'acl');
    await s.once();
    await s.clock.advance(8 * DAY_MS);
    await s.once();
    t.strictSame(s.offline('d/below'), ['d/below'], 'without the xattrs, the rescan releases it');
  });
}

void t.test('a file counts as failed while its ledger cannot be read', async (t) => {
  const s = await Scene.start(`${ONE}after: 0s\n`);
  await s.write('a');
  await s.once();
  s.mount.setXattr('a', 'user.changed', '1');
  s.cluster.commitAll();
  const volume = s.mount.volume();
  const openPath = volume.openPath.bind(volume);
  volume.openPath = (path) =>
    (String(path).includes('containers/') ? Promise.reject(errnoError('EIO')) : openPath(path));
  const failed = async (): Promise<unknown> =>
    (await s.with((ctx) => ctx.catalogue.status())).failed;
  await s.with((ctx) => ctx.catalogue.write({ drain: true }), volume);
  t.strictSame(await failed(), [Number(s.mount.find('a').ino)]);
  await s.once();
  t.strictSame(await failed(), []);
});
