/**
 * Measures `scoutfs archive`: copy and stage against restic and rclone, latencies, scaling and
 * idle cost.
 *
 *   restic   copies, releases and stages 4 KiB files with a folder target, against `restic backup`
 *            and `restic restore`
 *   huge     the same for one file
 *   encrypted  as `restic` and `huge` with an encrypted and compressed target: 4 KiB files of
 *            text, one file of random bytes and one of text
 *   encrypted-huge  only that file of random bytes
 *   encrypted-latency  first read of a released 4 KiB file on such a target, against a plain one
 *   stall    the latency of stat(2) on the mount while `run --once` copies 4 KiB files
 *   small    copies 4 KiB files to Garage: `run --once` (with read-back and catalogue) against
 *            `rclone copy` with its defaults
 *   large    copies one file, reads it back and fetches it: `run --once` and `stage` against
 *            `rclone copy`, `rclone check --download` and `rclone copy`
 *   latency  open and first read of a released 4 KiB file on a folder target, against an online
 *            file after a remount
 *   pass     `run --once` after 1,000 changes in volumes of two sizes; then the idle agent
 *
 * Both tools read from the same scoutfs mount, with cold caches, and write to the same Garage.
 * Their order alternates between rounds, and figures are medians. `small` and `large` start no
 * further round that would end after `--seconds`; the time of `pass` grows with `--files`. Needs
 * root, `restic`, `age-keygen`, `garage` and `rclone` on PATH, and five times `--mib` of space in
 * TMPDIR.
 */
import { spawnSync } from 'node:child_process';
import { randomBytes, randomFillSync } from 'node:crypto';
import * as fs from 'node:fs';
import { resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Garage } from '../../test/lib/garage.js';
import { skipWithoutGarage, startGarage } from '../../test/lib/garage.js';
import { skipWithout, skipWithoutFuse } from '../../test/lib/mounted.js';
import { allThreadsNs, durationMs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns, log } from '../output.js';
import { median } from '../values.js';
import type { Round, Times } from './restic.js';
import { resticRound } from './restic.js';
import type { Cost, Fill } from './tools.js';
import { MIB, SMALL_BYTES, Site, failOnSignal, fillWithText, rclone } from './tools.js';

const USAGE = `node dist/bench/archiver/index.js [--rounds 3]
  [--only restic,huge,encrypted,encrypted-huge,encrypted-latency,stall,small,large,latency,pass]
  [--seconds 100] [--small 10000] [--mib 1024] [--reads 60] [--files 10000,100000]
  [--changes 1000] [--idle 15] [--profile DIR]`;

const opts = optionsOf(USAGE, {
  only: { type: 'string',
    default: 'restic,huge,encrypted,encrypted-latency,stall,small,large,latency,pass' },
  rounds: { type: 'string', default: '3' },
  seconds: { type: 'string', default: '100' },
  small: { type: 'string', default: '10000' },
  mib: { type: 'string', default: '1024' },
  reads: { type: 'string', default: '60' },
  files: { type: 'string', default: '10000,100000' },
  changes: { type: 'string', default: '1000' },
  idle: { type: 'string', default: '15' },
  profile: { type: 'string' },
});
const ROUNDS = Number(opts.rounds);
const MEMORY_MIB_MAX = 512;
/** Long enough for the agent to start, or to fall back to its idle polling interval. */
const SETTLE_MS = 3000;
/** One frame of a format 2 container. */
const NEIGHBOUR_BYTES = 256 * 1024;
const STAT_P99_MS_MAX = 10;
const STAT_PAUSE_MS = 2;
/** A prime. */
const STAT_STRIDE = 7919;

/** The first pass copies every file; the second visits each again, because it got a record. */
const FIRST_PASSES = 2;

const rows = [['measurement', 'scoutfs', 'reference', 'ratio', 'goal', '']];

function count(n: number): string {
  return Math.round(n).toLocaleString('en');
}

function compare(name: string, unit: string, ours: number, reference: number,
  goal?: ['>=' | '<=', number]): void {
  const ratio = ours / reference;
  const text = (n: number): string => `${n >= 100 ? count(n) : n.toPrecision(3)} ${unit}`;
  const isMet = goal === undefined || (goal[0] === '>=' ? ratio >= goal[1] : ratio <= goal[1]);
  rows.push([name, text(ours), text(reference), ratio.toFixed(2), goal?.join(' ') ?? '',
    isMet ? '' : 'missed']);
}

function limit(name: string, unit: string, value: number, max: number): void {
  rows.push([name, `${value.toPrecision(3)} ${unit}`, '', '', `< ${max}`,
    value < max ? '' : 'missed']);
}

function costText({ ms, cpuMs, daemonMs }: Times): string {
  return `${count(ms)} ms (CPU: command ${count(cpuMs)}, daemon ${count(daemonMs)})`;
}

function peakMib(costs: readonly Cost[]): number {
  return Math.max(...costs.map((cost) => cost.peakMib));
}

interface Contest {
  prepare(site: Site): void;
  ours(site: Site): Promise<Cost[]>;
  /** @returns the milliseconds of each step */
  theirs(site: Site, garage: Garage): Promise<number[]>;
}

/** Runs rounds on a fresh volume and server each. @returns median seconds, and peak memory */
async function contest(name: string, dataBytes: number, c: Contest):
Promise<{ ours: number; theirs: number; memory: number; rounds: number }> {
  const [ours, theirs]: [Cost[][], number[][]] = [[], []];
  const startMs = performance.now();
  for (let round = 0; round < ROUNDS; round++) {
    const elapsedMs = performance.now() - startMs;
    if (round > 0 && elapsedMs / round * (round + 1) > Number(opts.seconds) * 1000) break;
    const garage = await startGarage();
    const site = new Site();
    try {
      c.prepare(await site.create(dataBytes, garage.target('scoutfs')));
      for (const turn of [round, round + 1]) {
        site.remount();
        if (turn % 2 === 0) ours.push(await c.ours(site));
        else theirs.push(await c.theirs(site, garage));
      }
    } finally {
      await site.end();
      await garage.stop();
    }
    log(`${name}, round ${round + 1}: scoutfs ${ours.at(-1)?.map(costText).join(' + ')}; rclone ${
      theirs.at(-1)?.map((ms) => `${count(ms)} ms`).join(' + ')}`);
  }
  const seconds = (steps: number[]): number => steps.reduce((a, b) => a + b) / 1000;
  return { ours: median(ours.map((steps) => seconds(steps.map(({ ms }) => ms)))),
    theirs: median(theirs.map(seconds)), memory: peakMib(ours.flat()), rounds: ours.length };
}

/** @param prepare writes the directory `files`, and returns one file of it */
async function againstRestic(what: string, dataBytes: number, prepare: (site: Site) => string,
  { speedups: [copy, stage] = [1, 1], isEncrypted = false }:
  { speedups?: [copy: number, stage: number]; isEncrypted?: boolean }): Promise<void> {
  const rounds: Round[] = [];
  for (let nr = 0; nr < ROUNDS; nr++) {
    const site = new Site();
    try {
      const sample = prepare(await site[isEncrypted ? 'createEncrypted' : 'create'](dataBytes));
      const round = await resticRound(site, 'files', sample, nr % 2 === 0);
      rounds.push(round);
      for (const [step, cost] of Object.entries(round.ours)) log(`${step}: ${costText(cost)}`);
      for (const [step, t] of Object.entries(round.restic)) log(`restic ${step}: ${costText(t)}`);
    } finally {
      await site.end();
    }
  }
  const ours = (step: keyof Round['ours']): number => median(rounds.map((r) => r.ours[step].ms));
  const theirs = (step: keyof Round['restic']): number =>
    median(rounds.map((r) => r.restic[step].ms));
  const goal = (speedup: number): ['<=', number] => ['<=', Number((1 / speedup).toFixed(3))];
  compare(`copy ${what} (restic backup)`, 'ms', ours('copy'), theirs('backup'), goal(copy));
  compare('  stage (restic restore)', 'ms', ours('stage'), theirs('restore'), goal(stage));
  compare('  release (our copy)', 'ms', ours('release'), ours('copy'),
    isEncrypted ? undefined : goal(1));
  const storedMib = (by: keyof Round['storedBytes']): number =>
    median(rounds.map((r) => r.storedBytes[by])) / MIB;
  if (isEncrypted) compare('  stored (restic)', 'MiB', storedMib('ours'), storedMib('restic'));
  limit('  peak memory', 'MiB', peakMib(rounds.flatMap((r) => Object.values(r.ours))),
    MEMORY_MIB_MAX);
}

function smallFilesOf(fill: Fill): (site: Site) => string {
  return (site) => {
    site.writeSmallFiles(Number(opts.small), fill);
    return site.smallFile(Number(opts.small) - 1);
  };
}

function largeFileOf(fill: Fill): (site: Site) => string {
  return (site) => {
    fs.mkdirSync(site.path('files'));
    site.writeLargeFile(site.path('files', 'large'), Number(opts.mib), fill);
    return site.path('files', 'large');
  };
}

function restic(): Promise<void> {
  const files = Number(opts.small);
  return againstRestic(`${count(files)} files of 4 KiB`, files * SMALL_BYTES,
    smallFilesOf(randomFillSync), { speedups: [1.1, 1.3] });
}

function huge(): Promise<void> {
  const mib = Number(opts.mib);
  return againstRestic(`one file of ${count(mib)} MiB`, mib * MIB, largeFileOf(randomFillSync),
    { speedups: [1.8, 1.8] });
}

async function encrypted(): Promise<void> {
  const files = Number(opts.small);
  await againstRestic(`${count(files)} text files of 4 KiB, encrypted`, files * SMALL_BYTES,
    smallFilesOf(fillWithText), { isEncrypted: true });
  await encryptedHuge();
  await encryptedHuge('text', fillWithText);
}

function encryptedHuge(kind = 'random bytes', fill: Fill = randomFillSync): Promise<void> {
  const mib = Number(opts.mib);
  return againstRestic(`${count(mib)} MiB of ${kind}, encrypted`, mib * MIB, largeFileOf(fill),
    { speedups: [1.1, 1.1], isEncrypted: true });
}

/** Each stat(2) is of another name, so that the kernel has to ask the daemon. */
async function stall(): Promise<void> {
  const files = Number(opts.small);
  const site = new Site();
  try {
    (await site.create(files * SMALL_BYTES)).writeSmallFiles(files);
    site.remount();
    let isCopying = true as boolean;
    const copy = site.archive('run', '--once').finally(() => { isCopying = false; });
    copy.catch(() => undefined);
    const samplesMs: number[] = [];
    for (let nr = 0; isCopying; nr++) {
      await sleep(STAT_PAUSE_MS);
      samplesMs.push(durationMs(() => fs.statSync(site.smallFile(nr * STAT_STRIDE % files))));
    }
    await copy;
    samplesMs.sort((a, b) => a - b);
    limit(`p99 of stat(2) during the copy (n=${samplesMs.length})`, 'ms',
      samplesMs[Math.floor(0.99 * samplesMs.length)] ?? NaN, STAT_P99_MS_MAX);
  } finally {
    await site.end();
  }
}

async function small(): Promise<void> {
  const files = Number(opts.small);
  const result = await contest('small', files * SMALL_BYTES, {
    prepare: (site) => { site.writeSmallFiles(files); },
    async ours(site) {
      const cost = await site.archive('run', '--once');
      const last = site.smallFile(files - 1);
      await site.archive('release', last);
      site.expectOffline(last, true);
      await site.archive('stage', last);
      return [cost];
    },
    theirs: async (site, garage) =>
      [await rclone(garage, 'copy', site.path('files'), `remote:${garage.bucket}/rclone`)],
  });
  compare(`copy ${count(files)} files of 4 KiB (rclone; n=${result.rounds})`, 'files/s',
    files / result.ours, files / result.theirs, ['>=', 3]);
  limit('  peak memory', 'MiB', result.memory, MEMORY_MIB_MAX);
}

async function large(): Promise<void> {
  const mib = Number(opts.mib);
  const result = await contest('large', mib * MIB, {
    prepare(site) {
      fs.mkdirSync(site.path('large'));
      site.writeLargeFile(site.path('large', 'file'), mib);
    },
    async ours(site) {
      const file = site.path('large', 'file');
      const copy = await site.archive('run', '--once');
      await site.archive('release', file);
      site.expectOffline(file, true);
      const stage = await site.archive('stage', file);
      site.expectOffline(file, false);
      return [copy, stage];
    },
    async theirs(site, garage) {
      const [local, remote] = [site.path('large'), `remote:${garage.bucket}/rclone`];
      const steps = [await rclone(garage, 'copy', local, remote),
        await rclone(garage, 'check', '--download', local, remote),
        await rclone(garage, 'copy', remote, site.path('fetched'))];
      fs.rmSync(site.path('fetched'), { recursive: true });
      return steps;
    },
  });
  compare(`copy, verify and stage ${count(mib)} MiB (rclone; n=${result.rounds})`, 'MiB/s',
    mib / result.ours, mib / result.theirs, ['>=', 0.7]);
  limit('  peak memory', 'MiB', result.memory, MEMORY_MIB_MAX);
}

function firstByteMs(path: string): number {
  const startMs = performance.now();
  const fd = fs.openSync(path, 'r');
  const bytes = fs.readSync(fd, Buffer.alloc(1));
  const ms = performance.now() - startMs;
  fs.closeSync(fd);
  if (bytes !== 1) throw new Error(`${path} is empty`);
  return ms;
}

async function latency(): Promise<void> {
  const reads = Number(opts.reads);
  const idleReads = Math.min(reads, 7);
  const site = new Site();
  try {
    await site.create(0);
    // The agent stages the rest of a container after three reads, so each has only two files.
    const name = (kind: string, nr: number): string => site.path(`${kind}-${nr}`);
    const all = Array.from({ length: reads + idleReads }, (_, nr) => nr);
    for (const nr of all) {
      for (const kind of ['online', 'released']) {
        fs.writeFileSync(name(kind, nr), randomBytes(SMALL_BYTES));
      }
      if (nr % 2 === 1) await site.archive('copy', name('released', nr - 1), name('released', nr));
    }
    await site.archive('run', '--once');
    await site.archive('release', ...all.map((nr) => name('released', nr)));
    site.expectOffline(name('released', reads), true);
    site.remount();
    site.startAgent();
    const [online, released]: [number[], number[]] = [[], []];
    // Descending, so that the daemon's read-ahead for small files does not apply.
    for (const [i, nr] of all.reverse().entries()) {
      if (i === 0 || i >= reads) await sleep(SETTLE_MS + i * 13 % 100);
      online.push(firstByteMs(name('online', nr)));
      released.push(firstByteMs(name('released', nr)));
    }
    compare('first byte of a released file (online, cold)', 'ms',
      median(released.slice(0, reads)), median(online.slice(0, reads)), ['<=', 30]);
    compare('  when the agent was idle', 'ms', median(released.slice(reads)),
      median(online.slice(reads)));
  } finally {
    await site.end();
  }
}

/**
 * Each file that is read has its own container, because the agent stages the rest of a container
 * after three reads. Its neighbours fill the frames that must be decoded with it.
 */
async function encryptedLatency(): Promise<void> {
  const reads = Number(opts.reads);
  const [plain, encoded] = [new Site(), new Site()];
  const sample = (site: Site, nr: number): string => site.path(`${nr}`, 'b-sample');
  const all = Array.from({ length: reads }, (_, nr) => nr);
  try {
    await plain.create(reads * MIB);
    await encoded.createEncrypted(reads * MIB);
    for (const site of [plain, encoded]) {
      for (const nr of all) {
        fs.mkdirSync(site.path(`${nr}`));
        for (const [name, bytes] of [['a', NEIGHBOUR_BYTES + nr * SMALL_BYTES],
          ['b-sample', SMALL_BYTES], ['c', NEIGHBOUR_BYTES]] as const) {
          fs.writeFileSync(site.path(`${nr}`, name), fillWithText(Buffer.alloc(bytes)));
        }
        await site.archive('copy', site.path(`${nr}`));
      }
      await site.archive('run', '--once');
      await site.archive('release', ...all.map((nr) => sample(site, nr)));
      for (const nr of all) site.expectOffline(sample(site, nr), true);
      site.remount();
    }
    for (const site of [plain, encoded]) site.startAgent();
    await sleep(SETTLE_MS);
    const [plainMs, encodedMs]: [number[], number[]] = [[], []];
    for (const nr of all.reverse()) {
      for (const turn of [nr, nr + 1]) {
        if (turn % 2 === 0) plainMs.push(firstByteMs(sample(plain, nr)));
        else encodedMs.push(firstByteMs(sample(encoded, nr)));
      }
    }
    compare('first byte of a released file, encrypted (plain)', 'ms', median(encodedMs),
      median(plainMs), ['<=', 2]);
  } finally {
    for (const site of [plain, encoded]) await site.end();
  }
}

interface Sized {
  files: number;
  site: Site;
  /** FIRST_PASSES, and then one per round. */
  costs: Cost[];
}

async function idle(volumes: readonly Sized[]): Promise<void> {
  // Files that the last pass copied are due for their second visit, which is not idle time.
  for (const { site } of volumes) await site.archive('run', '--once');
  const pids = volumes.map(({ site }) => site.startAgent());
  await sleep(SETTLE_MS);
  const before = pids.map(allThreadsNs);
  await sleep(Number(opts.idle) * 1000);
  for (const [i, { files, costs }] of volumes.entries()) {
    const pid = pids[i] ?? 0;
    const percent = (allThreadsNs(pid) - (before[i] ?? 0)) / 1e7 / Number(opts.idle);
    const kib = /VmHWM:\s*(\d+)/.exec(fs.readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1];
    limit(`idle agent, ${count(files)} files`, '% CPU', percent, 1);
    limit('  peak memory, all passes', 'MiB', Math.max(Number(kib) / 1024, peakMib(costs)),
      MEMORY_MIB_MAX);
  }
}

async function pass(): Promise<void> {
  const changes = Number(opts.changes);
  const volumes: Sized[] = [];
  try {
    for (const files of opts.files.split(',').map(Number)) {
      const volume: Sized = { files, site: new Site(), costs: [] };
      volumes.push(volume);
      (await volume.site.create(files * SMALL_BYTES)).writeSmallFiles(files);
      for (let i = 0; i < FIRST_PASSES; i++) {
        volume.costs.push(await volume.site.archive('run', '--once'));
      }
      log(`pass: copied ${count(files)} files in ${volume.costs.map(costText).join(' + ')}`);
    }
    for (let round = 0; round < ROUNDS; round++) {
      for (const { files, site, costs } of volumes) {
        for (let i = 0; i < changes; i++) {
          fs.writeFileSync(site.smallFile((Math.floor(i * files / changes) + round) % files),
            randomBytes(SMALL_BYTES));
        }
        site.sync();
        costs.push(await site.archive('run', '--once'));
      }
    }
    const [least, ...others] = volumes;
    const typical = (volume: Sized | undefined, of: 'ms' | 'cpuMs'): number =>
      median(volume?.costs.slice(FIRST_PASSES).map((cost) => cost[of]) ?? []);
    for (const volume of others) {
      compare(`pass over ${count(changes)} changes, ${count(volume.files)} files (${
        count(least?.files ?? 0)})`, 'ms', typical(volume, 'ms'), typical(least, 'ms'),
      ['<=', 1.3]);
      compare('  CPU time of the agent', 'ms', typical(volume, 'cpuMs'), typical(least, 'cpuMs'));
    }
    await idle(volumes);
  } finally {
    for (const { site } of volumes) await site.end();
  }
}

const PARTS = new Map([restic, huge, encrypted, stall, small, large, latency, pass]
  .map((part) => [part.name, part])).set('encrypted-latency', encryptedLatency)
  .set('encrypted-huge', encryptedHuge);
const parts = opts.only.split(',').map((name) => PARTS.get(name) ?? refuse(`no part '${name}'`));
const usesGarage = parts.includes(small) || parts.includes(large);
const usesRestic = [restic, huge, encrypted, encryptedHuge].some((part) => parts.includes(part));
const usesAge = [encrypted, encryptedHuge, encryptedLatency].some((part) => parts.includes(part));
const missing = [skipWithoutFuse(), usesGarage && skipWithoutGarage(),
  usesAge && skipWithout('age-keygen'),
  usesGarage && spawnSync('rclone', ['version']).status !== 0 && 'rclone is not on PATH',
  usesRestic && spawnSync('restic', ['version']).status !== 0 && 'restic is not on PATH']
  .find((reason) => reason !== false);
if (missing !== undefined) refuse(missing);
if (opts.profile !== undefined) Site.profileDir = resolve(opts.profile);
failOnSignal();
try {
  for (const part of parts) await part();
} finally {
  process.stdout.write(`${columns(rows)}\n`);
}
