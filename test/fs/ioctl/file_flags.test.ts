/** The ioctls of chattr(1) and lsattr(1): the immutable flag is retention, and the only flag. */
import t from 'tap';
import { ATTR_PROJECT_ID, ATTR_RETENTION } from '../../../host/fs/ioctl/attrx.js';
import { FileFlags, FsXattr } from '../../../host/fs/ioctl/table.js';
import { Archive, ioctl } from '../../lib/archive.js';
import { File, errno } from '../../lib/fakefile.js';
import type { FakeOptions } from '../../lib/fakemount.js';
import { FakeMount, nameOf, newEntry, newOpen } from '../../lib/fakemount.js';

const [IMMUTABLE, APPEND, NODUMP] = [0x10, 0x20, 0x40];
const [X_IMMUTABLE, X_APPEND] = [0x8, 0x10];
const ROOT = 1;

async function setUp(options?: FakeOptions) {
  const [m, out] = [new FakeMount(options), newEntry()];
  await m.run((op) => {
    m.fs.create(op, m.caller, ROOT, nameOf('f'), 0o100644, 0, 0, out, newOpen());
  });

  const set = async (name: 'SETFLAGS' | 'FSSETXATTR', fields: Record<string, number>,
    ino = out.ino) => (await ioctl(m, ino, name, fields, { flags: 0 })).result;
  const get = async (ino = out.ino) => {
    const { flags } = FileFlags.decode((await ioctl(m, ino, 'GETFLAGS', {})).out.data);
    const { xflags, projid } = FsXattr.decode((await ioctl(m, ino, 'FSGETXATTR', {})).out.data);
    return [flags, xflags, projid];
  };
  return { m, file: new File(m, out.ino), set, get };
}

t.test('both interfaces set and show retention', async (t) => {
  const { m, file, set, get } = await setUp();
  const write = (): Promise<string> => errno(file.write(0, Buffer.from('x')));
  t.strictSame(await get(), [0, 0, 0]);

  for (const [name, field, flag] of
    [['SETFLAGS', 'flags', IMMUTABLE], ['FSSETXATTR', 'xflags', X_IMMUTABLE]] as const) {
    t.equal(await set(name, { [field]: flag }), 0);
    t.equal(await set(name, { [field]: flag }), 0, 'again');
    t.strictSame(await get(), [IMMUTABLE, X_IMMUTABLE, 0]);
    t.equal(await write(), 'EPERM');

    m.admin = false;
    t.equal(await set(name, { [field]: 0 }), 'EPERM');
    m.admin = true;
    t.equal(await set(name, { [field]: 0 }), 0);
    await file.write(0, Buffer.from('x'));
  }

  await new Archive(file).setAttrX({ xMask: ATTR_RETENTION, bits: 1n });
  t.strictSame(await get(), [IMMUTABLE, X_IMMUTABLE, 0]);
});

t.test('what would not be enforced is refused, and changes nothing', async (t) => {
  const { set, get } = await setUp();
  for (const flags of [APPEND, NODUMP, IMMUTABLE | APPEND]) {
    t.equal(await set('SETFLAGS', { flags }), 'EOPNOTSUPP');
  }
  for (const more of [{ xflags: X_APPEND }, { projid: 1 }, { extsize: 1 }, { cowextsize: 1 }]) {
    t.equal(await set('FSSETXATTR', { xflags: X_IMMUTABLE, ...more }), 'EOPNOTSUPP');
  }
  t.strictSame(await get(), [0, 0, 0]);

  t.equal(await set('SETFLAGS', { flags: IMMUTABLE }, ROOT), 'EOPNOTSUPP');
  t.equal(await set('SETFLAGS', { flags: 0 }, ROOT), 0, 'chattr -R -i passes directories');
  t.strictSame(await get(ROOT), [0, 0, 0]);

  const old = await setUp({ formatVersion: 1 });
  t.equal(await old.set('SETFLAGS', { flags: IMMUTABLE }), 'EOPNOTSUPP');
  t.strictSame(await old.get(), [0, 0, 0]);
});

t.test('the project id is shown and kept', async (t) => {
  const { file, set, get } = await setUp();
  for (const [projectId, projid] of [[7n, 7], [2n ** 32n + 7n, 0xffffffff]] as const) {
    await new Archive(file).setAttrX({ xMask: ATTR_PROJECT_ID, projectId });
    t.equal(await set('FSSETXATTR', { xflags: X_IMMUTABLE, projid }), 0);
    t.strictSame(await get(), [IMMUTABLE, X_IMMUTABLE, projid]);
    t.equal(await set('SETFLAGS', { flags: 0 }), 0);
  }
});
