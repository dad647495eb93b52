/**
 * Measures what the mount's checks of archived data cost, beside a mount with `verify_data=0`.
 *
 * The volumes are filled, archived and mounted again. Each round then uses files of its own on both
 * mounts in turn, so that it meets cold caches and compiled code. The figures are medians over the
 * rounds, and a ratio is that of speeds. Released files get means, because the agent stages ahead
 * for later rounds. Needs root.
 */
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import { dropCachedPages } from '../../host/env/os/directory_io.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { allThreadsNs, durationMs } from '../measure.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { median } from '../values.js';
import { MIB, SMALL_BYTES, Site, failOnSignal } from './tools.js';

const opts = optionsOf(`usage: node dist/bench/archiver/checks.js [OPTION...]
  --rounds N     rounds (15)
  --mib N        size of a large file (64)
  --files N      small files in a round (400)
  --build DIR    compare with another built source tree instead`, {
  rounds: { type: 'string', default: '15' }, mib: { type: 'string', default: '64' },
  files: { type: 'string', default: '400' }, build: { type: 'string' },
});

const WARM_UP_ROUNDS = 4;
const ROUNDS = WARM_UP_ROUNDS + Number(opts.rounds);
const FILES = Number(opts.files);
const LARGE_MIB = Number(opts.mib);
const RANDOM_MIB = 32;
const RANDOM_READS = 1000;
const OVERWRITES = 10;
/** Too large for a batch call, and too small for a move. */
const MEDIUM_BYTES = 512 << 10;
const MEDIUM_FILES = 32;
/** As cat(1) reads. */
const buffer = Buffer.alloc(128 << 10);

interface Row {
  name: string;
  /** What one round does, in the row's unit. */
  count: number;
  /** The files of a round. */
  paths(site: Site, round: number): string[];
  use(path: string): void;
}

interface Result {
  ms: number;
  cpuMs: number;
  readBytes: number;
}

function readAll(path: string): void {
  const fd = fs.openSync(path, 'r');
  while (fs.readSync(fd, buffer) > 0);
  fs.closeSync(fd);
}

function readRandom(path: string): void {
  const fd = fs.openSync(path, 'r+');
  const blocks = RANDOM_MIB * MIB / SMALL_BYTES;
  for (let nr = 0; nr < RANDOM_READS; nr++) {
    fs.readSync(fd, buffer, 0, SMALL_BYTES, nr * 2711 % blocks * SMALL_BYTES);
  }
  fs.closeSync(fd);
}

function overwrite(path: string): void {
  const fd = fs.openSync(path, 'r+');
  fs.writeSync(fd, buffer, 0, SMALL_BYTES, 0);
  fs.closeSync(fd);
}

/** The small files of a round, in one of three sets. */
const small = (set: number, count = FILES) => (site: Site, round: number): string[] =>
  Array.from({ length: count }, (_, nr) => site.smallFile((set * ROUNDS + round) * FILES + nr));
const large = (name: string) => (site: Site, round: number): string[] =>
  [site.path(`${name}${round}`)];
const medium = (site: Site, round: number): string[] =>
  Array.from({ length: MEDIUM_FILES }, (_, nr) => site.path(`medium${1000 + round}.${100 + nr}`));

const [archived, changed, plain] = [small(0), small(1, OVERWRITES), small(2)];
const ROWS: Row[] = [
  { name: '4 KiB files without a copy', count: FILES, paths: plain, use: readAll },
  { name: '4 KiB files, first read', count: FILES, paths: archived, use: readAll },
  { name: '4 KiB files, second read', count: FILES, paths: archived, use: readAll },
  { name: 'MiB without a copy', count: LARGE_MIB, paths: large('plain'), use: readAll },
  { name: 'MiB, first pass', count: LARGE_MIB, paths: large('large'), use: readAll },
  { name: 'MiB, second pass', count: LARGE_MIB, paths: large('large'), use: readAll },
  { name: 'Random reads of 4 KiB', count: RANDOM_READS, paths: large('random'), use: readRandom },
  { name: 'First overwrites of 4 KiB files', count: OVERWRITES, paths: changed, use: overwrite },
];
const RELEASED_ROWS: Row[] = [
  { name: 'Released MiB', count: LARGE_MIB, paths: large('large'), use: readAll },
  { name: 'Released 512 KiB files', count: MEDIUM_FILES, paths: medium, use: readAll },
  { name: 'Released 4 KiB files', count: FILES, paths: archived, use: readAll },
];

const rounds = Array.from({ length: ROUNDS }, (_, round) => round);

async function fill(site: Site, options: string): Promise<void> {
  await site.mountNew(4096 * MIB + 4 * ROUNDS * LARGE_MIB * MIB);
  await site.init('after: 1h');
  site.writeSmallFiles(3 * ROUNDS * FILES);
  for (const round of rounds) {
    for (const path of medium(site, round)) fs.writeFileSync(path, randomBytes(MEDIUM_BYTES));
    site.writeLargeFile(site.path(`plain${round}`), LARGE_MIB);
    site.writeLargeFile(site.path(`large${round}`), LARGE_MIB);
    site.writeLargeFile(site.path(`random${round}`), RANDOM_MIB);
  }

  const copied = [archived, changed, medium, large('large'), large('random')];
  await site.archive('copy', ...copied.flatMap((paths) => rounds.flatMap((n) => paths(site, n))));
  site.rig.umount();
  site.rig.mount(options);
}

async function dropPages(path: string): Promise<void> {
  await using file = await fs.promises.open(path, 'r');
  await dropCachedPages(file.fd);
}

function deviceBytes({ rig }: Site): number {
  const io = fs.readFileSync(`/proc/${rig.daemonPid}/io`, 'utf8');
  return Number(/^read_bytes: (\d+)/m.exec(io)?.[1]);
}

function meanOf(results: readonly Result[]): Result {
  const mean = (key: keyof Result): number =>
    results.reduce((sum, result) => sum + result[key], 0) / results.length;
  return { ms: mean('ms'), cpuMs: mean('cpuMs'), readBytes: mean('readBytes') };
}

async function measure(row: Row, sites: readonly Site[]): Promise<string[]> {
  const results = sites.map(() => [] as Result[]);
  for (const round of rounds) {
    for (const site of round % 2 === 0 ? sites : sites.toReversed()) {
      const paths = row.paths(site, round);
      const [beforeNs, beforeBytes] = [allThreadsNs(site.rig.daemonPid), deviceBytes(site)];
      const ms = durationMs(() => { for (const path of paths) row.use(path); });
      const cpuMs = (allThreadsNs(site.rig.daemonPid) - beforeNs) / 1e6;
      const readBytes = deviceBytes(site) - beforeBytes;

      if (round >= WARM_UP_ROUNDS) results[sites.indexOf(site)]?.push({ ms, cpuMs, readBytes });
      for (const path of paths) await dropPages(path);
    }
  }

  const summaries = RELEASED_ROWS.includes(row) ? results.map((each) => [meanOf(each)]) : results;
  const [ours = [], theirs = []] = summaries;
  const both = (figure: (result: Result) => number): string =>
    summaries.map((each) => Number(median(each.map(figure)).toPrecision(3))).join(' / ');
  return [row.name, both(({ ms }) => row.count * 1000 / ms),
    median(ours.map(({ ms }, at) => (theirs[at]?.ms ?? NaN) / ms)).toFixed(2),
    both(({ cpuMs }) => cpuMs * 1000 / row.count), both(({ readBytes }) => readBytes / MIB)];
}

const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);
failOnSignal();

const [checked, other] = [new Site(), new Site()];
const sites = [checked, other];
try {
  if (opts.build !== undefined) {
    other.rig.program = join(resolve(opts.build), 'dist/program/lib/scoutfs.js');
  }
  await fill(checked, '');
  await fill(other, opts.build === undefined ? 'verify_data=0' : '');

  const table = [['', 'per second', 'ratio', "daemon's CPU us", 'MiB read in a round']];
  for (const row of ROWS) table.push(await measure(row, sites));

  for (const site of sites) {
    const paths = RELEASED_ROWS.flatMap((row) => rounds.flatMap((n) => row.paths(site, n)));
    await site.archive('release', ...paths);
    site.expectOffline(paths[0] ?? '', true);
    site.startAgent();
  }
  for (const row of RELEASED_ROWS) table.push(await measure(row, sites));
  console.log(columns(table));
} finally {
  for (const site of sites) await site.end();
}
