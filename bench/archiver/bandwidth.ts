/**
 * Measures whether cores, connections and nodes add archive bandwidth.
 *
 *   cpu      CPU time of copy, release and stage with a directory target, in passes of SHA-256. That
 *            of the event loop is the limit of a host with many cores.
 *   cpu-s3   the same with an encrypted bucket, and half the data
 *   s3       the rate of one file, in multiples of one slow connection
 *   nodes    the speed-up from a second agent, if each node's link takes one container per second
 *   memory   the peak RSS for four files at once, with an encrypted bucket and slow connections
 *
 * The cost of a command for a tiny file is subtracted. Needs root, `age-keygen`, and three times
 * `--mib` in TMPDIR, which should be a tmpfs. Only `s3` and `nodes` need an idle host. Below about
 * 512 MiB, the start of the threads and the noise of that subtraction distort the CPU times.
 */
import { execFileSync, spawn } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { skipWithout, skipWithoutFuse } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import { optionsOf, refuse } from '../options.js';
import { columns } from '../output.js';
import { PacedS3 } from './paced_s3.js';
import type { Cost } from './tools.js';
import { MIB, Site, failOnSignal } from './tools.js';

const USAGE = `node dist/bench/archiver/bandwidth.js [--only cpu,cpu-s3,s3,nodes,memory]
  [--mib 1024] [--program scoutfs.js] [--profile DIR]`;

const opts = optionsOf(USAGE, {
  only: { type: 'string', default: 'cpu,cpu-s3,s3,nodes,memory' },
  mib: { type: 'string', default: '1024' },
  program: { type: 'string' },
  profile: { type: 'string' },
});
/** Slow enough for two cores to fill a dozen connections. */
const LINK = { delayMs: 40, bytesPerMs: 10_000, mib: 128 };
/** The containers of each file of `nodes`. */
const CONTAINERS = [12, 2, 2, 2, 2, 2, 2];
const WAIT_SEC_MAX = 180;
const STEPS = ['copy', 'release', 'stage'] as const;

const rows = [['measurement', 'result', 'goal', '']];

function report(name: string, value: number, relation: '<=' | '>=', goal: number): void {
  const isMet = relation === '<=' ? value <= goal : value >= goal;
  rows.push([name, value.toFixed(2), `${relation} ${goal}`, isMet ? '' : 'missed']);
}

/** The CPU time of one pass of SHA-256. */
function sha256Ms(mib: number): number {
  const [hash, bytes, before] = [createHash('sha256'), Buffer.alloc(MIB, 1), process.cpuUsage()];
  for (let i = 0; i < mib; i++) hash.update(bytes);
  const ms = process.cpuUsage(before).user / 1000;
  process.stderr.write(`SHA-256 of ${mib} MiB: ${ms.toFixed(0)} ms\n`);
  return ms;
}

async function bucketOf(site: Site, server: PacedS3, isEncrypted: boolean): Promise<string> {
  const keys = join(site.rig.dir, 'keys');
  fs.writeFileSync(keys, 'aws_access_key_id = dummy-id\naws_secret_access_key = dummy-secret\n',
    { mode: 0o600 });
  return JSON.stringify({ s3: await server.listen(), keys, ...isEncrypted && site.encryption() });
}

/** Copies, releases and stages files of `mib` each. */
async function cycle(site: Site, mib: number, target?: string, count = 1):
Promise<Record<typeof STEPS[number], Cost>> {
  await site.create(count * mib * MIB, target);
  fs.writeFileSync(site.path('tiny'), 'tiny');
  const costs = {} as Record<typeof STEPS[number], Cost>;
  for (const step of STEPS) costs[step] = await site.archive(step, site.path('tiny'));
  const files = Array.from({ length: count }, (_, nr) => site.path(`file-${nr}`));
  for (const file of files) site.writeLargeFile(file, mib);
  const before = execFileSync('cksum', files);
  for (const step of STEPS) {
    for (const f of files) execFileSync('dd', [`if=${f}`, 'iflag=nocache', 'count=0', 'status=none']);
    const base = costs[step];
    const cost = costs[step] = await site.archive(step, ...files);
    for (const key of ['ms', 'cpuMs', 'loopMs', 'daemonMs'] as const) cost[key] -= base[key];
    process.stderr.write(`${step}: ${(Object.entries(cost) as [string, number][])
      .map(([key, value]) => `${key} ${value.toFixed(0)}`).join(', ')}\n`);
    if (step !== 'copy') site.expectOffline(files[0] as string, step === 'release');
  }
  if (!execFileSync('cksum', files).equals(before)) throw new Error('the staged files differ');
  return costs;
}

async function cpu(site: Site): Promise<void> {
  const passMs = sha256Ms(Number(opts.mib));
  const { copy, release, stage } = await cycle(site, Number(opts.mib));
  report('event loop, copy to a directory (SHA-256 passes)', copy.loopMs / passMs, '<=', 1.2);
  report('  release', release.loopMs / passMs, '<=', 0.8);
  report('  stage', stage.loopMs / passMs, '<=', 0.6);
  report('  all threads and steps', (copy.cpuMs + release.cpuMs + stage.cpuMs) / passMs, '<=', 13);
}

async function cpuS3(site: Site): Promise<void> {
  using server = new PacedS3(0, Infinity);
  const mib = Math.ceil(Number(opts.mib) / 2);
  const passMs = sha256Ms(mib);
  const { copy, stage } = await cycle(site, mib, await bucketOf(site, server, true));
  report('event loop, copy to encrypted S3 (SHA-256 passes)', copy.loopMs / passMs, '<=', 3);
  report('  stage', stage.loopMs / passMs, '<=', 1);
}

async function s3(site: Site): Promise<void> {
  using server = new PacedS3(LINK.delayMs, LINK.bytesPerMs);
  const { copy, stage } = await cycle(site, LINK.mib, await bucketOf(site, server, false));
  const singleMs = LINK.mib * MIB / LINK.bytesPerMs;
  report('S3 copy (multiples of one connection)', singleMs / copy.ms, '>=', 2.5);
  report('  stage', singleMs / stage.ms, '>=', 5);
}

async function memory(site: Site): Promise<void> {
  using server = new PacedS3(LINK.delayMs, LINK.bytesPerMs);
  const target = await bucketOf(site, server, true);
  const costs = await cycle(site, Math.ceil(Number(opts.mib) / 4), target, 4);
  report('peak RSS (MiB)', Math.max(...STEPS.map((step) => costs[step].peakMib)), '<=', 512);
}

async function until(what: string, isDone: () => boolean): Promise<void> {
  for (let sec = 0; !isDone(); sec++) {
    if (sec === WAIT_SEC_MAX) throw new Error(`no ${what} after ${sec} s`);
    await sleep(1000);
  }
}

/** Runs of data that are far enough apart to get a container each. */
function writeRuns(path: string, runs: number): string {
  const fd = fs.openSync(path, 'w');
  for (let i = 0; i < runs; i++) fs.writeSync(fd, randomBytes(2 * MIB), 0, 2 * MIB, i * 2048 * MIB);
  fs.closeSync(fd);
  return path;
}

async function nodes(site: Site): Promise<void> {
  const { rig } = site;
  const [link, second] = [join(rig.dir, 'link'), join(rig.dir, 'second')];
  for (const dir of [second, join(rig.dir, 't')]) fs.mkdirSync(dir);
  fs.writeFileSync(link, `#!/bin/bash
[[ $1:$2 != put:c/* || -z $PUTS ]] || { flock "$PUTS" sleep 1; echo >>"$PUTS"; }
STORE_ROOT='${rig.dir}' exec bash '${repoDir}/examples/command-target.sh' "$@"
`, { mode: 0o755 });
  await site.create(0, JSON.stringify({ command: link, parallel: 2 }), '3s');
  rig.must('mount', '--log', rig.log, '-o', `metadev_path=${rig.meta}`, rig.data, second);
  const agents = [rig.mnt, second].map((mount) => {
    const [puts, log] = [`${mount}.puts`, `${mount}.log`];
    fs.writeFileSync(puts, '');
    const fd = fs.openSync(log, 'w');
    const child = spawn(process.execPath, [rig.program, 'archive', 'run', '-p', mount],
      { env: { ...rig.env, PUTS: puts }, stdio: ['ignore', fd, fd] });
    fs.closeSync(fd);
    return { puts, log, child, exit: once(child, 'close') };
  });
  try {
    await until('two agents', () => agents.every((a) => fs.readFileSync(a.log).includes('2 agents')));
    fs.mkdirSync(site.path('d'));
    const files = CONTAINERS.map((runs, nr) => writeRuns(site.path('d', String(nr)), runs));
    site.sync();
    const total = CONTAINERS.reduce((a, b) => a + b);
    const counts = (): number[] => agents.map(({ puts }) => fs.statSync(puts).size);
    await until('copies', () => counts().reduce((a, b) => a + b) >= total &&
      rig.must('archive', 'ls', ...files).match(/\bcopied\b.*\/d\//g)?.length === files.length);
    report(`two nodes (${counts().join(' + ')} containers)`, total / Math.max(...counts()), '>=', 1.5);
  } finally {
    for (const { child } of agents) child.kill('SIGTERM');
    await Promise.all(agents.map(({ exit }) => exit));
    rig.must('umount', second);
  }
}

const PARTS = new Map(Object.entries({ cpu, 'cpu-s3': cpuS3, s3, nodes, memory }));
const parts = opts.only.split(',').map((name) => PARTS.get(name) ?? refuse(`no part '${name}'`));
const missing = skipWithoutFuse() || skipWithout('age-keygen');
if (missing !== false) refuse(missing);
if (opts.profile !== undefined) Site.profileDir = resolve(opts.profile);
// As in the agent's systemd unit.
process.env['UV_THREADPOOL_SIZE'] ??= '16';
failOnSignal();
try {
  for (const part of parts) {
    const site = new Site();
    if (opts.program !== undefined) site.rig.program = resolve(opts.program);
    await part(site).finally(() => site.end());
  }
} finally {
  process.stdout.write(`${columns(rows)}\n`);
}
