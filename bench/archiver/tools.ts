/**
 * What the archive benchmark drives: a volume with an archive, its commands, and rclone.
 */
import { execFileSync, spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { randomFillSync } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import type { Garage } from '../../test/lib/garage.js';
import { GARAGE_KEY_ID, GARAGE_SECRET } from '../../test/lib/garage.js';
import { Rig } from '../../test/lib/mounted.js';
import { allThreadsNs, asyncDurationMs } from '../measure.js';

export const MIB = 2 ** 20;
const GIB = 2 ** 30;
export const SMALL_BYTES = 4096;
const PER_DIR = 1000;
/**
 * Preloaded into each command: reports what the process has used. The peak RSS of getrusage(2)
 * would include that of the benchmark at the fork, so it is replaced by VmHWM.
 */
const USAGE_HOOK = `process.on('exit', () => {
  if (!require('node:worker_threads').isMainThread) return;
  const loopNs = parseInt(require('node:fs').readFileSync('/proc/thread-self/schedstat', 'utf8'));
  const status = require('node:fs').readFileSync('/proc/self/status', 'utf8');
  const maxRSS = parseInt(status.split('VmHWM:')[1]);
  const usage = JSON.stringify({ ...process.resourceUsage(), loopNs, maxRSS });
  require('node:fs').appendFileSync(__filename + '.out', usage + '\\n');
});`;

/** Overwrites a buffer with new contents. */
export type Fill = (bytes: Buffer) => Buffer;

const WORDS = Array.from({ length: 4096 }, (_, nr) =>
  Buffer.from(`${(Math.imul(nr + 1, 2654435761) >>> nr % 20).toString(36)}${nr % 12 ? ' ' : '\n'}`));

/** Random words with a skewed distribution: compressible, but without duplicate chunks. */
export const fillWithText: Fill = (bytes) => {
  for (let at = 0; at < bytes.length;) {
    for (const byte of WORDS[Math.floor(Math.random() ** 4 * WORDS.length)] ?? []) bytes[at++] = byte;
  }
  return bytes;
};

export interface Cost {
  ms: number;
  cpuMs: number;
  /** CPU time of the main thread. */
  loopMs: number;
  /** CPU time of the mount's daemon meanwhile. */
  daemonMs: number;
  peakMib: number;
}

let isInterrupted = false;

/** Makes the next command fail after a signal, so that mounts and servers are cleaned up. */
export function failOnSignal(): void {
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => { isInterrupted = true; });
}

export async function finished(child: ChildProcess, what: string): Promise<void> {
  let stderr = '';
  child.stderr?.on('data', (bytes: Buffer) => { stderr = (stderr + String(bytes)).slice(-2000); });
  const [status] = await once(child, 'close') as [number | null];
  if (isInterrupted) throw new Error('interrupted');
  if (status !== 0) throw new Error(`${what}: exit status ${status}: ${stderr}`);
}

/** `remote:` is the server `garage`. */
export function spawnRclone(garage: Pick<Garage, 'endpoint' | 'region'>, ...args: string[]):
ChildProcess {
  const remote = { TYPE: 's3', PROVIDER: 'Other', ENDPOINT: garage.endpoint, ENV_AUTH: 'false',
    REGION: garage.region, ACCESS_KEY_ID: GARAGE_KEY_ID, SECRET_ACCESS_KEY: GARAGE_SECRET,
    NO_CHECK_BUCKET: 'true' };
  const env = { PATH: process.env['PATH'], ...Object.fromEntries(Object.entries(remote)
    .map(([name, value]) => [`RCLONE_CONFIG_REMOTE_${name}`, value])) };
  return spawn('rclone', ['--config', '/dev/null', '--quiet', ...args],
    { env, stdio: ['ignore', 'ignore', 'pipe'] });
}

/** @returns the elapsed milliseconds */
export function rclone(garage: Garage, ...args: string[]): Promise<number> {
  return asyncDurationMs(() => finished(spawnRclone(garage, ...args), `rclone ${args.join(' ')}`));
}

/** A fresh mounted volume whose archive has one target. */
export class Site {
  /** Where `--cpu-prof` writes a directory per command, with a profile per thread; null for none. */
  static profileDir: string | null = null;
  private static profileNr = 0;
  readonly rig = new Rig('bench');
  private agent: ChildProcess | null = null;

  /** @param target a YAML mapping; by default a folder beside the volume's images */
  async create(dataBytes: number, target?: string, after = '0s'): Promise<this> {
    await this.mountNew(4 * GIB + 2 * dataBytes);
    return this.init(`after: ${after}`, target);
  }

  async mountNew(deviceBytes: number): Promise<void> {
    await this.rig.mkfs(16 * GIB, deviceBytes);
    this.rig.mount();
  }

  /** Creates the archive. @param keys the policy's lines other than `targets` */
  async init(keys: string, target?: string): Promise<this> {
    const { rig } = this;
    const [folder, policy] = [join(rig.dir, 'target'), join(rig.dir, 'policy.yaml')];
    fs.mkdirSync(folder);
    fs.writeFileSync(join(rig.dir, 'usage.cjs'), USAGE_HOOK);
    fs.writeFileSync(policy,
      `targets:\n  t: ${target ?? `{folder: ${JSON.stringify(folder)}}`}\n${keys}\n`);
    await this.archive('init', policy);
    return this;
  }

  /** As `create`, with a folder target that is compressed and encrypted for two recipients. */
  createEncrypted(dataBytes: number): Promise<this> {
    return this.create(dataBytes,
      JSON.stringify({ folder: join(this.rig.dir, 'target'), ...this.encryption() }));
  }

  /** Creates two identities. @returns the policy keys of a target that uses them */
  encryption(): object {
    const [identity, recovery] = ['archive.age', 'recovery.age']
      .map((name) => join(this.rig.dir, name)) as [string, string];
    const encrypt = [identity, recovery].map((file) => {
      execFileSync('age-keygen', ['-o', file], { stdio: 'ignore' });
      return execFileSync('age-keygen', ['-y', file], { encoding: 'utf8' }).trim();
    });
    return { compress: 'gzip', encrypt, identity };
  }

  path(...names: string[]): string {
    return join(this.rig.mnt, ...names);
  }

  smallFile(nr: number): string {
    return this.path('files', String(Math.floor(nr / PER_DIR)), String(nr));
  }

  writeSmallFiles(count: number, fill: Fill = randomFillSync): void {
    const bytes = Buffer.alloc(SMALL_BYTES);
    for (let nr = 0; nr < count; nr++) {
      if (nr % PER_DIR === 0) fs.mkdirSync(join(this.smallFile(nr), '..'), { recursive: true });
      fs.writeFileSync(this.smallFile(nr), fill(bytes));
    }
    this.sync();
  }

  /** No two chunks are equal, because Garage stores equal blocks once. */
  writeLargeFile(path: string, mib: number, fill: Fill = randomFillSync): void {
    const bytes = Buffer.alloc(MIB);
    const fd = fs.openSync(path, 'w');
    for (let i = 0; i < mib; i++) fs.writeFileSync(fd, fill(bytes));
    fs.closeSync(fd);
    this.sync();
  }

  sync(): void {
    const fd = fs.openSync(this.rig.mnt, 'r');
    fs.fsyncSync(fd);
    fs.closeSync(fd);
  }

  /** Empties the caches of the kernel and of the daemon. */
  remount(): void {
    this.rig.umount();
    this.rig.mount();
  }

  /** Runs `scoutfs archive ARGS` to its end. */
  async archive(...args: string[]): Promise<Cost> {
    const report = join(this.rig.dir, 'usage.cjs.out');
    fs.writeFileSync(report, '');
    const [daemonNs, startMs] = [allThreadsNs(this.rig.daemonPid), performance.now()];
    await finished(this.spawn(args), `scoutfs archive ${args[0]}`);
    const ms = performance.now() - startMs;
    const usages = fs.readFileSync(report, 'utf8').trim().split('\n')
      .map((line) => JSON.parse(line) as NodeJS.ResourceUsage & { loopNs: number });
    return { ms, cpuMs: Math.max(...usages.map((u) => u.userCPUTime + u.systemCPUTime)) / 1000,
      loopMs: Math.max(...usages.map((u) => u.loopNs)) / 1e6,
      daemonMs: (allThreadsNs(this.rig.daemonPid) - daemonNs) / 1e6,
      peakMib: Math.max(...usages.map((u) => u.maxRSS)) / 1024 };
  }

  /** @throws unless the file is in the expected state, so that no figure is for skipped work */
  expectOffline(path: string, expected: boolean): void {
    const blocks = Number(this.rig.must('stat', '-s', 'offline_blocks', path));
    if ((blocks > 0) !== expected) throw new Error(`${path} has ${blocks} offline blocks`);
  }

  /** @returns its process id */
  startAgent(): number {
    this.agent = this.spawn(['run']);
    this.agent.stderr?.resume();
    return this.agent.pid ?? 0;
  }

  async stopAgent(): Promise<void> {
    const { agent } = this;
    this.agent = null;
    if (agent?.kill('SIGTERM') === true) await once(agent, 'close');
  }

  async end(): Promise<void> {
    await this.stopAgent();
    this.rig.end();
  }

  private spawn(args: readonly string[]): ChildProcess {
    if (Site.profileDir !== null) fs.mkdirSync(Site.profileDir, { recursive: true });
    const profile = Site.profileDir === null ? [] : ['--cpu-prof', '--cpu-prof-dir',
      join(Site.profileDir, `${++Site.profileNr}-${args[0]}`)];
    return spawn(process.execPath, [...profile, '--require', join(this.rig.dir, 'usage.cjs'),
      this.rig.program, 'archive', ...args, '-p', this.rig.mnt],
    { env: this.rig.env, stdio: ['ignore', 'ignore', 'pipe'] });
  }
}
