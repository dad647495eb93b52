/**
 * A paced soak test that shows where the memory of two daemons goes, and whether it levels off.
 *
 * A leader and a follower create, write, rename, read and remove a constant population of files,
 * sync, lock files, and take cluster locks from each other, with a cluster key and `relatime`. Each
 * sample splits a daemon's resident memory into its large fixed-size mappings (the cores and the
 * request buffers), whose pages become resident on first use, and the rest. `heap` is the live
 * JavaScript heap of each thread. `--fast` does the work of `--minutes` without pauses.
 * `--snapshots` compares heap snapshots from the middle and the end of the run by constructor;
 * taking one raises the resident memory. Needs root.
 */
import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { loadFfi } from '../../host/env/ffi.js';
import { ClusterMounts } from '../../test/lib/clustermounts.js';
import type { ClusterNode } from '../../test/lib/clustermounts.js';
import { skipWithoutFuse } from '../../test/lib/mounted.js';
import { programPath } from '../../test/lib/shared.js';
import { optionsOf, refuse } from '../options.js';

const MIB = 2 ** 20;
const TICK_MS = 500;
const FILES_PER_TICK = 8;
/** Files that each mount keeps. */
const POPULATION = 1000;
const CONTENTS = new Uint8Array(20_000).fill(1);
/** Anonymous mappings of at least this size are cores. */
const CORE_MIN_KIB = 128 * 1024;
/** Time for all threads to respond to a request. */
const PROBE_MS = 1500;
const SNAPSHOT_MS = 20_000;
const GROWN_SHOWN = 3;
const LOCK_EX = 2;

const USAGE =
  'node dist/bench/memory/index.js [--minutes 30] [--samples 10] [--fast] [--snapshots]';
const opts = optionsOf(USAGE, {
  snapshots: { type: 'boolean', default: false },
  fast: { type: 'boolean', default: false },
  minutes: { type: 'string', default: '30' },
  samples: { type: 'string', default: '10' },
});

const flock = loadFfi()?.func('int flock(int fd, int operation)');

interface Snapshot {
  snapshot: { meta: { node_fields: string[]; node_types: [string[]] } };
  nodes: number[];
  strings: string[];
}

function mib(bytes: number): string {
  return (bytes / MIB).toFixed(1);
}

function tick(node: ClusterNode, other: ClusterNode, nr: number): void {
  const dir = `d${node.nr}`;
  for (let i = nr * FILES_PER_TICK; i < (nr + 1) * FILES_PER_TICK; i++) {
    fs.writeFileSync(node.p(dir, 'new'), CONTENTS);
    fs.renameSync(node.p(dir, 'new'), node.p(dir, `f${i}`));
    if (i >= POPULATION) fs.unlinkSync(node.p(dir, `f${i - POPULATION}`));
  }
  const name = `f${nr * FILES_PER_TICK}`;
  const fd = fs.openSync(node.p(dir, name), 'r');
  if (flock?.(fd, LOCK_EX) !== 0) throw new Error(`${name}: cannot be locked`);
  fs.fsyncSync(fd);
  fs.closeSync(fd);
  if (!fs.readFileSync(other.p(dir, name)).equals(CONTENTS)) throw new Error(`${name}: wrong data`);
}

/** The resident bytes of each large mapping. */
function coreBytes(pid: number): number[] {
  const maps = fs.readFileSync(`/proc/${pid}/smaps`, 'utf8')
    .matchAll(/ rw-p 0+ 00:00 0 *\nSize: +(\d+) kB[^]*?\nRss: +(\d+) kB/g);
  return [...maps].filter(([, sizeKib]) => Number(sizeKib) >= CORE_MIN_KIB)
    .map(([, , rssKib]) => Number(rssKib) * 1024);
}

/** The files that the threads of a daemon wrote for a request. */
function responses(dir: string, name: string, pid: number, suffix: string): string[] {
  return fs.readdirSync(dir).filter((f) => f.startsWith(`${name}.${pid}.`) && f.endsWith(suffix))
    .map((f) => fs.readFileSync(join(dir, f), 'utf8'));
}

async function request(dir: string, name: string, waitMs: number): Promise<void> {
  fs.writeFileSync(join(dir, 'request'), name);
  await sleep(waitMs);
}

function sample(dir: string, name: string, node: ClusterNode): string {
  const heaps = responses(dir, name, node.pid, '.json')
    .map((text) => (JSON.parse(text) as NodeJS.MemoryUsage).heapUsed);
  const [rss, cores] = [node.rssBytes, coreBytes(node.pid)];
  const rest = cores.reduce((left, bytes) => left - bytes, rss);
  return `rss ${mib(rss)} = cores ${cores.map(mib).join(' + ')} + rest ${mib(rest)}, heap ${
    heaps.map(mib).join(' + ')}`;
}

/** Adds the bytes of a snapshot, times `sign`, by constructor or node type. */
function addSizes(sizes: Map<string, number>, text: string, sign: number): void {
  const { snapshot: { meta }, nodes, strings } = JSON.parse(text) as Snapshot;
  const field = (at: number, name: string): number =>
    nodes[at + meta.node_fields.indexOf(name)] ?? 0;
  for (let at = 0; at < nodes.length; at += meta.node_fields.length) {
    const type = meta.node_types[0][field(at, 'type')] ?? '';
    const name = type === 'object' ? strings[field(at, 'name')] ?? '' : `(${type})`;
    sizes.set(name, (sizes.get(name) ?? 0) + sign * field(at, 'self_size'));
  }
}

function growth(dir: string, { pid }: ClusterNode): string {
  const sizes = new Map<string, number>();
  for (const s of responses(dir, 'middle-snapshot', pid, '.heapsnapshot')) addSizes(sizes, s, -1);
  for (const s of responses(dir, 'end-snapshot', pid, '.heapsnapshot')) addSizes(sizes, s, 1);
  return [...sizes].sort((a, b) => b[1] - a[1]).slice(0, GROWN_SHOWN)
    .map(([name, bytes]) => `${name} ${(bytes / 1024).toFixed(0)} KiB`).join(', ');
}

async function soak(cluster: ClusterMounts, dir: string): Promise<void> {
  const [leader, follower] = [cluster.node(0), cluster.node(1)];
  const samples = Number(opts.samples);
  const ticks = Math.ceil(Number(opts.minutes) * 60_000 / TICK_MS / samples);
  for (let s = 1; s <= samples; s++) {
    for (let nr = (s - 1) * ticks; nr < s * ticks; nr++) {
      const pause = sleep(opts.fast ? 0 : TICK_MS);
      if (nr % 2 === 0) tick(leader, follower, nr / 2);
      else tick(follower, leader, (nr - 1) / 2);
      await pause;
    }
    await cluster.merge();
    await request(dir, `sample${s}`, PROBE_MS);
    process.stdout.write(`${(s * ticks * TICK_MS / 60_000).toFixed(1)} min, MiB: leader ${
      sample(dir, `sample${s}`, leader)}; follower ${sample(dir, `sample${s}`, follower)}\n`);
    if (opts.snapshots && s === Math.ceil(samples / 2)) {
      await request(dir, 'middle-snapshot', SNAPSHOT_MS);
    }
  }
  if (!opts.snapshots) return;
  await request(dir, 'end-snapshot', SNAPSHOT_MS);
  process.stdout.write(`largest growth in the second half: leader ${growth(dir, leader)}; ` +
    `follower ${growth(dir, follower)}\n`);
}

const missing = skipWithoutFuse();
if (missing !== false) refuse(missing);
const cluster = await ClusterMounts.make('bench-memory',
  { members: 1, clients: 1, usesStoredKey: true });
try {
  const dir = join(cluster.dir, 'probe');
  fs.mkdirSync(dir);
  await request(dir, '', 0);
  const key = join(cluster.dir, 'key');
  await cluster.must('keygen', key);
  for (const node of cluster.nodes) {
    const args = node.mountArgs(`cluster_key=${key},relatime`);
    execFileSync(process.execPath, [programPath('scoutfs'), ...args], {
      env: {
        ...process.env, SCOUTFS_RUN_DIR: cluster.run, SCOUTFS_PROBE_DIR: dir,
        NODE_OPTIONS: `--expose-gc --import=${new URL('probe.js', import.meta.url).href}`,
      },
    });
    fs.mkdirSync(node.p(`d${node.nr}`));
  }
  await soak(cluster, dir);
} finally {
  await cluster.end();
}
