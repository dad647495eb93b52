/**
 * The programs under a Node that is too old (scripts/old_node.cjs).
 *
 * This Node reports an older version. The programs are copied without their bundles, which an older
 * Node could not parse, so a program fails here if it loads one before it checks the version.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { transformSync } from 'esbuild';
import t from 'tap';
import { programPath, repoDir, tempDir } from '../lib/shared.js';

const { bin } = JSON.parse(fs.readFileSync(join(repoDir, 'package.json'), 'utf8')) as
  { bin: Record<string, string> };
const entryPoints = new Set(Object.values(bin).map((path) => basename(path)));
const loadedFiles = [...entryPoints, 'start.cjs', 'old_node.cjs'];

const { dir: scratch, remove } = tempDir('scoutfs-old-node');
t.teardown(remove);
const dir = fs.realpathSync(scratch);
fs.cpSync(dirname(programPath('scoutfs')), dir, { recursive: true,
  filter: (path) => ['lib', ...loadedFiles].includes(basename(path)) });
fs.writeFileSync(join(dir, 'package.json'), '{ "type": "module" }');
fs.writeFileSync(join(dir, 'umount'), '#!/bin/sh\necho "umount $*"\nexit 7\n', { mode: 0o755 });
fs.mkdirSync(join(dir, 'a volume'));
fs.symlinkSync('a volume', join(dir, 'link'));

const mountinfo = [
  ['a\\040volume', 'fuse.scoutfs'], ['block', 'fuseblk.scoutfs'], ['other', 'fuse.sshfs'],
  ['covered', 'fuse.scoutfs'], ['covered', 'fuse'],
].map(([name, type]) => `2 1 0:50 / ${dir}/${name} rw shared:1 - ${type} source rw\n`).join('');

const preload = join(dir, 'preload.cjs');
fs.writeFileSync(preload, `
  Object.defineProperty(process.versions, 'node', { value: '20.1.0' });
  const fs = require('node:fs');
  const { readFileSync } = fs;
  fs.readFileSync = (path, ...rest) =>
    (path === '/proc/self/mountinfo' ? ${JSON.stringify(mountinfo)} : readFileSync(path, ...rest));
`);

function run(name: string, ...args: string[]): object {
  const program = join(dir, basename(bin[name] ?? ''));
  const { status, stdout, stderr } = spawnSync(process.execPath,
    ['--require', preload, program, ...args], { env: { PATH: dir }, encoding: 'utf8' });
  return { status, stdout, stderr };
}

const REFUSAL = `${process.execPath} is Node 20.1.0; install Node 26 or later`;

function helperRefusal(program: string): object {
  return { status: 32, stdout: '',
    stderr: `${program}: ${REFUSAL}, and run 'scoutfs install-helpers' with it\n` };
}

t.test('every program refuses in one line', async (t) => {
  for (const [name, path] of Object.entries(bin)) {
    const expected = name.includes('mount.') ? helperRefusal(basename(path, '.js'))
      : { status: 1, stdout: '', stderr: `scoutfs: ${REFUSAL}, and run scoutfs with it\n` };
    t.strictSame(run(name, join(dir, 'a volume')), expected, name);
  }
});

t.test('a volume is not unmounted without the wait for its final commit', async (t) => {
  for (const name of ['block', 'link/']) {
    t.strictSame(run('umount.fuse', join(dir, name)), helperRefusal('umount.fuse.scoutfs'), name);
  }
});

t.test('other FUSE file systems can still be unmounted', async (t) => {
  for (const name of ['other', 'covered']) {
    const path = join(dir, name);
    t.strictSame(run('umount.fuse', path, '-l'),
      { status: 7, stdout: `umount -i ${path} -l\n`, stderr: '' }, name);
  }
});

t.test('Node 12 can parse the files that are loaded before the refusal', async (t) => {
  for (const name of loadedFiles) {
    const source = fs.readFileSync(join(dir, name), 'utf8');
    t.equal(transformSync(source, { target: 'node12.22' }).code, transformSync(source).code, name);
    t.notMatch(source, /^const .* = require\('node:/m, 'its require() knows no such prefix');
  }
});

t.test('a command that never finishes does not exit with 0', async (t) => {
  fs.writeFileSync(join(dir, 'stuck.cjs'), 'exports.ended = new Promise(() => {});');
  const code = `require(${JSON.stringify(join(dir, 'start.cjs'))}).command('stuck')`;
  t.match(spawnSync(process.execPath, ['-e', code], { encoding: 'utf8' }),
    { status: 13, stderr: 'has not finished' });
});
