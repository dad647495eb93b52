/**
 * `restore --to` a file system without hard links, symlinks, owners, modes or xattrs, such as exFAT
 * or a mounted bucket. The tests make the calls on a real directory behave as they do there.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import t from 'tap';
import type { Test } from 'tap';
import { ArchiveFile } from '../../../host/api/file.js';
import { Directory } from '../../../host/archiver/restore/directory.js';
import { O_TMPFILE } from '../../../host/env/os/tree_calls.js';
import type { ErrnoName } from '../../../host/observe/errors.js';
import { errnoError } from '../../../host/observe/errors.js';
import { DIR, SYMLINK, line } from '../catalogue/crafted.js';
import { Archive, archived, findings, xattr } from './archive.js';

const failWith = (errno: ErrnoName) => (): Promise<never> => Promise.reject(errnoError(errno));

/** @param hasNoReplace whether rename(2) supports RENAME_NOREPLACE; FUSE daemons often do not */
function withoutHardLinks(t: Test, hasNoReplace: boolean): void {
  const { open } = fs;
  const setOpen = (replacement: unknown): void => {
    Object.assign(fs, { open: replacement });
    syncBuiltinESMExports();
  };
  setOpen((path: string, flags: number, mode: number, done: (e: Error | null) => void) => {
    if ((flags & O_TMPFILE) === O_TMPFILE) done(errnoError('EOPNOTSUPP'));
    else open(path, flags, mode, done);
  });
  t.teardown(() => { setOpen(open); });

  // As on exFAT, or on rclone 1.60.
  t.capture(Directory.prototype, 'link', failWith(hasNoReplace ? 'EPERM' : 'EIO'));
  if (!hasNoReplace) t.capture(Directory.prototype, 'renameNoReplace', failWith('EINVAL'));
}

/** Directories have the mode of the mount, and chown and chmod succeed without any effect. */
async function withoutPermissions(t: Test, a: Archive): Promise<void> {
  await using directory = await Directory.open(a.dir);
  const files = Object.getPrototypeOf(directory.file) as typeof directory.file;
  t.capture(files, 'chown', () => Promise.resolve());
  t.capture(files, 'chmod', () => Promise.resolve());
  t.capture(Directory.prototype, 'makeDirectory', function (this: Directory, name: Buffer) {
    fs.mkdirSync(`/proc/self/fd/${this.file.fd}/${name.toString()}`);
    return Promise.resolve(true);
  });
}

/** Every name is stored in lower case. */
function withoutCase(t: Test): void {
  const directories = Directory.prototype as unknown as
    Pick<Directory, 'file'> & { pathOf(name: Buffer): Buffer };
  t.capture(directories, 'pathOf', function (this: typeof directories, name: Buffer) {
    return Buffer.from(`/proc/self/fd/${this.file.fd}/${name.toString().toLowerCase()}`);
  });
}

t.test('names that differ only in case do not replace each other', async (t) => {
  const a = new Archive(t);
  const [upper, lower] = await a.pack([a.near], 'upper', 'lower');
  a.part([archived(2, [[1, 'A']], upper), archived(3, [[1, 'a']], lower),
    line(4, DIR, [[1, 'D']]), archived(5, [[4, 'f']], upper),
    line(6, DIR, [[1, 'd']]), archived(7, [[6, 'f']], lower)]);

  t.equal((await a.restore('/', { overwrite: true })).status, 0);
  t.strictSame(a.files(), { A: 'upper', a: 'lower', 'D/f': 'upper', 'd/f': 'lower' });

  withoutCase(t);
  for (const keep of [false, true]) {
    const restored = await a.restore('/', { overwrite: true, keep });
    t.strictSame([restored.status, findings(restored)], [1, ['a exists', 'd exists']]);
    t.strictSame([a.files(), fs.readdirSync(join(a.dir, 'to'))],
      [{ a: 'upper', 'd/f': 'upper' }, ['a', 'd']]);
  }
});

for (const hasNoReplace of [true, false]) {
  const how = `${hasNoReplace ? 'with' : 'without'} RENAME_NOREPLACE`;

  t.test(`the bytes arrive, and hard links become copies, ${how}`, async (t) => {
    const a = new Archive(t);
    const [plain, linked, bad] = await a.pack([a.near], 'plain', 'linked', 'bad');
    a.part([line(2, DIR, [[1, 'd']]), archived(3, [[2, 'plain']], plain),
      archived(4, [[1, 'a'], [2, 'b']], linked), archived(5, [[1, 'bad']], bad)]);
    a.near.corrupt('c/1.00.tar', bad.at);
    withoutHardLinks(t, hasNoReplace);

    const expected = { a: 'linked', 'd/b': 'linked', 'd/plain': 'plain' };
    const restored = await a.restore('/');
    t.strictSame([findings(restored), a.files()], [['bad failed', 'd/b attribute'], expected]);
    t.match(restored.report.counts, { files: 3, hard_links: 0 });
    t.match(a.err, /^d\/b: .*separate copy/m);

    fs.writeFileSync(join(a.dir, 'to/d/plain'), 'edited');
    await a.restore('/', { keep: true });
    t.equal(a.files()['d/plain'], 'edited');
    await a.restore('/', { keep: true, overwrite: true });
    t.strictSame(a.files(), expected);
  });

  t.test(`a file that takes the name meanwhile is not replaced, ${how}`, async (t) => {
    const a = new Archive(t);
    const [large] = await a.pack([a.near], Buffer.alloc(2 << 20));
    a.part([archived(2, [[1, 'f']], large)]);
    withoutHardLinks(t, hasNoReplace);
    a.near.onStep = ({ op, key }) => {
      if (op === 'get' && key.startsWith('c/')) fs.writeFileSync(join(a.dir, 'to/f'), 'theirs');
    };

    const restored = await a.restore('/');
    t.strictSame([findings(restored), a.files()], [['f failed'], { f: 'theirs' }]);
    t.match(a.err, /exists/);
  });
}

t.test('what the destination refuses or silently ignores is reported', async (t) => {
  const a = new Archive(t);
  const [data] = await a.pack([a.near], 'data');
  a.part([
    line(2, 0o40700, [[1, 'private']], { mtime: 5_000_000_000n }),
    archived(3, [[2, 'mode']], data, { mode: 0o100755 }),
    archived(4, [[1, 'owner']], data, { uid: 123_456, mode: 0o100600 }),
    archived(5, [[1, 'xattr']], data, { mode: 0o100600, xattrs: [xattr('user.a', 'b')] }),
    line(6, SYMLINK, [[1, 'symlink']], { target: Buffer.from('owner') }),
  ]);
  withoutHardLinks(t, false);
  await withoutPermissions(t, a);
  t.capture(ArchiveFile.prototype, 'setXattr', failWith('EOPNOTSUPP'));
  t.capture(Directory.prototype, 'makeNode', failWith('EPERM'));

  const restored = await a.restore('/');
  t.strictSame(a.files(), { owner: 'data', 'private/mode': 'data', xattr: 'data' });
  t.strictSame(findings(restored), ['owner attribute', 'private attribute',
    'private/mode attribute', 'symlink failed', 'xattr attribute']);
  t.match(a.err, /^symlink: cannot create a symlink/m);
  t.strictSame([restored.report.counts.directories, a.stat('private').mtimeMs], [1, 5000]);
});
