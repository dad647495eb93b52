/** `restore` into a destination that has entries, refuses attributes, or is full. */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { ArchiveFile } from '../../../host/api/file.js';
import type { ListedLoss } from '../../../host/archiver/restore/listed.js';
import { TreeWriter } from '../../../host/archiver/restore/tree_writer.js';
import type { Leaf } from '../../../host/archiver/restore/versions.js';
import { O_TMPFILE } from '../../../host/env/os/tree_calls.js';
import { errnoError } from '../../../host/observe/errors.js';
import { skipUnlessNightly } from '../../lib/mounted.js';
import { DIR, FILE, SYMLINK, line } from '../catalogue/crafted.js';
import { SimCluster } from '../sim_cluster.js';
import { Archive, archived, file, findings, recordOf, xattr } from './archive.js';

/** Makes a call on every file fail. @returns a function that ends the fault */
function inject(t: Test, method: 'write' | 'setXattr', errno: 'ENOSPC'): () => void {
  return t.capture(ArchiveFile.prototype, method, () => Promise.reject(errnoError(errno))).restore;
}

t.test('a destination that cannot be opened is named', async (t) => {
  const a = new Archive(t);
  a.part([line(2, FILE, [[1, 'f']])]);
  const args = { to: join(a.dir, 'absent/x') };
  await t.rejects(a.restore('/', { args }), /cannot create .*absent\/x: No such/);
  await t.rejects(a.restore('f', { args }), /cannot open .*absent: No such/);
});

t.test('a destination with a trailing slash never becomes a file', async (t) => {
  const a = new Archive(t);
  a.part([line(2, FILE, [[1, 'f']]), line(3, DIR, [[1, 'd']])]);
  const args = { to: join(a.dir, 'new/') };
  await t.rejects(a.restore('f', { args }), /new\/ is not a directory/);
  for (const path of ['d', 'f']) await a.restore(path, { args });
  t.strictSame(fs.readdirSync(args.to), ['f']);
});

t.test('a full destination leaves no partial file, and a second run continues', async (t) => {
  const a = new Archive(t);
  a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'f']], (await a.pack([a.near], 'data'))[0]),
    line(4, SYMLINK, [[2, 'a']], { target: Buffer.from('f'), mtime: 5_000_000_000n })]);
  const end = inject(t, 'write', 'ENOSPC');
  await t.rejects(a.restore('/'), /run the same command again/);
  end();
  t.strictSame(a.files(), {});
  // As if the first run had ended before it set the attributes.
  fs.lutimesSync(join(a.dir, 'to/d/a'), 9, 9);
  const { status } = await a.restore('/', { keep: true });
  t.strictSame([status, a.files(), a.stat('d').mode, a.stat('d/a').mtimeMs],
    [0, { 'd/f': 'data' }, DIR, 5000]);
});

t.test('without O_TMPFILE, as on NFS, no temporary or corrupt file is left', async (t) => {
  const a = new Archive(t);
  const [good, bad] = await a.pack([a.near], 'good', 'bad');
  a.part([archived(2, [[1, 'f'], [1, 'link']], good), archived(3, [[1, 'bad']], bad)]);
  a.near.corrupt('c/1.00.tar', bad.at);
  const { open } = fs;
  const setOpen = (replacement: unknown): void => {
    Object.assign(fs, { open: replacement });
    syncBuiltinESMExports();
  };
  let refused = 0;
  setOpen((path: string, flags: number, mode: number, done: (e: Error | null) => void) => {
    if ((flags & O_TMPFILE) === O_TMPFILE) {
      refused++;
      // Node has this name for EOPNOTSUPP.
      done(Object.assign(new Error('injected'), { code: 'ENOTSUP', errno: -95, syscall: 'open' }));
    } else {
      open(path, flags, mode, done);
    }
  });
  const result = await a.restore('/').finally(() => { setOpen(open); });
  t.strictSame([refused, findings(result), a.files()],
    [2, ['bad failed'], { f: 'good', link: 'good' }]);
});

t.test('an xattr that does not fit is reported, and the data is restored', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([archived(2, [[1, 'f']], data, { xattrs: [xattr('user.large', 'x')] })]);
  inject(t, 'setXattr', 'ENOSPC');
  t.strictSame([findings(await a.restore('/')), a.files()], [['f attribute'], { f: 'data' }]);
});

t.test('a file whose owner cannot be set loses its set-id bits', async (t) => {
  const a = new Archive(t);
  a.part([line(2, 0o106755, [[1, 'f']], { uid: 123_456 })]);
  fs.chmodSync(a.dir, 0o777);
  const uid = process.geteuid?.() ?? 0;
  if (uid === 0) process.seteuid?.(65_534);
  const result = await a.restore('f').finally(() => process.seteuid?.(uid));
  t.strictSame([findings(result), a.stat('f').mode], [['f attribute'], 0o100755]);
});

t.test('an entry of another type is never replaced by or for a directory', async (t) => {
  const a = new Archive(t);
  a.part([line(2, FILE, [[1, 'dir']]), line(3, DIR, [[1, 'file']]), line(4, DIR, [[3, 'sub']]),
    line(5, FILE, [[4, 'f']]), line(6, SYMLINK, [[1, 'nul']], { target: Buffer.from('a\0b') })]);
  fs.mkdirSync(join(a.dir, 'to/dir'), { recursive: true });
  fs.writeFileSync(join(a.dir, 'to/file'), 'kept');
  for (const overwrite of [false, true]) {
    t.match(findings(await a.restore('/', { keep: true, overwrite })), [/^dir/, /^file/, /^nul/]);
    t.strictSame(a.files(), { file: 'kept' });
  }
});

t.test('no hard link is made to a file that has replaced the first name', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([archived(2, [[1, 'a'], [1, 'z']], data)]);
  const [first, other] = [join(a.dir, 'to/a'), join(a.dir, 'other')];
  fs.writeFileSync(other, 'other');

  // The first name is complete when the walk reaches the second one.
  const leaf = Reflect.get(TreeWriter.prototype, 'leaf');
  t.capture(TreeWriter.prototype, 'leaf', function (this: TreeWriter, level, entry: Leaf) {
    if (String(entry.name) === 'z') fs.renameSync(other, first);
    return leaf.call(this, level, entry);
  });
  t.strictSame([findings(await a.restore('/')), a.files()['z']], [['z attribute'], 'data']);
});

t.test('older versions and hard links across batches', { skip: skipUnlessNightly() }, async (t) => {
  const a = new Archive(t);
  const [one, two] = await a.pack([a.near], 'one', 'two');
  const names: [number, string][] = [[1, 'a'], [1, 'y']];
  a.part([archived(2, names, one), archived(3, [[1, 'z']], two)]);
  a.part([file(2, names, 2, 9), file(3, [[1, 'z']], 2, 9), line(4, DIR, [[1, 'many']]),
    ...Array.from({ length: 50_000 }, (_, i) => file(5 + i, [[4, `f${i}`]], 1, 1))]);
  const { report } = await a.restore('/');
  t.strictSame([a.files(), a.stat('y').nlink, report.problemCount],
    [{ a: 'one', y: 'one', z: 'two' }, 2, 50_000]);
});

t.test('a report: lost+found, a changed inode, and names that cannot be restored', async (t) => {
  const a = new Archive(t);
  const path = join(a.dir, 'to');
  fs.mkdirSync(join(path, 'lost+found'), { recursive: true });
  const [found, changed] = ['lost+found/1', 'changed'].map((name) => {
    fs.writeFileSync(join(path, name), name, { mode: 0o600 });
    const { ino, ctimeNs } = fs.statSync(join(path, name), { bigint: true });
    return { ino: Number(ino), ctime: ctimeNs };
  }) as [{ ino: number; ctime: bigint }, { ino: number }];
  const [absent, moved, nameless] = [2 ** 52, 2 ** 52 + 1, 2 ** 52 + 2];
  a.part([line(found.ino, FILE, [[1, 'found'], [absent, 'link']], found),
    line(changed.ino, FILE, [[1, 'changed']]), line(absent, DIR, [[1, 'absent']]),
    line(moved, FILE, [[1, 'moved']])]);
  const loss = (kind: string, ino: number, ...paths: string[]): ListedLoss =>
    ({ kind, ino, paths: paths.map((each) => Buffer.from(each)), newPath: null, inodeRanges: [] });
  const losses = [{ ...loss('lost+found', found.ino), newPath: Buffer.from('/lost+found/1') },
    loss('xattrs', changed.ino, '/changed'), loss('removed', nameless),
    loss('removed', moved, '/absent/moved')];
  const mount = { volume: new SimCluster(a.clock).mount().volume(), path, written: 1 };
  const result = await a.restore([], { keep: true, args: { to: undefined, losses, mount },
    effects: { tuning: { spillChars: 1 } } });
  t.strictSame(findings(result),
    [`inode ${nameless} not_found`, 'lost+found/1 attribute', 'moved attribute']);
  t.strictSame([a.stat('found').ino, a.stat('found').mode], [found.ino, FILE]);
  t.strictSame([result.listed?.left, a.stat('changed').mode], [[changed.ino], 0o100600]);
});

t.test('a file that fallocate has grown is compared beyond its record', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([file(2, [[1, 'f']], 1, 8192, [recordOf(1, data)])]);
  await a.restore('f');
  fs.writeFileSync(join(a.dir, 'to/f'), 'data and more', { flag: 'r+' });

  const { status } = await a.restore('f', { keep: true, overwrite: true });
  t.equal(status, 0);
  t.ok(a.files()['f'] === 'data'.padEnd(8192, '\0'), 'the later bytes are gone');
});
