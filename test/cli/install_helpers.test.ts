/**
 * The helpers that `scoutfs install-helpers` installs work without PATH and can be removed again.
 * Other files are left alone.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import t from 'tap';
import { scoutfs } from '../lib/cli.js';
import { tempDir } from '../lib/shared.js';

function filesIn(dir: string): string[] {
  return fs.readdirSync(dir, { recursive: true, withFileTypes: true })
    .filter((e) => !e.isDirectory()).map((e) => join(e.parentPath, e.name)).sort();
}

t.test('installing, using, removing', async (t) => {
  const { dir, remove } = tempDir('install');
  t.teardown(remove);
  const prefix = join(dir, 'a prefix');
  const args = ['install-helpers', '--prefix', prefix];
  const first = await scoutfs(dir, ...args);
  t.equal(first.status, 0, first.stderr);
  const files = filesIn(prefix);
  for (const f of files) t.ok(first.stdout.includes(`installed ${f}\n`), f);
  const sbin = join(prefix, 'sbin');
  t.strictSame(fs.readdirSync(sbin).sort(),
    ['mount.fuse.scoutfs', 'mount.fuseblk.scoutfs', 'mount.scoutfs', 'umount.fuse',
      'umount.fuse.scoutfs', 'umount.fuseblk', 'umount.fuseblk.scoutfs']);
  for (const name of ['mount.scoutfs', 'umount.fuse.scoutfs']) {
    const r = spawnSync(join(sbin, name), [], { env: { PATH: '/none' }, encoding: 'utf8' });
    t.match(r, { status: 1, stderr: new RegExp(`^usage: ${name} `) }, 'it starts without PATH');
  }
  const foreign = spawnSync(join(sbin, 'umount.fuse'), [join(dir, 'none'), '-t', 'fuse.other'],
    { encoding: 'utf8' });
  t.match(foreign, { status: 32, stderr: /^umount: .*none: no / });
  const unit = fs.readFileSync(join(prefix, 'lib/systemd/system/scoutfs-fenced.service'), 'utf8');
  t.match(unit, new RegExp(`^ExecStart="${process.execPath}" "/.*/scoutfs-fenced.js"$`, 'm'));
  t.match(fs.readFileSync(join(prefix, 'lib/systemd/system/scoutfs-archive@.service'), 'utf8'),
    new RegExp(`^ExecStart="${process.execPath}" "/.*/scoutfs.js" archive run -p %f `, 'm'));
  const rules = fs.readFileSync(join(prefix, 'etc/udev/rules.d/69-scoutfs.rules'), 'utf8');
  t.match(rules, 'ENV{ID_FS_USAGE}="filesystem"');
  t.notMatch(rules, /SYMLINK|ID_FS_UUID/, 'there is no name that a snapshot could win');

  const rotation = join(prefix, 'etc/logrotate.d/scoutfs');
  fs.appendFileSync(rotation, '# edited\n');
  t.equal((await scoutfs(dir, ...args)).status, 0, 'again');
  t.match(fs.readFileSync(rotation, 'utf8'), /# edited\n$/, 'edited configuration is kept');
  const removed = await scoutfs(dir, ...args, '--remove', '--json');
  t.strictSame((JSON.parse(removed.stdout) as { removed: string[] }).removed.sort(), files);
  t.strictSame(filesIn(prefix), [], 'all are gone');

  const theirs = join(sbin, 'umount.fuse');
  fs.writeFileSync(theirs, '#!/bin/sh\n');
  t.match(await scoutfs(dir, ...args), { status: 1, stdout: '',
    stderr: `scoutfs: install-helpers: ${theirs}: exists and is not ours; ` +
      'nothing was changed\n' });
  await scoutfs(dir, ...args, '--remove');
  t.strictSame(filesIn(prefix), [theirs], 'an unrelated file is kept');
});
