/**
 * Measures how an archive agent's queries scale with the number of files in the volume.
 *
 * Volumes of different sizes are mounted at the same time, and 1,000 files are changed in each. A C
 * program (`caller.c`) then queries each volume in turn through ioctls: for the changed files, for
 * all files, and for the 100 files that have a certain xattr.
 *
 * The volumes are created first; the largest takes some minutes. DIR keeps them for later runs.
 * `--room` is the number of inodes per ioctl. Times are medians. `cpu` is the daemon's CPU time per
 * query, which other load on the machine hardly affects. `--first` adds the first query after
 * mounting, with cold caches. Needs root and a C compiler.
 */
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import type { Rig } from '../../test/lib/mounted.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir, tempDir } from '../../test/lib/shared.js';
import { allThreadsNs } from '../measure.js';
import { optionsOf } from '../options.js';
import { columns, fail } from '../output.js';
import { TAGGED_FILES, mountVolume } from './volume.js';

const CHANGES = 1000;
/** Warm-up runs of each query. */
const WARM_UP = 3;

const USAGE = `node dist/bench/archive/index.js [--files 10000,100000,1000000] [--rounds 15]
  [--room 16384] [--volumes DIR] [--first]`;

const opts = optionsOf(USAGE, {
  files: { type: 'string', default: '10000,100000,1000000' },
  rounds: { type: 'string', default: '15' },
  room: { type: 'string', default: '16384' },
  volumes: { type: 'string' },
  first: { type: 'boolean', default: false },
});

interface Query {
  name: string;
  /** Arguments of the caller, without the repeat count. */
  args: (v: Volume) => string[];
  inodes: (files: number) => number;
  /** Repeat count per run of the caller. */
  times: number;
}

const QUERIES: readonly Query[] = [
  { name: '1,000 changes', inodes: () => CHANGES, times: 10,
    args: (v) => ['walk', v.rig.mnt, v.seq, opts.room] },
  { name: 'all files', inodes: (files) => files, times: 1,
    args: (v) => ['walk', v.rig.mnt, '0', opts.room] },
  { name: `${TAGGED_FILES} by xattr`, inodes: () => TAGGED_FILES, times: 10,
    args: (v) => ['search', v.rig.mnt, 'scoutfs.srch.some'] },
];

/** Measurements of one query on one volume, in milliseconds. */
class Timings {
  firstMs = NaN;
  cpuMs = 0;
  readonly ms: number[] = [];

  restart(): void {
    this.cpuMs = 0;
    this.ms.length = 0;
  }

  get medianMs(): number {
    return [...this.ms].sort((a, b) => a - b)[Math.floor((this.ms.length - 1) / 2)] ?? NaN;
  }
}

/** A mounted volume. */
class Volume {
  /** The last seq before the changes. */
  seq = '';
  readonly timings = new Map<Query, Timings>();

  constructor(readonly files: number, readonly rig: Rig, private readonly caller: string) {}

  /** Changes files, then runs each query for the first time. */
  change(): void {
    const { rig, files } = this;
    this.seq = /^seq (\d+)$/m.exec(this.run('sync', rig.mnt))?.[1] ?? '';
    this.run('touch', rig.mnt, String(files), String(CHANGES));
    for (const query of QUERIES) {
      if (opts.first) {
        rig.umount();
        rig.mount();
      }
      const timings = new Timings();
      this.timings.set(query, timings);
      this.measure(query, 1);
      if (opts.first) timings.firstMs = timings.ms[0] ?? NaN;
    }
    // Warm up: JIT compilation and the daemon's caches.
    for (const query of QUERIES) this.measure(query, WARM_UP * query.times);
    for (const timings of this.timings.values()) timings.restart();
  }

  measure(query: Query, times: number): void {
    const timings = this.timings.get(query);
    const beforeNs = allThreadsNs(this.rig.daemonPid);
    const lines = this.run(...query.args(this), String(times)).matchAll(/^(\d+) (\d+)$/gm);
    if (timings === undefined) return;
    timings.cpuMs += (allThreadsNs(this.rig.daemonPid) - beforeNs) / 1e6;
    for (const [, nr, us] of lines) {
      if (Number(nr) !== query.inodes(this.files)) throw new Error(`${query.name}: ${nr}`);
      timings.ms.push(Number(us) / 1000);
    }
  }

  private run(...args: string[]): string {
    return execFileSync(this.caller, args, { encoding: 'utf8' });
  }
}

function table(volumes: readonly Volume[]): string {
  const head = ['query', 'files', 'ms', 'ratio', 'cpu ms', 'inodes/s', 'first ms'];
  const rows = QUERIES.flatMap((query) => volumes.map((v, i) => {
    const { medianMs, cpuMs, ms, firstMs } = v.timings.get(query) ?? new Timings();
    const least = volumes[0]?.timings.get(query)?.medianMs ?? NaN;
    const inodes = query.inodes(v.files);
    return [i === 0 ? query.name : '', v.files.toLocaleString('en'), medianMs.toFixed(1),
      query.inodes(0) === 0 ? '' : (medianMs / least).toFixed(2),
      (cpuMs / ms.length).toFixed(1), Math.round(inodes / medianMs * 1000).toLocaleString('en'),
      Number.isNaN(firstMs) ? '-' : firstMs.toFixed(0)];
  }));
  return columns([head, ...rows]);
}

async function main(): Promise<void> {
  const { dir, remove } = tempDir('scoutfs-bench');
  const volumes: Volume[] = [];
  try {
    const caller = join(dir, 'caller');
    execFileSync('cc', ['-O2', '-o', caller, join(repoDir, 'bench/archive/caller.c')]);
    const kept = opts.volumes ?? dir;
    for (const files of opts.files.split(',').map(Number)) {
      volumes.push(new Volume(files, await mountVolume(files, kept), caller));
    }
    for (const v of volumes) v.change();
    for (let round = 0; round < Number(opts.rounds); round++) {
      for (const q of QUERIES) for (const v of volumes) v.measure(q, q.times);
    }
    process.stdout.write(`${table(volumes)}\n`);
  } finally {
    for (const { rig } of volumes) rig.end();
    remove();
  }
}

const missing = skipWithoutFuse();
if (missing === false) await main();
else fail(missing);
