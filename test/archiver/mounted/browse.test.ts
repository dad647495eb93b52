/**
 * `archive ls --at`, `ls --deleted` and `diff` on a real mount.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { sh, skipWithoutFuse } from '../../lib/mounted.js';
import { ArchiveRig } from '../catalogue/rig.js';

t.test('find lost files and restore them', { skip: skipWithoutFuse() }, async (t) => {
  const rig = new ArchiveRig('browse');
  t.teardown(() => { rig.end(); });
  await rig.wipe();
  rig.writePolicy({ near: rig.folder('near') });
  rig.mustArchive('init', rig.policy);
  const text = (...args: string[]): string => rig.must('archive', ...args, '-p', rig.mnt);
  const rows = (keys: string[], ...args: string[]): string[] =>
    text(...args, '--json').split('\n').filter(Boolean).map((line) =>
      keys.map((key) => String((JSON.parse(line) as Record<string, unknown>)[key])).join(' '));
  sh(`mkdir -p p/sub p/dir; cd p; echo one >edited; echo kept >kept; echo x >dir/x; ln kept link
    echo odd >"sub/$(printf 'a\\nb')"; ln -s nowhere dangling; mkfifo fifo`, rig.mnt);
  rig.mustArchive('run', '--once');
  const before = new Date().toISOString();
  rig.mustArchive('release', join(rig.mnt, 'p/kept'));
  sh('cd p; rm -r sub link; mv dir moved; echo longer >edited', rig.mnt);

  const gone = ['p/dir true', 'p/link false', 'p/sub false', 'p/sub/a\nb false'];
  t.strictSame(rows(['path', 'moved', 'deleted_ms'], 'ls', '--deleted'),
    gone.map((row) => `${row} null`), 'before the catalogue has the deletions');
  rig.mustArchive('run', '--once');
  t.strictSame(rows(['path', 'moved'], 'ls', '--deleted', '--policy', rig.policy), gone);
  t.match(text('ls', '--deleted', 'p/sub'), /^restorable .* deleted \d.* UTC {2}p\/sub\/a\\x0ab$/m);
  t.strictSame(rows(['path', 'size', 'state'], 'ls', '--at', before, 'p/edited', 'p/dir'),
    ['p/edited 4 restorable', 'p/dir/x 2 restorable']);
  t.strictSame(rows(['change', 'path'], 'diff', before, 'p', '--depth', '1'),
    ['deleted p/dir', 'modified p/edited', 'deleted p/link', 'added p/moved', 'deleted p/sub']);
  t.match(text('diff', '0s', before, 'p/link'), /^added +5 B {2}p\/link$/m);

  const list = join(rig.dir, 'list');
  fs.writeFileSync(list, text('ls', '--deleted', '--print0', join(rig.mnt, 'p')));
  rig.mustArchive('restore', '--files-from', list);
  t.equal(sh('cat p/link p/sub/*', rig.mnt).trim(), 'kept\nodd');
  t.strictSame(rows(['path'], 'ls', '--deleted', 'p'), ['p/dir'], 'restored files exist again');

  await t.test('a symlink in the place of a deleted directory', async (t) => {
    sh('mkdir cur new old; for d in cur new old; do echo $d >$d/x; done', rig.mnt);
    rig.mustArchive('run', '--once');
    sh('rm -r cur; ln -s new cur; mv old now; ln -s now old; ln -s new alias', rig.mnt);
    rig.mustArchive('run', '--once');
    sh('echo unarchived >new/x; rm now/x', rig.mnt);
    fs.writeFileSync(list, text('ls', '--deleted', '--print0', '.').split('\0')
      .filter((path) => path.startsWith('cur/')).join('\0'));
    const to = join(rig.dir, 'x');
    for (const args of [['--files-from', list, '--overwrite'], ['cur/x', '--to', to]]) {
      t.match(rig.archive('restore', ...args), { status: 1, err: /cur\/x.*--no-dereference/ });
    }
    t.equal(rig.archive('restore', '--no-dereference', '--overwrite', 'cur/x').status, 1);
    t.equal(sh('cat new/x', rig.mnt).trim(), 'unarchived');
    rig.mustArchive('restore', '--no-dereference', 'cur/x', '--to', to);
    t.equal(fs.readFileSync(to, 'utf8'), 'cur\n');
    t.strictSame(rows(['path'], 'versions', '--no-dereference', 'cur/x'), ['cur/x']);
    rig.mustArchive('restore', '--overwrite', 'old/x', 'alias/x');
    t.equal(sh('cat now/x new/x', rig.mnt).trim(), 'old\nnew', 'other symlinks are followed');
    sh('rm new/x; mkdir new/x', rig.mnt);
    t.match(rig.archive('restore', 'new/x'), { status: 1, err: /is a directory; move it/ });
  });

  const REFUSED = { status: 1, out: /^$/, err: /a symlink has replaced.*--no-dereference/ };
  sh('mkdir -p q/cur q/new q/far; cd q; for d in *; do echo $d >$d/x; echo $d >$d/$d; done',
    rig.mnt);
  sh('mkdir -p r/cur r/new/sub; cd r; touch new/sub/x; ln -s ../far cur/sub', rig.mnt);
  rig.mustArchive('run', '--once');
  const then = new Date().toISOString();
  sh(`cd q; rm -r cur far new/new; ln -s new cur; ln -s new alias; ln -s ${rig.dir} far`, rig.mnt);
  rig.mustArchive('run', '--once');

  await t.test('the history behind a symlink is not shown as that of a directory', async (t) => {
    for (const args of [['ls', '--at', then], ['diff', then], ['ls', '--deleted']]) {
      t.match(rig.scoutfs('archive', ...args, 'q/cur/x', '-p', rig.mnt), REFUSED, args.join(' '));
    }
    t.strictSame(rows(['change', 'path'], 'diff', then, '--no-dereference', 'q/cur/x'),
      ['deleted q/cur/x']);
    t.strictSame(rows(['path'], 'ls', '--deleted', '--no-dereference', 'q/cur/x'), ['q/cur/x']);
    t.strictSame(rows(['path'], 'ls', '--at', then, 'q/alias/x'), ['q/alias/x']);
  });

  await t.test('a slash after a symlink that has replaced a directory', async (t) => {
    for (const path of ['q/cur/', 'q/cur/.']) {
      for (const args of [['restore', '--overwrite', '--at'], ['ls', '--at'], ['diff']]) {
        t.match(rig.scoutfs('archive', ...args, then, path, '-p', rig.mnt), REFUSED, args.join(' '));
      }
    }
    t.strictSame(rows(['path'], 'ls', '--at', then, '--no-dereference', 'q/cur/'),
      ['q/cur/cur', 'q/cur/x']);
    for (const path of ['q/alias/', 'q/cur/']) {
      t.strictSame(rows(['path'], 'ls', '--at', '0s', path), [`${path}x`], 'it was a symlink then');
    }
  });

  await t.test('a symlink inside the directory that a symlink has replaced', async (t) => {
    sh('cd r; rm -r cur; ln -s new cur', rig.mnt);
    fs.writeFileSync(list, `${rig.mnt}/r/cur/sub/x\n`);
    for (const args of [['r/cur/sub/x'], ['--files-from', list]]) {
      t.match(rig.archive('restore', '--overwrite', '--at', then, ...args),
        { status: 1, err: /r\/cur\/sub was a symlink to ..\/far/ });
    }
  });

  await t.test('--no-dereference selects the volume that has the symlink', async (t) => {
    const [path, to] = [join(rig.mnt, 'q/far/x'), join(rig.dir, 'far')];
    t.match(rig.scoutfs('archive', 'restore', '--no-dereference', path, '--to', to), { status: 0 });
    t.equal(sh(`cat ${to} || :`, rig.mnt).trim(), 'far');
  });

  await t.test('--no-dereference follows a symlink that leads to the volume', async (t) => {
    fs.symlinkSync(rig.mnt, join(rig.dir, 'shortcut'));
    const path = join(rig.dir, 'shortcut/q/far/x');
    t.match(rig.scoutfs('archive', 'ls', '--at', then, '--no-dereference', path),
      { status: 0, out: /^restorable .*shortcut\/q\/far\/x/, err: /^$/ });
  });

  fs.rmSync(join(rig.dir, 'near/c'), { recursive: true });
  fs.rmSync(join(rig.mnt, 'p/edited'));
  t.match(rig.scoutfs('archive', 'ls', '--deleted', '--print0', '--path', rig.mnt, 'p/edited'),
    { status: 1, out: /^$/, err: /Left out: 1 unavailable/ });
  t.match(rig.archive('ls', '--deleted', 'never'), { status: 1, err: /never: not in any/ });
  for (const args of [['diff', '1d'], ['diff', 'soon', 'p'], ['ls', '--depth', '1'],
    ['ls', '--deleted', '--at', '1d'], ['ls', '--deleted', '--depth', '0']]) {
    t.equal(rig.archive(...args).status, 2, args.join(' '));
  }
});
