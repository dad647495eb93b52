/**
 * Measures the overhead of metrics on a mount, for docs/performance.md.
 *
 *   channel   overhead per request, without the kernel and the file system
 *   mounts    CPU time of the serving thread per call, for two mounts without metrics and one with
 *             them. The difference between the first two is the noise
 *   scrape    CPU time per Prometheus scrape, over three daemons, and the scrape latency while all
 *             three are under load
 *
 * The mounts run in turns of a few milliseconds, in an order that changes every round. They are
 * remounted several times, because two processes of the same program differ in speed throughout
 * their lifetime. Kernel caching is off, so that every call reaches the daemon. The figures are CPU
 * time, not wall-clock time, so other load on the machine matters little. Needs root.
 */
import * as fs from 'node:fs';
import { join } from 'node:path';
import { Worker, isMainThread, workerData } from 'node:worker_threads';
import { Rig, freePort } from '../../test/lib/mounted.js';
import { allThreadsNs, runNs } from '../measure.js';
import { optionsOf } from '../options.js';
import { median, medianError } from '../values.js';
import { channelNs } from './channel.js';

const FILES = 100;
/** Warm-up rounds for JIT compilation. */
const WARM_ROUNDS = 60;
const SCRAPES = 8;
/** The daemon caches its metrics for one second. */
const SCRAPE_INTERVAL_MS = 1100;

/** Each workload makes `calls` system calls in a directory. */
const LOADS: Readonly<Record<string, [calls: number, run: (dir: string) => void]>> = {
  'stat': [200, (dir) => {
    for (let i = 0; i < 200; i++) fs.statSync(join(dir, `f${i % FILES}`));
  }],
  'create, unlink': [100, (dir) => {
    for (let i = 0; i < 50; i++) fs.closeSync(fs.openSync(join(dir, `new${i}`), 'w'));
    for (let i = 0; i < 50; i++) fs.unlinkSync(join(dir, `new${i}`));
  }],
  'write 128 bytes': [200, (dir) => {
    const fd = fs.openSync(join(dir, 'f0'), 'r+');
    const bytes = Buffer.alloc(128, 'x');
    for (let i = 0; i < 200; i++) fs.writeSync(fd, bytes, 0, bytes.length, i * bytes.length);
    fs.closeSync(fd);
  }],
};

async function mounted(name: string, options: string): Promise<Rig> {
  const rig = new Rig(name);
  await rig.mkfs();
  rig.mount(`kernel_cache=0${options}`);
  for (let i = 0; i < FILES; i++) fs.writeFileSync(join(rig.mnt, `f${i}`), 'text');
  return rig;
}

function percent(part: number): string {
  return `${part < 0 ? '-' : '+'}${Math.abs(part * 100).toFixed(2)} %`;
}

/** Nanoseconds of each round, by load and mount. */
type Times = Map<string, number[][]>;

/** One set of mounts: without metrics, the same again, with metrics. */
async function compare(set: number, rounds: number, times: Times): Promise<void> {
  const options = ['', '', `,metrics=${await freePort()}`];
  const rigs: Rig[] = [];
  // Rotate which one is mounted first.
  for (let i = 0; i < options.length; i++) {
    const nr = (i + set) % options.length;
    rigs[nr] = await mounted(`bench-${set}-${nr}`, options[nr] ?? '');
  }
  const pids = rigs.map((rig) => rig.daemonPid);
  try {
    for (let round = -WARM_ROUNDS; round < rounds; round++) {
      for (const [name, [calls, run]] of Object.entries(LOADS)) {
        const took: number[] = [];
        for (let turn = 0; turn < rigs.length; turn++) {
          // forwards and backwards, beginning with each in turn
          const step = round % 2 === 0 ? turn : rigs.length - turn;
          const nr = (round + WARM_ROUNDS + step) % rigs.length;
          const beforeNs = runNs(pids[nr] ?? 0);
          run(rigs[nr]?.mnt ?? '');
          took[nr] = (runNs(pids[nr] ?? 0) - beforeNs) / calls;
        }
        if (round >= 0) times.set(name, [...times.get(name) ?? [], took]);
      }
    }
  } finally {
    for (const rig of rigs) rig.end();
  }
}

function report(times: Times): void {
  for (const [name, rounds] of times) {
    const against = (nr: number): string => {
      const parts = rounds.map((took) => (took[nr] ?? 0) / (took[0] ?? 0) - 1);
      return `${percent(median(parts))} (± ${(medianError(parts) * 100).toFixed(2)})`;
    };
    const ns = median(rounds.map(([first = 0]) => first));
    console.log(`${name.padEnd(18)} ${(ns / 1000).toFixed(1).padStart(6)} µs   with metrics ${
      against(2)}   control ${against(1)}`);
  }
}

async function scrape(): Promise<void> {
  const ports = [await freePort(), await freePort(), await freePort()];
  const rigs: Rig[] = [];
  try {
    for (const port of ports) rigs.push(await mounted(`bench-p${port}`, `,metrics=${port}`));
    const pids = rigs.map((rig) => rig.daemonPid);
    const used = (): number => pids.reduce((sum, pid) => sum + allThreadsNs(pid), 0) / 1e6;
    const waitsMs: number[] = [];
    const round = async (isScraped: boolean): Promise<number> => {
      const beforeMs = used();
      for (let i = 0; i < SCRAPES; i++) {
        const wait = new Promise((done) => { setTimeout(done, SCRAPE_INTERVAL_MS); });
        if (isScraped) {
          await Promise.all(ports.map(async (port) => {
            const startMs = performance.now();
            await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
            waitsMs.push(performance.now() - startMs);
          }));
        }
        await wait;
      }
      return (used() - beforeMs) / SCRAPES / ports.length;
    };
    await round(true);
    const quietMs = [await round(false), await round(true), await round(true), await round(false)];
    const [a = 0, b = 0, c = 0, d = 0] = quietMs;
    console.log(`one scrape         ${((b + c - a - d) / 2).toFixed(1)} ms of CPU time`);
    const loads = rigs.map((rig) => new Worker(new URL(import.meta.url), { workerData: rig.mnt }));
    waitsMs.length = 0;
    await round(true);
    await Promise.all(loads.map((load) => load.terminate()));
    console.log(`                   median latency ${median(waitsMs).toFixed(0)} ms, ${
      Math.max(...waitsMs).toFixed(0)} ms at most, with three mounts under load`);
  } finally {
    for (const rig of rigs) rig.end();
  }
}

async function main(): Promise<void> {
  const values = optionsOf('node dist/bench/metrics/index.js [--rounds 150] [--sets 6]', {
    rounds: { type: 'string', default: '150' }, sets: { type: 'string', default: '6' },
  });
  const [without, measured] = channelNs();
  console.log(`a request in the channel: ${without.toFixed(0)} ns, with timing ${
    measured.toFixed(0)} ns`);
  const times: Times = new Map();
  for (let set = 0; set < Number(values.sets); set++) {
    await compare(set, Number(values.rounds), times);
    console.log(`after ${set + 1} set${set === 0 ? '' : 's'} of mounts`);
    report(times);
  }
  await scrape();
}

if (isMainThread) await main();
else for (;;) for (const [, run] of Object.values(LOADS)) run(workerData as string);
