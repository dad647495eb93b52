/**
 * RENAME_WHITEOUT (dir.md 7), with random waits. `mounted/overlay` uses it through overlayfs.
 */
import t from 'tap';
import { RENAME_NOREPLACE, RENAME_WHITEOUT } from '../../host/fs/vfs.js';
import { File, errno } from '../lib/fakefile.js';
import { FakeMount, nameOf, newEntry } from '../lib/fakemount.js';
import { checkItems } from '../lib/fsinvariants.js';

const ROOT = 1;
const [S_IFCHR, DT_CHR] = [0o020000, 2];

function callsOf(m: FakeMount) {
  const { fs, caller } = m;
  return {
    rename: (name: string, newDir: number, newName: string, flags = 0) => errno(m.run((op) =>
      fs.rename(op, caller, ROOT, nameOf(name), newDir, nameOf(newName), RENAME_WHITEOUT | flags))),
    mkdir: (name: string) => m.run((op) => {
      const out = newEntry();
      fs.mkdir(op, caller, ROOT, nameOf(name), 0o755, 0, out);
      return out.ino;
    }),
    lookup: (dir: number, name: string) => m.run((op) => {
      const out = newEntry();
      fs.lookup(op, caller, dir, nameOf(name), out);
      return out;
    }),
    list: () => m.run((op) => {
      const found = new Map<string, { ino: number; pos: number; type: number }>();
      fs.readdir(op, caller, ROOT, 0, 2, { add: (ino, pos, type, bytes, off, len) => {
        found.set(Buffer.from(bytes.subarray(off, off + len)).toString(), { ino, pos, type });
        return true;
      } });
      return found;
    }),
  };
}

t.test('the old name becomes a whiteout', async (t) => {
  const cases = [['file', 'new'], ['file', 'other'], ['dir', 'new'], ['dir', 'empty']] as const;
  for (const [seed, [name, newName]] of [...cases, ...cases].entries()) {
    const m = new FakeMount({ seed, waitChance: 0.1 });
    const { rename, mkdir, lookup, list } = callsOf(m);
    for (const file of ['file', 'other']) await File.make({}, m, file);
    for (const dir of ['dir', 'empty']) await mkdir(dir);
    const newDir = seed < cases.length ? ROOT : await mkdir('sub');
    const [old, { inodeCount }] = [(await list()).get(name), m];

    t.equal(await rename(name, newDir, newName), 'ok', `${name} to ${newName} in ${newDir}`);
    const entry = (await list()).get(name);
    t.strictSame([entry?.pos, entry?.type], [old?.pos, DT_CHR]);
    t.notOk(m.openMap.isOpen(entry?.ino ?? 0), 'other mounts can delete it');
    t.equal(m.inodeCount, inodeCount + 1);

    t.has((await lookup(ROOT, name)).attr, { mode: S_IFCHR, rdev: 0, nlink: 1, uid: m.caller.uid });
    t.equal((await lookup(newDir, newName)).ino, old?.ino);
    t.strictSame(checkItems(m.items.store), []);
  }
});

t.test('a refused rename leaves no whiteout', async (t) => {
  const m = new FakeMount();
  const { rename, mkdir } = callsOf(m);
  for (const file of ['file', 'other']) await File.make({}, m, file);
  await mkdir('dir');
  const before = new Map(m.items.store);

  t.equal(await rename('file', ROOT, 'other', RENAME_NOREPLACE), 'EEXIST');
  t.equal(await rename('file', ROOT, 'dir'), 'EISDIR');
  t.equal(await rename('none', ROOT, 'new'), 'ENOENT');
  m.metaLow = true;
  t.equal(await rename('file', ROOT, 'new'), 'ENOSPC');
  t.strictSame(new Map(m.items.store), before);
});
