/**
 * Measures three costs on one mount of image files:
 *
 *   stat    stat(2) of a cached path by a user who does not own the root directory
 *   ioctl   ioctls that write to the caller's memory
 *   dirs    `ls -l` and `rm -rf` in directories of different sizes, each on a fresh mount
 *
 * Before each directory command the new daemon runs it in a directory of `--warm-up` entries, so
 * that the small directory does not pay for JIT compilation. `cpu` is the CPU time of all threads
 * of the daemon, which other load on the machine hardly affects. Needs root and a C compiler.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Rig, skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import type { Cost } from '../measure.js';
import { measure } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';

const META_BYTES = 32 * 2 ** 30;
const USAGE = `node dist/bench/calls/index.js [--only stat,ioctl,dirs] [--calls 20000]
  [--entries 10000,1000000] [--warm-up 10000] [--options MOUNT-OPTIONS]`;

const opts = optionsOf(USAGE, {
  only: { type: 'string', default: 'stat,ioctl,dirs' },
  calls: { type: 'string', default: '20000' },
  entries: { type: 'string', default: '10000,1000000' },
  'warm-up': { type: 'string', default: '10000' },
  options: { type: 'string', default: '' },
});

const rig = new Rig('bench');
const caller = join(rig.dir, 'caller');
const rows = [['', 'time µs', 'cpu µs', 'requests', 'time ratio', 'cpu ratio']];

function run(command: string, ...args: string[]): void {
  execFileSync(command, args, { stdio: ['ignore', 'ignore', 'inherit'] });
}

function addRow(name: string, cost: Cost, base?: Cost): void {
  rows.push([name, cost.elapsedUs.toFixed(1), cost.daemonUs.toFixed(1), cost.requests.toFixed(2),
    ...base === undefined ? ['', '']
      : [cost.elapsedUs / base.elapsedUs, cost.daemonUs / base.daemonUs]
        .map((ratio) => ratio.toFixed(2))]);
}

function measureCalls(name: string, mode: string): void {
  const calls = (): void => { run(caller, mode, join(rig.mnt, 'dir/file'), opts.calls); };
  calls();
  addRow(name, measure(rig, Number(opts.calls), calls));
}

function fill(name: string, entries: string): string {
  const dir = join(rig.mnt, name);
  fs.mkdirSync(dir);
  run(caller, 'fill', dir, entries);
  return dir;
}

function measureDirs(): void {
  const bases = new Map<string, Cost>();
  for (const entries of opts.entries.split(',')) {
    const [warmUp, dir] = [fill('warm-up', opts['warm-up']), fill('entries', entries)];
    for (const [command, flags] of [['ls', '-l'], ['rm', '-rf']] as const) {
      rig.umount();
      rig.mount(opts.options);
      run(command, flags, warmUp);
      const cost = measure(rig, Number(entries), () => { run(command, flags, dir); });
      addRow(`${command} ${flags}, ${entries} entries`, cost, bases.get(command));
      if (!bases.has(command)) bases.set(command, cost);
    }
  }
}

try {
  const missing = skipWithoutFuse();
  if (missing !== false) refuse(missing);
  run('cc', '-O2', '-o', caller, join(repoDir, 'bench/calls/caller.c'));
  fs.chmodSync(rig.dir, 0o755);
  await rig.mkfs(META_BYTES);
  rig.mount(opts.options);
  run('sh', '-c',
    'mkdir "$0/dir"; touch "$0/dir/file"; setfattr -n scoutfs.hide.a "$0/dir/file"', rig.mnt);
  const only = opts.only.split(',');
  if (only.includes('stat')) measureCalls('stat by another user', 'stat');
  if (only.includes('ioctl')) {
    measureCalls('LISTXATTR_HIDDEN', 'hidden');
    measureCalls('INO_PATH', 'path');
  }
  if (only.includes('dirs')) measureDirs();
  console.log(columns(rows));
} finally {
  rig.end();
}
