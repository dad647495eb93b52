/**
 * Measures what programs fetch when they read released files with `recall: range`, beside
 * `rclone mount --vfs-cache-mode full` with its other defaults.
 *
 *   file       file(1) on a file of `--mib`; it reads 7 MiB at each end
 *   thumbnail  the reads of a video thumbnailer in that file: header, index and one frame
 *   slice      the reads of an HDF5 slice in that file: header, and 4 MiB from the middle
 *   cat        all of that file, against `archive stage` without the command's start-up
 *   notes      three files of 2 KiB, beside 120 MiB of other files
 *   rsync      `--files` files of 4 KiB, with the data device above `release.high`
 *   release    a user reads and releases four files in turn
 *
 * Both use one Garage, behind a proxy that delays each request. Each row starts with a new mount,
 * agent and cache. Its requests count until the server is quiet, so they include read-ahead. The
 * first byte is the program's first output, and all output is compared with that for the original
 * files. `--trace` prints the requests.
 *
 * Needs root, `garage`, `rclone`, `rsync` and `file` on PATH, and five times `--mib` in TMPDIR.
 */
import { spawn, spawnSync } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { namesSafe } from '../../host/env/os/proc.js';
import type { Garage } from '../../test/lib/garage.js';
import { skipWithoutGarage, startGarage } from '../../test/lib/garage.js';
import { skipWithout, skipWithoutFuse, umountArgs } from '../../test/lib/mounted.js';
import { until } from '../../test/lib/until.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import type { Exchange } from './delay_proxy.js';
import { DelayProxy } from './delay_proxy.js';
import type { Dataset, Figures, Row } from './recall_rows.js';
import { UID, rowsOf } from './recall_rows.js';
import { MIB, Site, failOnSignal, finished, rclone, spawnRclone } from './tools.js';

const USAGE = `node dist/bench/archiver/recall.js [--mib 512] [--files 300] [--delay-ms 40]
  [--only file,thumbnail,slice,cat,notes,rsync,release] [--trace] [--no-rclone]`;

const opts = optionsOf(USAGE, {
  only: { type: 'string', default: 'file,thumbnail,slice,cat,notes,rsync,release' },
  mib: { type: 'string', default: '512' },
  files: { type: 'string', default: '300' },
  'delay-ms': { type: 'string', default: '40' },
  trace: { type: 'boolean', default: false },
  'no-rclone': { type: 'boolean', default: false },
});
const QUIET_MS = 1000;
/** The policy's default. */
const RELEASE_HIGH = 0.85;
const SCRIPT_SEC_MAX = 900;
const GOAL_UNITS = { mib: 'MiB', dataRequests: 'data requests', catalogueParts: 'catalogue parts',
  speed: 'of the speed of stage' };

interface Bench {
  garage: Garage;
  proxy: DelayProxy;
  /** The proxy's URL. */
  endpoint: string;
  site: Site;
  dataset: Dataset;
}

interface Timing {
  startMs: number;
  firstByteMs: number;
  ms: number;
}

interface Run extends Timing {
  exchanges: Exchange[];
}

const table = [['row', 'reader', 'MiB', 'requests', 'for data', 'first byte (ms)', 'total (ms)']];
const goals = [['row', 'result', 'goal', '']];

const originalsOf = ({ rig }: Site): string => join(rig.dir, 'originals');

/** @returns with the SHA-256 of the script's output */
async function bash(site: Site, cwd: string, script: string): Promise<Timing & { digest: string }> {
  const { rig } = site;
  const release = cwd === originalsOf(site) ? ':' : `setpriv --reuid ${UID} --regid ${
    UID} --clear-groups "$NODE" "$SCOUTFS" archive release "$1" >/dev/null`;
  const env = { ...rig.env, OUT: join(rig.dir, 'out'), NODE: process.execPath,
    SCOUTFS: rig.program };

  const startMs = performance.now();
  const child = spawn('timeout', ['-s', 'KILL', String(SCRIPT_SEC_MAX), 'bash', '-eo', 'pipefail',
    '-c', `release() { ${release}; }; ${script}`], { cwd, env, stdio: ['ignore', 'pipe', 'pipe'] });
  const hash = createHash('sha256');
  let firstByteMs = NaN;
  child.stdout.once('data', () => { firstByteMs = performance.now() - startMs; });
  child.stdout.on('data', (bytes: Buffer) => hash.update(bytes));

  await finished(child, script);
  return { startMs, firstByteMs, ms: performance.now() - startMs, digest: hash.digest('hex') };
}

async function recorded<T>(proxy: DelayProxy, work: () => Promise<T>):
Promise<T & Pick<Run, 'exchanges'>> {
  await proxy.quiet(QUIET_MS);
  const first = proxy.exchanges.length;
  const result = await work();
  await proxy.quiet(QUIET_MS);
  return { ...result, exchanges: structuredClone(proxy.exchanges.slice(first)) };
}

/** @throws if the row prints anything else than with the original files */
async function runRow({ site, proxy }: Bench, row: Row, dir: string): Promise<Run> {
  const { warmUp = ':', script, check = ':' } = row;
  const clearOut = 'rm -rf "$OUT"; mkdir "$OUT"';

  await bash(site, dir, `${clearOut}; ${warmUp}`);
  const run = await recorded(proxy, () => bash(site, dir, script));
  const checked = await bash(site, dir, check);

  const expected = await bash(site, originalsOf(site), `${clearOut}; ${script}`);
  const expectedCheck = await bash(site, originalsOf(site), check);
  if (run.digest !== expected.digest || checked.digest !== expectedCheck.digest) {
    throw new Error(`${row.name}: the data read from ${dir} differs from the original`);
  }
  return run;
}

async function prepare({ site, garage, endpoint, dataset }: Bench): Promise<void> {
  fs.chmodSync(site.rig.dir, 0o755);
  fs.mkdirSync(originalsOf(site));
  await bash(site, originalsOf(site), dataset.script);

  await site.mountNew(dataset.deviceMib * MIB);
  await site.init('after: 0s\nrecall: range',
    garage.target(`scoutfs-${dataset.name}`).replace(garage.endpoint, endpoint));
  await bash(site, site.rig.mnt, 'cp -a ../originals files');
  await site.archive('run', '--once');

  if (dataset.recentMib === undefined) return;
  await site.archive('release', site.path('files'));
  // One large file would also occupy what is preallocated past its end.
  fs.mkdirSync(site.path('recent'));
  for (let nr = 0; nr < dataset.recentMib; nr++) {
    fs.writeFileSync(site.path('recent', String(nr)), randomBytes(MIB));
  }
  await site.archive('copy', site.path('recent'));
}

function expectAboveHigh({ rig }: Site): void {
  const { blocks, bfree } = fs.statfsSync(rig.mnt);
  const used = 1 - bfree / blocks;
  if (used <= RELEASE_HIGH) throw new Error(`the data device is only ${100 * used}% full`);
}

/** Runs `work` with all files released, cold caches and a new agent. */
async function withAgent<T>({ site, dataset }: Bench, work: () => Promise<T>): Promise<T> {
  await site.archive('release', site.path('files'));
  site.remount();
  if (dataset.recentMib !== undefined) expectAboveHigh(site);

  const sockets = (): string[] =>
    namesSafe(join(site.rig.run, '.agents')).filter((name) => !name.startsWith('.'));
  const before = sockets();
  site.startAgent();
  try {
    await until(() => sockets().some((name) => !before.includes(name)), 'the agent has started');
    return await work();
  } finally {
    await site.stopAgent();
  }
}

function runStage(bench: Bench, name: string): Promise<Run> {
  const { site, proxy } = bench;
  const path = site.path('files', name);

  return withAgent(bench, async () => {
    const run = await recorded(proxy, async () =>
      ({ startMs: performance.now(), ...await site.archive('stage', path) }));
    site.expectOffline(path, false);
    const idle = await site.archive('stage', path);
    return { ...run, firstByteMs: NaN, ms: run.ms - idle.ms };
  });
}

async function runRclone(bench: Bench, row: Row): Promise<Run> {
  const { garage, endpoint, site, dataset } = bench;
  const remote = `remote:${garage.bucket}/rclone-${dataset.name}`;
  await rclone(garage, 'copy', '--transfers', '16', originalsOf(site), remote);

  const [dir, cache] = [join(site.rig.dir, 'rclone'), join(site.rig.dir, 'rclone-cache')];
  fs.mkdirSync(dir, { recursive: true });
  const child = spawnRclone({ ...garage, endpoint }, 'mount', '--vfs-cache-mode', 'full',
    '--cache-dir', cache, remote, dir);
  const exited = once(child, 'close');
  child.stderr?.pipe(process.stderr);
  try {
    await until(() => {
      if (child.exitCode !== null) throw new Error(`rclone mount: exit status ${child.exitCode}`);
      return fs.readFileSync('/proc/self/mounts', 'utf8').includes(` ${dir} `);
    }, 'rclone has mounted');
    return await runRow(bench, row, dir);
  } finally {
    child.kill('SIGTERM');
    await exited;
    spawnSync('bash', umountArgs(dir));
    fs.rmSync(cache, { recursive: true, force: true });
  }
}

const wholeMs = (ms: number): string => (Number.isNaN(ms) ? '' : ms.toFixed(0));

function printTrace(title: string, { exchanges, startMs }: Run): void {
  const lines = exchanges.map((e) => [`${e.method} ${e.url.slice(0, 70)}`, e.range,
    String(e.status), String(e.bytes), wholeMs(e.startMs - startMs),
    wholeMs((e.endMs ?? NaN) - startMs)]);
  const header = [title, 'range', 'status', 'bytes', 'start (ms)', 'end (ms)'];
  process.stdout.write(`${columns([header, ...lines])}\n\n`);
}

function report(row: Row, reader: string, run: Run): Omit<Figures, 'speed'> {
  const { exchanges } = run;
  const count = (pattern: RegExp): number =>
    exchanges.filter(({ method, url }) => pattern.test(`${method} ${url}`)).length;
  const mib = exchanges.reduce((sum, { bytes }) => sum + bytes, 0) / MIB;
  const dataRequests = count(/^GET \/\w+\/(scoutfs-\w+\/c|rclone-\w+)\//);
  if (dataRequests === 0) throw new Error(`${row.name}: ${reader} has fetched nothing`);

  if (opts.trace) printTrace(`${row.name}: ${reader}`, run);
  table.push([row.name, reader, mib.toFixed(2), String(exchanges.length), String(dataRequests),
    wholeMs(run.firstByteMs), wholeMs(run.ms)]);
  return { mib, dataRequests, catalogueParts: count(/^PUT \/\w+\/scoutfs-\w+\/n\/\d/) };
}

async function measure(bench: Bench, row: Row): Promise<void> {
  process.stderr.write(`${process.uptime().toFixed(0)} s: ${row.name}\n`);
  const ours = await withAgent(bench, () => runRow(bench, row, bench.site.path('files')));
  const figures = { ...report(row, 'scoutfs', ours), speed: NaN };

  if (row.staged !== undefined) {
    const stage = await runStage(bench, row.staged);
    report(row, 'archive stage', stage);
    figures.speed = stage.ms / ours.ms;
  }
  if (usesRclone && row.isOursOnly !== true) report(row, 'rclone', await runRclone(bench, row));

  const [figure, relation, limit] = row.goal;
  const value = figures[figure];
  const isMet = relation === '<=' ? value <= limit : value >= limit;
  goals.push([row.name, `${Number(value.toFixed(2))} ${GOAL_UNITS[figure]}`, `${relation} ${limit}`,
    isMet ? '' : 'missed']);
}

const all = rowsOf(Number(opts.mib), Number(opts.files));
const rows = opts.only.split(',')
  .map((name) => all.find((row) => row.name === name) ?? refuse(`no row '${name}'`));
const usesRclone = !opts['no-rclone'];
const missing = skipWithoutFuse() || skipWithoutGarage() || skipWithout('rsync') ||
  skipWithout('file') || (usesRclone && skipWithout('rclone'));
if (missing !== false) refuse(missing);
// As in the agent's systemd unit.
process.env['UV_THREADPOOL_SIZE'] ??= '16';
failOnSignal();

const garage = await startGarage();
try {
  using proxy = new DelayProxy(garage.endpoint, Number(opts['delay-ms']));
  const endpoint = await proxy.listen();
  for (const dataset of new Set(rows.map((row) => row.dataset))) {
    const bench = { garage, proxy, endpoint, dataset, site: new Site() };
    try {
      await prepare(bench);
      for (const row of rows) if (row.dataset === dataset) await measure(bench, row);
    } finally {
      await bench.site.end();
    }
  }
} finally {
  await garage.stop();
  process.stdout.write(`${columns(table)}\n\n${columns(goals)}\n`);
}
