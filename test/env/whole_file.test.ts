/**
 * A host file is published whole, with its mode, and only after it has been flushed.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { createFile, createFileWith, removeFile, replaceFile } from '../../host/env/os/whole_file.js';
import { skipWithout } from '../lib/mounted.js';
import { tempDir } from '../lib/shared.js';

const { dir, remove } = tempDir('whole-file');
t.teardown(remove);

const MODULE = new URL('../../host/env/os/whole_file.js', import.meta.url).href;
const modeOf = (path: string): number => fs.statSync(path).mode & 0o777;

/** Another user may own the directory, and replace a name with a symlink before a chmod(2). */
const TRACED = 'trace=/^(fsync|link|rename|chmod|fchmodat)';

/** The flushes and the changes by name of a call in `dir`, under a strict umask. */
function trace(call: string): string[] {
  const script = `process.umask(0o077); (await import('${MODULE}')).${call}`;
  const output = execFileSync('strace', ['-yqq', '-o', '|cat', '-e', TRACED,
    process.execPath, '--input-type=module', '-e', script], { cwd: dir, encoding: 'utf8' });

  return output.trim().split('\n').map((line) => line.replaceAll(fs.realpathSync(dir), '.')
    .replace(/^fsync\(\d+<(.*)>.*/, 'fsync $1').replace(/^(link|rename).*"(.*)".*/, '$1 $2'));
}

t.test('flushes and modes', { skip: skipWithout('strace') }, async (t) => {
  t.strictSame(trace("createFile('a/b/key', 'secret')"),
    ['fsync .', 'fsync ./a', 'fsync ./a/b/key.scoutfs-partial', 'link a/b/key', 'fsync ./a/b']);
  t.equal(modeOf(join(dir, 'a/b/key')), 0o600);

  t.strictSame(trace("replaceFile('fstab', 'line', { mode: 0o644 })"),
    ['fsync ./fstab.scoutfs-partial', 'rename fstab', 'fsync .']);
  t.equal(modeOf(join(dir, 'fstab')), 0o644, 'the umask does not hide a public file');

  t.strictSame(trace("replaceFile('record', '{}', { isVolatile: true })"), ['rename record']);
});

t.test('failures and leftovers', async (t) => {
  const path = join(dir, 'failures/file');
  t.throws(() => { replaceFile(path, 'first'); }, { code: 'ENOENT' }, 'no directory is made');

  createFile(path, 'first');
  t.throws(() => { createFile(path, 'second'); }, { code: 'EEXIST' });
  await t.rejects(createFileWith(`${path}2`, () => Promise.reject(new Error('full'))), /full/);
  t.equal(fs.readFileSync(path, 'utf8'), 'first');
  t.strictSame(fs.readdirSync(join(path, '..')), ['file']);

  fs.writeFileSync(`${path}.scoutfs-partial`, 'from a killed run', { mode: 0o644 });
  replaceFile(path, 'third');
  t.equal(fs.readFileSync(path, 'utf8'), 'third');
  t.equal(modeOf(path), 0o600, 'a leftover does not pass on its mode');
  t.strictSame(fs.readdirSync(join(path, '..')), ['file']);
});

t.test('a missing file needs no removal', async (t) => {
  const path = join(dir, 'removed');
  fs.symlinkSync('nowhere', path);
  for (const each of [path, path, join(path, 'below')]) removeFile(each);
  t.notOk(fs.readdirSync(dir).includes('removed'));
  t.throws(() => { removeFile(dir); }, { code: 'EISDIR' });
});

const skipMount = spawnSync('unshare', ['-m', 'true']).status !== 0 && 'no mount namespaces';

t.test('removal from a read-only file system', { skip: skipMount }, async (t) => {
  const script = `const { removeFile } = await import('${MODULE}');
    removeFile('missing');
    try { removeFile('file'); } catch (e) { console.log(e.code); }`;
  const output = execFileSync('unshare', ['-m', 'sh', '-ec',
    'mount -t tmpfs none "$0"; cd "$0"; touch file; mount -o remount,ro "$0"; exec "$@"',
    dir, process.execPath, '--input-type=module', '-e', script], { encoding: 'utf8' });
  t.equal(output, 'EROFS\n');
});
