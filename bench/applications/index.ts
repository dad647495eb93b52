/**
 * Looks for costs that grow with the size of an application's data: runs SQLite, git and an ext4
 * image at one and at ten times their size, on ext4 and on scoutfs with default options. Both are
 * on loop devices in TMPDIR.
 *
 * The file systems and sizes take turns, after a warm-up for the daemon's JIT compiler. Each figure
 * is a median per operation. On a shared machine, rely on the daemon's CPU time and the requests.
 */
import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Rig, skipWithout, skipWithoutFuse } from '../../test/lib/mounted.js';
import { failOnSignal } from '../archiver/tools.js';
import { Ext4Subject, ScoutfsSubject, commandsOf } from '../macro/subjects.js';
import type { Cost } from '../measure.js';
import { measure } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns, fail } from '../output.js';
import { median } from '../values.js';
import type { Workload } from './workloads.js';
import { WORKLOADS } from './workloads.js';

const WARM_UP_ROUNDS = 2;
const PROGRAMS = ['sqlite3', 'git', 'fio', 'mkfs.ext4'];
/** A larger factor between the costs at the two sizes is marked. */
const GROWTH_MAX = 2;

const opts = optionsOf(`usage: node dist/bench/applications/index.js [OPTION...]
Needs root, ${PROGRAMS.join(', ')}. A ! marks a cost that more than doubles.
  --only LIST    of the workloads ${[...WORKLOADS.keys()].join(', ')}
  --rounds N     rounds (3)
  --scale N      the larger size, as a multiple of the smaller one (10)`, {
  only: { type: 'string', default: [...WORKLOADS.keys()].join() },
  rounds: { type: 'string', default: '3' }, scale: { type: 'string', default: '10' },
});

interface Sample {
  step: string;
  dir: string;
  scale: number;
  cost: Cost;
}

function bash(script: string, cwd: string): void {
  const { status, stderr } = spawnSync('bash', ['-e', '-o', 'pipefail', '-c', script],
    { cwd, encoding: 'utf8', stdio: ['ignore', 'ignore', 'pipe'] });
  if (status !== 0) throw new Error(`failed in ${cwd}: ${script}\n${stderr.trim()}`);
}

function run(rig: Rig, dir: string, scale: number, { steps, cleanup = '' }: Workload): Sample[] {
  const place = fs.mkdtempSync(join(dir, 'work-'));
  const samples: Sample[] = [];
  try {
    for (const { script, measured } of steps) {
      const work = (): void => { bash(script, place); };
      if (measured === undefined) {
        work();
      } else {
        samples.push({ step: measured.name, dir, scale, cost: measure(rig, measured.ops, work) });
      }
    }
  } finally {
    bash(cleanup, place);
  }

  // The fsync waits for the deletions, which would otherwise count for the next workload.
  bash(`rm -rf '${place}'; sync .`, dir);
  return samples;
}

/** The cost at the smaller and at the larger size. */
function cell(samples: readonly Sample[], dir: string, key: keyof Cost): string {
  const [small = NaN, large = NaN] = [1, Number(opts.scale)].map((scale) =>
    median(samples.filter((s) => s.dir === dir && s.scale === scale).map((s) => s.cost[key])));
  const mark = large > GROWTH_MAX * small ? '!' : ' ';
  return `${Number(small.toPrecision(3))} / ${Number(large.toPrecision(3))}${mark}`;
}

function report(samples: readonly Sample[], ext4: string, scoutfs: string): string {
  const rows = [...new Set(samples.map((s) => s.step))].map((step) => {
    const own = samples.filter((s) => s.step === step);
    return [step, cell(own, ext4, 'elapsedUs'), cell(own, scoutfs, 'elapsedUs'),
      cell(own, scoutfs, 'daemonUs'), cell(own, scoutfs, 'requests')];
  });
  return columns([
    [`size 1 / size ${opts.scale}`, 'ext4 µs', 'scoutfs µs', 'daemon CPU µs', 'requests'],
    ...rows,
  ]);
}

async function main(): Promise<void> {
  const workloads = opts.only.split(',')
    .map((name) => WORKLOADS.get(name) ?? refuse(`--only: there is no workload ${name}`));
  const rig = new Rig('bench');
  process.env['SCOUTFS_RUN_DIR'] = rig.run;
  const [ext4, scoutfs] = [new Ext4Subject(), new ScoutfsSubject(commandsOf())];
  const ext4Dir = join(rig.dir, 'ext4');

  try {
    fs.mkdirSync(ext4Dir);
    await ext4.start(ext4Dir, rig.dir);
    await scoutfs.start(rig.mnt, rig.dir);

    const samples: Sample[] = [];
    for (const make of workloads) {
      for (let i = 0; i < WARM_UP_ROUNDS; i++) run(rig, rig.mnt, 1, make(1, rig.dir));

      for (let i = 0; i < Number(opts.rounds); i++) {
        for (const scale of [1, Number(opts.scale)]) {
          const workload = make(scale, rig.dir);
          samples.push(...[ext4Dir, rig.mnt].flatMap((dir) => run(rig, dir, scale, workload)));
        }
      }
    }
    console.log(report(samples, ext4Dir, rig.mnt));
  } finally {
    await scoutfs.stop();
    await ext4.stop();
    rig.end();
  }
}

if (!(Number(opts.rounds) >= 1)) refuse('--rounds must be at least 1');
if (!(Number(opts.scale) >= 2)) refuse('--scale must be at least 2');
for (const missing of [skipWithoutFuse(), ...PROGRAMS.map(skipWithout)]) {
  if (missing !== false) refuse(missing);
}
failOnSignal();
await main().catch(fail);
