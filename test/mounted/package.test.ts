/**
 * The package as users get it: packed, installed into an empty project, and used there with only
 * its own files and dependencies.
 *
 * The nightly run also installs it from a git URL, where npm builds it first.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Test } from 'tap';
import t from 'tap';
import { skipUnlessNightly, skipWithoutFuse } from '../lib/mounted.js';
import { repoDir, tempDir } from '../lib/shared.js';

const FILES_MAX = 160;

const { dir, remove } = tempDir('scoutfs-package');
t.teardown(remove);
// npm gives its scripts settings, which commands inside of them would take for their own.
const env = Object.fromEntries(Object.entries(process.env)
  .filter(([name]) => !/^(npm_|TAP|NODE_OPTIONS)/i.test(name)));
env['SCOUTFS_RUN_DIR'] = join(dir, 'run');

function run(cwd: string, command: string, ...args: string[]): string {
  return execFileSync(command, args, { cwd, env, encoding: 'utf8', stdio: 'pipe' });
}

/** Installs the package into an empty project and tries its command and its library. */
function installed(tt: Test, name: string, source: string): void {
  const project = join(dir, name);
  mkdirSync(project);
  writeFileSync(join(project, 'package.json'), '{ "type": "module" }');
  run(project, 'npm', 'install', '--prefer-offline', '--no-audit', '--no-fund', source);
  writeFileSync(join(project, 'a.js'), 'import { ScoutfsError, openFile } from "scoutfs";\n' +
    'console.log(typeof openFile, ScoutfsError.name);');
  tt.equal(run(project, 'node', 'a.js').trim(), 'function ScoutfsError', 'the library');
  const skip = skipWithoutFuse();
  if (skip !== false) {
    tt.pass('a mount works', { skip });
    return;
  }
  run(project, 'npx', 'scoutfs', 'demo', 'd');
  try {
    writeFileSync(join(project, 'd', 'mnt', 'file'), 'text');
    tt.equal(readFileSync(join(project, 'd', 'mnt', 'file'), 'utf8'), 'text', 'a mount works');
  } finally {
    run(project, 'npx', 'scoutfs', 'umount', join('d', 'mnt'));
  }
  const check = spawnSync('npx', ['scoutfs', 'check', 'd/meta.img', 'd/data.img'],
    { cwd: project, env, encoding: 'utf8' });
  tt.match(check, { status: 0, stdout: /The volume is consistent/ });
}

t.test('install from a tarball', async (tt) => {
  const [packed] = JSON.parse(run(repoDir, 'npm', 'pack', '--json', '--ignore-scripts',
    '--pack-destination', dir)) as [{ filename: string; files: { path: string }[] }];
  const paths = packed.files.map((f) => f.path);
  const { length } = paths.filter((p) => !p.startsWith('docs/'));
  tt.ok(length < FILES_MAX, `${length} files besides the manual`);
  tt.strictSame(paths.filter((p) =>
    /\.map$|^(test|bench|assembly|host|dist\/(test|bench))\//.test(p)), []);
  installed(tt, 'packed', join(dir, packed.filename));
});

t.test('install from a git URL', { skip: skipUnlessNightly() }, async (tt) => {
  run(dir, 'git', 'clone', '-q', repoDir, 'clone');
  installed(tt, 'git', `git+file://${join(dir, 'clone')}`);
});
