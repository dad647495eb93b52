/** The workloads of the streams benchmark. All use the same eight files of a mount. */
import { execFile } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { durationMs } from '../measure.js';
import { quantile } from '../values.js';

const MIB = 1 << 20;
const STREAMS = 8;
const FILE_MIB = 32;
const LATENCY_SEC = 4;
/** fio needs this long to start its jobs. */
const RAMP_MS = 700;

export interface Row {
  name: string;
  /** @returns the figures of one cell */
  run(dir: string): Promise<number[]>;
}

interface FioResult {
  jobs: [Record<'read' | 'write', { iops: number }>];
}

/** @returns operations per second */
async function fio(dir: string, options: string): Promise<number> {
  const common = `--name=s --size=${FILE_MIB}m --fallocate=none --end_fsync=1 --group_reporting`;
  const args = `${common} --thread --output-format=json ${options}`.split(' ');
  const { stdout } = await promisify(execFile)('fio', args, { cwd: dir });

  const [{ read, write }] = (JSON.parse(stdout) as FioResult).jobs;
  return read.iops + write.iops;
}

function daemonOf(dir: string): number | null {
  const records = join(process.env['SCOUTFS_RUN_DIR'] ?? '', '.mounts');
  for (const ident of fs.readdirSync(records)) {
    const text = (name: string): string => fs.readFileSync(join(records, ident, name), 'utf8');
    if (text('mount_point').trim() === dir) return parseInt(text('pid'), 10);
  }
  return null;
}

function threadNs(pid: number, tid: number | string = pid): number {
  return parseInt(fs.readFileSync(`/proc/${pid}/task/${tid}/schedstat`, 'utf8'), 10);
}

function processNs(pid: number): number {
  return fs.readdirSync(`/proc/${pid}/task`).reduce((sum, tid) => sum + threadNs(pid, tid), 0);
}

/** Larger than the CPU's caches. */
const MEMORY_MIB = 128;
const memory = Buffer.alloc(MEMORY_MIB * MIB, 1);

function memcpyNs(): number {
  const beforeNs = threadNs(process.pid);
  for (let i = 0; i < STREAMS * FILE_MIB; i++) {
    const from = (i + MEMORY_MIB / 2) % MEMORY_MIB * MIB;
    memory.copyWithin(i % MEMORY_MIB * MIB, from, from + MIB);
  }
  return threadNs(process.pid) - beforeNs;
}

function cpuRow(name: string, options: string): Row {
  return { name, async run(dir) {
    const pid = daemonOf(dir);
    if (pid === null) return [];

    const unitNs = memcpyNs();
    const mainNs = threadNs(pid);
    const allNs = processNs(pid);
    await fio(dir, `--numjobs=${STREAMS} ${options}`);
    return [(threadNs(pid) - mainNs) / unitNs, (processNs(pid) - allNs) / unitNs];
  } };
}

function fioRow(name: string, options: string): Row {
  const common = `${options} --ioengine=libaio --direct=1 --overwrite=1 --time_based --runtime=1`;
  return { name, run: async (dir) => [
    await fio(dir, `${common} --iodepth=1`),
    await fio(dir, `${common} --iodepth=16`),
    await fio(dir, `${common} --numjobs=${STREAMS}`),
  ] };
}

/** Each stat is of a new name, so that the kernel's cache cannot answer it. */
async function smallCalls(dir: string): Promise<number[]> {
  const statMs: number[] = [];
  const createMs: number[] = [];
  const endMs = performance.now() + LATENCY_SEC * 1000;
  await sleep(RAMP_MS);

  while (performance.now() < endMs) {
    const path = join(dir, String(statMs.length));
    statMs.push(durationMs(() => fs.statSync(path, { throwIfNoEntry: false })));
    createMs.push(durationMs(() => { fs.closeSync(fs.openSync(path, 'wx')); }));
    await sleep(2);
  }
  return [quantile(statMs, 0.99), quantile(createMs, 0.99)];
}

function latencyRow(name: string, mode: string): Row {
  return { name, async run(dir) {
    const [latencies, rate] = await Promise.all([
      smallCalls(fs.mkdtempSync(join(dir, 'calls'))),
      fio(dir, `--numjobs=${STREAMS} --rw=${mode} --bs=1m --time_based --runtime=${LATENCY_SEC}`),
    ]);
    return [...latencies, rate];
  } };
}

export const TABLES = new Map([
  ['cpu', { title: 'memcpy passes: main thread / daemon', rows: [
    cpuRow('Write', '--rw=write --bs=1m'),
    cpuRow('Write, O_DIRECT', '--rw=write --bs=1m --direct=1'),
    cpuRow('Write of 4 MiB from unaligned memory', '--rw=write --bs=4m --iomem_align=16'),
    cpuRow('Read', '--rw=read --bs=1m'),
    cpuRow('Read, O_DIRECT', '--rw=read --bs=1m --direct=1'),
  ] }],
  ['fio', { title: 'Calls per second: depth 1 / depth 16 / 8 jobs', rows: [
    fioRow('Sequential write, 1 MiB', '--rw=write --bs=1m'),
    fioRow('Sequential read, 1 MiB', '--rw=read --bs=1m'),
    fioRow('Random write, 4 KiB', '--rw=randwrite --bs=4k'),
    fioRow('Random read, 4 KiB', '--rw=randread --bs=4k'),
  ] }],
  ['latency', { title: 'p99 of stat / of create in ms / MiB per second', rows: [
    latencyRow('Beside 8 writers', 'write'),
    latencyRow('Beside 8 readers', 'read'),
  ] }],
]);
