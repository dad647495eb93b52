/**
 * Compares a warm stat on scoutfs with one on the in-memory file system, both without the dentry
 * cache. They share the FUSE channel, so the difference is the cost of locks and items.
 *
 * The file systems take turns in short rounds. Each ratio is the median of the rounds' ratios.
 * Needs root and a C compiler.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Rig, sh, skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import { MemSubject } from '../macro/subjects.js';
import { runNs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';

const WARM_UP_ROUNDS = 5;
/** Path components per round. */
const LOOKUPS = 8000;
const DEEP = '2/3/4/5/6/7/8';
/** As in caller.c. */
const CALLER_UID = 1001;

const opts = optionsOf('node dist/bench/calls/path_walk.js [--rounds 31]',
  { rounds: { type: 'string', default: '31' } });
if (!(Number(opts.rounds) >= 1)) refuse('--rounds must be at least 1');

interface Mount {
  dir: string;
  pid: number;
}

interface Cost {
  elapsedUs: number;
  mainThreadUs: number;
}

function measure(caller: string, { dir, pid }: Mount, path: string): Cost {
  const calls = LOOKUPS / path.split('/').length;
  const beforeNs = runNs(pid);

  const elapsedNs = Number(execFileSync(caller, ['stat', path, String(calls)], { cwd: dir }));

  const mainThreadNs = runNs(pid) - beforeNs;
  return { elapsedUs: elapsedNs / 1000 / calls, mainThreadUs: mainThreadNs / 1000 / calls };
}

function compare(caller: string, memfs: Mount, scoutfs: Mount, path: string): string[] {
  const rounds = Array.from({ length: WARM_UP_ROUNDS + Number(opts.rounds) },
    () => ({ base: measure(caller, memfs, path), own: measure(caller, scoutfs, path) }))
    .slice(WARM_UP_ROUNDS);

  return (['elapsedUs', 'mainThreadUs'] as const).flatMap((key) => [
    median(rounds.map(({ base }) => base[key])).toFixed(1),
    median(rounds.map(({ own }) => own[key])).toFixed(1),
    median(rounds.map(({ base, own }) => own[key] / base[key])).toFixed(2),
  ]);
}

const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);

const rig = new Rig('bench');
const memory = new MemSubject(['--no-dentry-cache']);
try {
  const caller = join(rig.dir, 'caller');
  execFileSync('cc', ['-O2', '-o', caller, join(repoDir, 'bench/calls/caller.c')]);

  const memDir = join(rig.dir, 'memfs');
  fs.mkdirSync(memDir);
  await memory.start(memDir);
  await rig.mkfs();
  rig.mount();

  const [memfs, scoutfs] = [{ dir: memDir, pid: memory.pid }, { dir: rig.mnt, pid: rig.daemonPid }];
  for (const { dir } of [memfs, scoutfs]) {
    sh(`set -e; mkdir -p {own,foreign}/${DEEP}; chown -R ${CALLER_UID} .; chown -R 0 foreign`, dir);
  }

  const stat = (path: string): string[] => compare(caller, memfs, scoutfs, path);
  console.log(columns([
    ['µs per stat', 'elapsed: memfs', 'scoutfs', 'ratio', 'thread: memfs', 'scoutfs', 'ratio'],
    ['1 component', ...stat('own')],
    ['8 components', ...stat(`own/${DEEP}`)],
    ["8 components, another user's directories", ...stat(`foreign/${DEEP}`)],
  ]));
} finally {
  await memory.stop();
  rig.end();
}
