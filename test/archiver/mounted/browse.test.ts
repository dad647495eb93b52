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

  fs.rmSync(join(rig.dir, 'near/c'), { recursive: true });
  fs.rmSync(join(rig.mnt, 'p/edited'));
  t.match(rig.scoutfs('archive', 'ls', '--deleted', '--print0', '--p', rig.mnt, 'p/edited'),
    { status: 1, out: /^$/, err: /Left out: 1 unavailable/ });
  t.match(rig.archive('ls', '--deleted', 'never'), { status: 1, err: /never: not in any/ });
  for (const args of [['diff', '1d'], ['diff', 'soon', 'p'], ['ls', '--depth', '1'],
    ['ls', '--deleted', '--at', '1d'], ['ls', '--deleted', '--depth', '0']]) {
    t.equal(rig.archive(...args).status, 2, args.join(' '));
  }
});
