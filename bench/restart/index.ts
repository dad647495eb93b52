/**
 * The longest system call during `scoutfs restart`, with and without cached inodes, beside the
 * duration of a mount command. One mount that is its own leader, on image files in TMPDIR.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { freePort, quietly, sh } from '../macro/subjects.js';
import { durationMs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { median } from '../values.js';

const opts = optionsOf(`usage: node dist/bench/restart/index.js [OPTION...]
Needs root.
  --rounds N   rounds without cached inodes (3)
  --inodes N   cached inodes of the last round (250000)`, {
  rounds: { type: 'string', default: '3' }, inodes: { type: 'string', default: '250000' },
});
const PROGRAM = fileURLToPath(new URL('../../program/lib/scoutfs.js', import.meta.url));
const FILES_PER_DIR = 1000;

const scoutfs = (...args: string[]): string => sh(process.execPath, PROGRAM, ...args);

async function longestCallMs(dir: string): Promise<number> {
  const fd = fs.openSync(join(dir, 'log'), 'a');
  const command = spawn(process.execPath, [PROGRAM, 'restart', dir], { stdio: ['ignore', 2, 2] });

  let longestMs = 0;
  while (command.exitCode === null && command.signalCode === null) {
    longestMs = Math.max(longestMs, durationMs(() => fs.writeSync(fd, 'x')));
    await sleep(5);
  }

  fs.closeSync(fd);
  if (command.exitCode !== 0) throw new Error('the restart has failed');
  return longestMs;
}

function createFiles(dir: string, count: number): void {
  for (let nr = 0; nr < count; nr++) {
    const parent = join(dir, `d${Math.floor(nr / FILES_PER_DIR)}`);
    if (nr % FILES_PER_DIR === 0) fs.mkdirSync(parent);
    else fs.closeSync(fs.openSync(join(parent, `f${nr}`), 'wx'));
  }
}

async function measure(scratch: string, dir: string): Promise<void> {
  const meta = join(scratch, 'meta');
  const data = join(scratch, 'data');
  sh('truncate', '-s', '64G', meta, data);
  scoutfs('mkfs', '-A', '-Q', `0,127.0.0.1,${await freePort()}`, meta, data);
  const mount = (): string => scoutfs('mount', '--log', join(scratch, 'log'), '-o',
    `metadev_path=${meta},quorum_slot_nr=0`, data, dir);

  const mountsMs: number[] = [];
  const pausesMs: number[] = [];
  mount();
  for (let round = 0; round < Number(opts.rounds); round++) {
    scoutfs('umount', dir);
    mountsMs.push(durationMs(mount));
    pausesMs.push(await longestCallMs(dir));
  }

  createFiles(dir, Number(opts.inodes));
  const fullMs = await longestCallMs(dir);
  process.stdout.write(`mount: ${median(mountsMs).toFixed(0)} ms
longest call: ${median(pausesMs).toFixed(0)} ms
longest call with ${opts.inodes} cached inodes: ${fullMs.toFixed(0)} ms\n`);
}

if (Number(opts.rounds) < 1) refuse('--rounds must be at least 1');
if (process.getuid?.() !== 0) refuse('needs root to mount');

const top = fs.mkdtempSync(join(tmpdir(), 'scoutfs-bench-'));
const mountPoint = join(top, 'mnt');
process.env['SCOUTFS_RUN_DIR'] = join(top, 'run');
fs.mkdirSync(mountPoint);
try {
  await measure(top, mountPoint);
} finally {
  quietly(() => scoutfs('umount', mountPoint));
  fs.rmSync(top, { recursive: true, force: true });
}
