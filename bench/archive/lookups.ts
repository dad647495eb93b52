/**
 * Measures how long a lookup waits while the daemon runs batch calls on files of 4 KiB.
 *
 * A C program (`caller.c`) stats one name about once a millisecond. Meanwhile this process
 * describes, records, releases and stages all files, round after round. `--beside` names the
 * `scoutfs.js` of another build, whose daemon takes turns with ours on a volume of its own.
 *
 * Both daemons get the same load. Files are requested at `--rate` per second, in pages like those
 * of an agent; with 0, as fast as the daemon answers. A faster daemon then has the same pauses
 * (garbage collection, commits) in less time, which raises its percentiles. Lookups are due at
 * fixed times, so a long pause counts for every lookup that it delays.
 *
 * Latencies are in microseconds. `idle` shows the noise of the machine. `cpu us` is the CPU time of
 * all daemon threads per file. Needs root and a C compiler.
 */
import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, statSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BatchStatus, Expected } from '../../host/api/batch.js';
import type { Filesystem } from '../../host/index.js';
import { openFilesystem } from '../../host/index.js';
import { Rig, skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import { allThreadsNs } from '../measure.js';
import { optionsOf } from '../options.js';
import { columns, fail } from '../output.js';
import { quantile } from '../values.js';

const DATA = Buffer.alloc(4096, 'data');
const PAGE_FILES = 1000;
/** Per page. */
const IDLE_MS = 40;
/** Warm-up rounds, for JIT compilation and the first block reads. */
const WARM_UP = 2;
const PROBED = 'probed';

const USAGE = `node dist/bench/archive/lookups.js [--files 5000] [--rounds 20] [--rate 20000]
  [--beside scoutfs.js]`;

const opts = optionsOf(USAGE, {
  files: { type: 'string', default: '5000' },
  rounds: { type: 'string', default: '20' },
  rate: { type: 'string', default: '20000' },
  beside: { type: 'string' },
});

type Batch = (mount: Filesystem, files: Expected[], round: number) => Promise<BatchStatus[]>;

const BATCHES: Record<string, Batch> = {
  idle: () => sleep(IDLE_MS, []),
  describe: (mount, files) => mount.describeInodes(files.map((f) => f.ino)),
  'describe with data': (mount, files) =>
    mount.describeInodes(files.map((f) => f.ino), { dataBytesMax: DATA.length }),
  record: (mount, files, round) => {
    const set = [{ name: Buffer.from('scoutfs.hide.bench'), value: Buffer.alloc(300, round) }];
    return mount.recordInodes(files.map((f) => ({ set, ...f })));
  },
  release: (mount, files) => mount.releaseInodes(files),
  stage: (mount, files) => mount.stageInodes(files.map((f) => ({ data: DATA, ...f }))),
};

interface Subject {
  name: string;
  rig: Rig;
  files: Expected[];
  /** By the name of the batch. */
  results: Map<string, { us: number[]; cpuNs: number }>;
}

const nowUs = (): number => Number(process.hrtime.bigint() / 1000n);

/** Leaves the files out of the kernel's caches, as an agent finds old files. */
async function populate({ rig, files }: Subject): Promise<void> {
  await rig.mkfs();
  rig.mount();
  writeFileSync(join(rig.mnt, PROBED), '');
  mkdirSync(join(rig.mnt, 'files'));
  const inos = Array.from({ length: Number(opts.files) }, (_, i) => {
    const path = join(rig.mnt, 'files', String(i));
    writeFileSync(path, DATA);
    return statSync(path, { bigint: true }).ino;
  });
  rig.umount();
  rig.mount();

  await using mount = await openFilesystem(rig.mnt);
  for (const { ino, inode } of await mount.describeInodes(inos)) {
    files.push({ ino, dataVersion: inode?.dataVersion ?? 0n });
  }
}

/** Runs a batch on all files, a page at a time. A daemon that falls behind the rate gets no pause. */
async function runPages(files: Expected[], run: (page: Expected[]) => Promise<BatchStatus[]>):
Promise<BatchStatus | undefined> {
  const [fromUs, rate] = [nowUs(), Number(opts.rate)];
  for (let done = 0; done < files.length;) {
    const page = files.slice(done, done + PAGE_FILES);
    const refused = (await run(page)).find(({ errno }) => errno !== null);
    if (refused !== undefined) return refused;

    done += page.length;
    const pauseMs = rate === 0 ? 0 : (fromUs + done / rate * 1e6 - nowUs()) / 1000;
    if (pauseMs > 0) await sleep(pauseMs);
  }
  return undefined;
}

async function runRound({ rig, files, results }: Subject, caller: string, round: number):
Promise<void> {
  await using mount = await openFilesystem(rig.mnt);
  const prober = spawn(caller, ['stat', rig.mnt, PROBED], { stdio: ['pipe', 'pipe', 'inherit'] });
  const output = text(prober.stdout);
  const spans = [];
  try {
    for (const [name, batch] of Object.entries(BATCHES)) {
      const beforeNs = allThreadsNs(rig.daemonPid);
      const fromUs = nowUs();
      const refused = await runPages(files, (page) => batch(mount, page, round));
      if (refused !== undefined) throw new Error(`${name}: inode ${refused.ino}: ${refused.errno}`);
      spans.push({ name, fromUs, toUs: nowUs(), cpuNs: allThreadsNs(rig.daemonPid) - beforeNs });
    }
  } finally {
    prober.stdin.end();
  }

  const calls = [...(await output).matchAll(/^(\d+) (\d+)$/gm)]
    .map(([, startUs, us]) => ({ startUs: Number(startUs), us: Number(us) }));
  if (round < WARM_UP) return;

  for (const { name, fromUs, toUs, cpuNs } of spans) {
    const result = results.get(name) ?? { us: [], cpuNs: 0 };
    result.cpuNs += cpuNs;
    for (const { startUs, us } of calls) if (startUs >= fromUs && startUs < toUs) result.us.push(us);
    results.set(name, result);
  }
}

function table(subjects: readonly Subject[]): string {
  const rows = Object.keys(BATCHES).flatMap((batch) => subjects.map(({ name, results }, i) => {
    const { us = [], cpuNs = NaN } = results.get(batch) ?? {};
    const cpuUs = cpuNs / 1000 / Number(opts.files) / Number(opts.rounds);
    return [i === 0 ? batch : '', name, String(us.length),
      ...[0.5, 0.9, 0.99].map((part) => String(quantile(us, part))),
      batch === 'idle' ? '' : cpuUs.toFixed(1)];
  }));
  return columns([['batch', 'daemon', 'lookups', 'p50', 'p90', 'p99', 'cpu us'], ...rows]);
}

async function main(): Promise<void> {
  const subjects: Subject[] = [];
  const add = (name: string): Rig => {
    const rig = new Rig('bench');
    subjects.push({ name, rig, files: [], results: new Map() });
    return rig;
  };

  try {
    const caller = join(add('ours').dir, 'caller');
    if (opts.beside !== undefined) add('beside').program = resolve(opts.beside);
    execFileSync('cc', ['-O2', '-o', caller, join(repoDir, 'bench/archive/caller.c')]);

    for (const subject of subjects) await populate(subject);
    for (let round = 0; round < WARM_UP + Number(opts.rounds); round++) {
      for (const subject of subjects) await runRound(subject, caller, round);
    }
    process.stdout.write(`${table(subjects)}\n`);
  } finally {
    for (const { rig } of subjects) rig.end();
  }
}

const missing = skipWithoutFuse();
if (missing === false) await main();
else fail(missing);
