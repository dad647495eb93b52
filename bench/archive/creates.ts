/**
 * Measures how the cost of creating a file scales with the number of files in the volume.
 *
 * Volumes of different sizes are mounted at the same time and measured in turn, so their figures
 * are comparable even on a busy machine. Each round creates files in a new directory and in an
 * existing one.
 *
 * `us` is the median latency of a create. `cpu us` is the CPU time of all daemon threads per
 * create, including commits and merges. `MiB` is the daemon's RSS at the end. DIR keeps the volumes
 * for later runs. Needs root.
 */
import { closeSync, mkdirSync, openSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Rig } from '../../test/lib/mounted.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { tempDir } from '../../test/lib/shared.js';
import { allThreadsNs } from '../measure.js';
import { optionsOf } from '../options.js';
import { columns, fail } from '../output.js';
import { median } from '../values.js';
import { PER_DIR, mountVolume } from './volume.js';

const FILES_PER_ROUND = 500;
/** Warm-up rounds, for JIT compilation and the first block reads. */
const WARM_UP = 6;

const USAGE = `node dist/bench/archive/creates.js [--files 10000,1000000] [--rounds 40]
  [--volumes DIR]`;

const opts = optionsOf(USAGE, {
  files: { type: 'string', default: '10000,1000000' },
  rounds: { type: 'string', default: '40' },
  volumes: { type: 'string' },
});

interface Subject {
  files: number;
  rig: Rig;
  /** Latency of each create, in microseconds. */
  us: number[];
  /** CPU time per create, for each round. */
  cpuUs: number[];
}

function make(dir: string, round: number, us: number[]): void {
  for (let i = 0; i < FILES_PER_ROUND; i++) {
    const startNs = process.hrtime.bigint();
    const fd = openSync(join(dir, `new-${round}-${i}`), 'wx');
    us.push(Number(process.hrtime.bigint() - startNs) / 1000);
    closeSync(fd);
  }
}

/** Creates files in a new directory, and in an existing one that no earlier round used. */
function creates({ files, rig, us, cpuUs }: Subject, round: number): void {
  const fresh = join(rig.mnt, `round-${round}`);
  mkdirSync(fresh);
  const beforeNs = allThreadsNs(rig.daemonPid);
  make(fresh, round, us);
  make(join(rig.mnt, String((round * 7) % (files / PER_DIR))), round, us);
  cpuUs.push((allThreadsNs(rig.daemonPid) - beforeNs) / 1000 / (2 * FILES_PER_ROUND));
}

function mean(numbers: readonly number[]): number {
  return numbers.reduce((sum, n) => sum + n, 0) / numbers.length;
}

function residentMib(rig: Rig): number {
  const status = readFileSync(`/proc/${rig.daemonPid}/status`, 'utf8');
  return Number(/^VmRSS:\s*(\d+)/m.exec(status)?.[1]) / 1024;
}

function table(subjects: readonly Subject[]): string {
  const [least] = subjects;
  return columns([['files', 'us', 'ratio', 'cpu us', 'ratio', 'MiB'],
    ...subjects.map(({ files, rig, us, cpuUs }) => [
      files.toLocaleString('en'),
      median(us).toFixed(0), (median(us) / median(least?.us ?? [])).toFixed(2),
      mean(cpuUs).toFixed(0), (mean(cpuUs) / mean(least?.cpuUs ?? [])).toFixed(2),
      residentMib(rig).toFixed(0)])]);
}

async function main(): Promise<void> {
  const { dir, remove } = tempDir('scoutfs-bench');
  const subjects: Subject[] = [];
  try {
    for (const files of opts.files.split(',').map(Number)) {
      const rig = await mountVolume(files, opts.volumes ?? dir);
      subjects.push({ files, rig, us: [], cpuUs: [] });
    }
    for (let round = 0; round < WARM_UP + Number(opts.rounds); round++) {
      for (const s of subjects) {
        if (round === WARM_UP) s.us.length = s.cpuUs.length = 0;
        creates(s, round);
      }
    }
    process.stdout.write(`${table(subjects)}\n`);
  } finally {
    for (const { rig } of subjects) rig.end();
    remove();
  }
}

const missing = skipWithoutFuse();
if (missing === false) await main();
else fail(missing);
