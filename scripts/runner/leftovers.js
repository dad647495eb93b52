/**
 * Runs a test so that nothing remains of it, even if it is killed before its teardown.
 *
 * The supervisor ends its processes, and its mounts end with its mount namespace. This module
 * removes the rest, and only what is provably the test's: its own temporary directory, the loop
 * devices on files in there, and what the rigs name after the test's process ID.
 */
import { spawnSync } from 'node:child_process';
import { chmodSync, existsSync, mkdtempSync, readdirSync, realpathSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { ROOT, readIfExists } from './checkout.js';
import { launch } from './launch.js';

function run(program, ...args) {
  spawnSync(program, args, { stdio: ['ignore', 'ignore', 'inherit'] });
}

function entriesOf(dir, pattern) {
  return existsSync(dir) ? readdirSync(dir).filter((name) => pattern.test(name)) : [];
}

function mountTable() {
  return readIfExists('/proc/self/mounts').trimEnd().split('\n').map((line) => {
    const [, escaped, type] = line.split(' ');
    const path = escaped.replace(/\\(\d{3})/g, (_, code) => String.fromCharCode(parseInt(code, 8)));
    return { path, type };
  });
}

function removeDirectory(dir) {
  // Mounts are visible here only if the host allows no mount namespace.
  const mounts = () => mountTable().filter(({ path }) => path.startsWith(`${dir}/`));
  for (const { path } of mounts().reverse()) run('umount', '-i', '-l', '-c', path);

  // Once the namespace is gone, the path of a backing file starts at the root of its file system.
  for (const name of entriesOf('/sys/block', /^loop\d+$/)) {
    const backing = readIfExists(`/sys/block/${name}/loop/backing_file`);
    if (backing?.includes(`/${basename(dir)}/`)) run('losetup', '-d', `/dev/${name}`);
  }

  // A bind mount may lead to files that are not the test's.
  if (mounts().length === 0) run('rm', '-rf', '--one-file-system', dir);
  else console.error(`${dir}: still contains a mount; unmount it and remove the directory`);
}

/** The names are those of test/lib/netns.ts, test/lib/systemd.ts and test/lib/machines.ts. */
function removeNamedAfter(pid) {
  for (const name of entriesOf('/run/netns', new RegExp(`^sct${pid}-`))) {
    run('ip', 'netns', 'delete', name);
  }
  for (const { path } of mountTable().filter(({ type }) => type === 'cgroup2')) {
    for (const name of entriesOf(path, new RegExp(`^scoutfs-${pid}(-|$)`))) {
      run('find', join(path, name), '-type', 'd', '-delete');
    }
  }
}

/** Like `launch`. */
export async function launchAndCleanUp(file, signal) {
  // The name is short because socket paths are limited to 108 bytes.
  const dir = realpathSync(mkdtempSync(join(tmpdir(), 'n')));
  chmodSync(dir, 0o1777);
  const hasPrivateShm = ![dir, ROOT].some((path) => path.startsWith('/dev/shm/'));

  const ended = await launch({ ...file, hasPrivateShm, env: { ...file.env, TMPDIR: dir } }, signal);

  removeNamedAfter(ended.pid);
  removeDirectory(dir);
  return ended;
}
