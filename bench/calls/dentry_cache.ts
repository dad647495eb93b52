/**
 * Compares a mount with default options and one with `kernel_cache=1`, on workloads that walk paths.
 *
 * The mounts take turns. The figures are medians per file or call: FUSE requests, and the CPU time
 * of the daemon and the program together. The last row copies new files to a directory target,
 * releases them and stages them. Needs root, git and a C compiler.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Rig, sh, skipWithoutFuse } from '../../test/lib/mounted.js';
import { programPath, repoDir } from '../../test/lib/shared.js';
import { FILES, Tree } from '../macro/programs.js';
import { measure } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';

const WARM_UP_ROUNDS = 2;
const STAT_CALLS = 5000;
/** As in caller.c. */
const CALLER_UID = 1001;

const opts = optionsOf('node dist/bench/calls/dentry_cache.js [--rounds 7]',
  { rounds: { type: 'string', default: '7' } });

interface Cost {
  requests: number;
  cpuUs: number;
}

/** The CPU time is that of the daemon and the command. */
function measureCommand(rig: Rig, command: string, count: number): Cost {
  let times = '';
  const { requests, daemonUs } = measure(rig, count, () => {
    times = sh(`LC_ALL=C TIMEFORMAT='%U %S'
      export SCOUTFS_RUN_DIR='${rig.run}'; { time (${command}) &>/dev/null; } 2>&1`, rig.mnt);
  });

  const programUs = times.split(' ').reduce((sum, sec) => sum + Number(sec) * 1e6, 0);
  return { requests, cpuUs: daemonUs + programUs / count };
}

/** @param prepare a command that runs before each measurement */
function compare(rigs: readonly Rig[], command: string, count: number, prepare = ''): string[] {
  const round = (): Cost[] => rigs.map((rig) => {
    sh(prepare, rig.mnt);
    return measureCommand(rig, command, count);
  });
  const rounds = Array.from({ length: WARM_UP_ROUNDS + Number(opts.rounds) }, round)
    .slice(WARM_UP_ROUNDS);

  return (['requests', 'cpuUs'] as const).flatMap((key) =>
    rigs.map((_, i) => median(rounds.map((costs) => costs[i]?.[key] ?? NaN)).toFixed(1)));
}

function compareArchives(rigs: readonly Rig[], tree: Tree): string[] {
  for (const rig of rigs) {
    sh(`set -e; rm -r ./*; mkdir ../target
      echo "{targets: {t: {folder: ${rig.dir}/target}}, after: 0s}" >../policy`, rig.mnt);
    rig.must('archive', 'init', '-p', rig.mnt, join(rig.dir, 'policy'));
  }

  const archive = `'${process.execPath}' '${programPath('scoutfs')}' archive`;
  return compare(rigs, `${archive} run --once && ${archive} release new && ${archive} stage new`,
    FILES, `set -e; rm -rf new; mkdir new; tar -C new -xf '${tree.archive}'; sync .`);
}

const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);

const [uncached, cached] = [new Rig('bench'), new Rig('bench')];
const rigs = [uncached, cached];
try {
  const tree = new Tree(cached.dir);
  const caller = join(cached.dir, 'caller');
  execFileSync('cc', ['-O2', '-o', caller, join(repoDir, 'bench/calls/caller.c')]);

  for (const rig of rigs) {
    fs.chmodSync(rig.dir, 0o755);
    await rig.mkfs();
    rig.mount(rig === cached ? 'kernel_cache=1' : '');
    sh(`set -e; git clone -q '${tree.repository}' clone
      mkdir -p {own,foreign}/2/3/4/5/6/7/8; chown -R ${CALLER_UID} own`, rig.mnt);
  }

  const stat = (path: string): string[] =>
    compare(rigs, `'${caller}' stat ${path} ${STAT_CALLS}`, STAT_CALLS);
  console.log(columns([
    ['', 'requests', 'with cache', 'cpu µs', 'with cache'],
    ['tar x', ...compare(rigs, `tar -C "$(mktemp -d -p .)" -xf '${tree.archive}'`, FILES)],
    ['git status', ...compare(rigs, 'git -C clone status', FILES)],
    ['find -size', ...compare(rigs, 'find clone -name .git -prune -o -size +1', FILES)],
    ['stat, depth 1', ...stat('own')],
    ['stat, depth 8', ...stat('own/2/3/4/5/6/7/8')],
    ["stat, depth 8, another user's directories", ...stat('foreign/2/3/4/5/6/7/8')],
    ['archive run, release, stage', ...compareArchives(rigs, tree)],
  ]));
} finally {
  for (const rig of rigs) rig.end();
}
