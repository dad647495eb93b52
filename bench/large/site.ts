/**
 * A generated volume (`populate.c`), and the commands, daemon and agent that run on it, with the
 * resources that they use. Any build of scoutfs can run on it.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Rig } from '../../test/lib/mounted.js';
import { repoDir } from '../../test/lib/shared.js';
import { asyncDurationMs } from '../measure.js';

export const [MIB, GIB] = [2 ** 20, 2 ** 30];
export const FILE_BYTES = 4096;
/** These two are as in `populate.c`. */
export const [DIRS_PER_TOP, FILES_PER_SEQ] = [1000, 1000];
/** Sparse, with room for a second tree during a repair. */
const META_BYTES_PER_FILE = 8192;
const TICKS_PER_SEC = 100;
const POLL_MS = 100;
const SAMPLES = 100;
/** Preloaded into a command and its child processes. */
const USAGE_HOOK = `const fs = require('node:fs');
if (require('node:worker_threads').isMainThread) process.on('exit', () => fs.appendFileSync(
  __filename + '.out', ['stat', 'status', 'io'].map((f) => fs.readFileSync('/proc/self/' + f))
    .join('') + '\\0'));`;

export interface Usage {
  cpuSec: number;
  peakBytes: number;
  /** From and to block devices, so without page cache hits. */
  readBytes: number;
  writtenBytes: number;
}

export interface Cost extends Usage {
  wallSec: number;
}

export interface Shape {
  files: number;
  perDir: number;
  dataBytes: number;
  /** The size of the file `big`. */
  bigBytes?: number;
  isOffline?: boolean;
  /** Files per container, if they have records. */
  members?: number;
}

/** A shape, and what `populate.c` has printed for it. */
export type Layout = Shape &
  Record<'inodes' | 'metaBytes' | 'lastSeq' | 'top0' | 'dir0' | 'big' | 'file0', number>;

const UNUSED: Usage = { cpuSec: 0, peakBytes: 0, readBytes: 0, writtenBytes: 0 };

/** @param text the files stat, status and io of a process. Children that have exited count. */
function parseUsage(text: string): Usage {
  const field = (name: string): number =>
    Number(new RegExp(`^${name}:\\s*(\\d+)`, 'm').exec(text)?.[1]);
  const ticks = text.slice(text.indexOf(') ') + 2).split(' ').slice(11, 15);
  return { cpuSec: ticks.reduce((sum, each) => sum + Number(each), 0) / TICKS_PER_SEC,
    peakBytes: field('VmHWM') * 1024, readBytes: field('read_bytes'),
    writtenBytes: field('write_bytes') };
}

export function usageOf(pid: number): Usage {
  return pid === 0 ? UNUSED : parseUsage(['stat', 'status', 'io']
    .map((name) => fs.readFileSync(`/proc/${pid}/${name}`, 'utf8')).join(''));
}

function combine(a: Usage, b: Usage, op: (a: number, b: number) => number): Usage {
  return { cpuSec: op(a.cpuSec, b.cpuSec), peakBytes: op(a.peakBytes, b.peakBytes),
    readBytes: op(a.readBytes, b.readBytes), writtenBytes: op(a.writtenBytes, b.writtenBytes) };
}

const plus = (a: Usage, b: Usage): Usage => combine(a, b, (x, y) => x + y);

export class Site extends Rig {
  /** Those that have not ended. */
  static readonly all = new Set<Site>();
  /** How long `until` waits. */
  static limitSec = 180;
  /** The compiled `populate.c`. */
  private static generator: Buffer | null = null;
  readonly target = join(this.dir, 'target');
  readonly policy = join(this.dir, 'policy.yaml');
  layout!: Layout;
  private readonly agentLog = join(this.dir, 'agent.log');
  private agent: ChildProcess | null = null;
  private command: ChildProcess | null = null;

  constructor(program: string) {
    super('large');
    this.program = program;
    Site.all.add(this);
    fs.writeFileSync(this.policy, JSON.stringify(
      { targets: { near: { folder: this.target } }, after: '0s', release: { stay: '0s' } }));
  }

  get agentPid(): number {
    return this.agent?.pid ?? 0;
  }

  /** Makes an empty volume that is large enough for a shape. */
  format({ files, dataBytes }: Shape): Promise<void> {
    return this.mkfs(16 * GIB + Math.ceil(files * META_BYTES_PER_FILE / GIB) * GIB,
      Math.ceil(dataBytes / MIB) * MIB);
  }

  async populate(shape: Shape): Promise<this> {
    const { files, perDir, bigBytes = 0, isOffline = false, members = 0 } = shape;
    const program = join(this.dir, 'populate');
    if (Site.generator === null) {
      execFileSync('cc', ['-O2', '-o', program, join(repoDir, 'bench/large/populate.c')]);
      Site.generator = fs.readFileSync(program);
    }
    fs.writeFileSync(program, Site.generator, { mode: 0o755 });
    await this.format(shape);
    const options = Object.entries({ dirs: files / perDir, files: perDir, blocks: 1, members,
      offline: Number(isOffline), extents: Math.sign(bigBytes),
      extent_blocks: bigBytes / FILE_BYTES }).map((pair) => pair.join('='));
    const printed = execFileSync(program, [this.meta, ...options], { encoding: 'utf8' });
    this.layout = { ...shape, ...JSON.parse(printed) as Layout };
    return this;
  }

  file(nr: number): string {
    const dir = Math.floor(nr / this.layout.perDir);
    return `${this.mnt}/t${Math.floor(dir / DIRS_PER_TOP)}/d${dir}/f${nr}`;
  }

  /** @throws unless files from the first to the last exist, and have their size */
  verifySample(): void {
    for (let i = 0; i <= SAMPLES; i++) {
      const path = this.file(Math.floor(i * (this.layout.files - 1) / SAMPLES));
      assert.equal(fs.statSync(path).size, FILE_BYTES, `${path} has the wrong size`);
    }
  }

  /** Runs `work` on a new mount, whose caches are empty. */
  async mounted<T>(work: () => T | Promise<T>): Promise<T> {
    this.mount();
    const result = await work();
    await this.stopAgent('SIGKILL');
    this.umount();
    return result;
  }

  commit(): void {
    const fd = fs.openSync(this.mnt, 'r');
    fs.fsyncSync(fd);
    fs.closeSync(fd);
  }

  controlText(name: string): string {
    return fs.readFileSync(join(this.control, name), 'utf8');
  }

  archive(...args: string[]): string {
    return this.must('archive', ...args, '-p', this.mnt);
  }

  /** What the daemon and the agent together use during `work`. */
  async measure(work: () => unknown): Promise<Cost> {
    const usage = (): Usage => plus(usageOf(this.daemonPid), usageOf(this.agentPid));
    const before = usage();
    const wallSec = await asyncDurationMs(work) / 1000;
    const after = usage();
    return { ...combine(after, before, (a, b) => a - b), peakBytes: after.peakBytes, wallSec };
  }

  /** Runs a command with `--json`. Its cost includes the daemon's. */
  async measureCommand(args: string[], status = 0): Promise<{ cost: Cost; json: unknown }> {
    const hook = join(this.dir, 'usage.cjs');
    fs.writeFileSync(hook, USAGE_HOOK);
    fs.writeFileSync(`${hook}.out`, '');
    let [out, err] = ['', ''];
    const around = await this.measure(async () => {
      const child = this.command = spawn(process.execPath, [this.program, ...args, '--json'],
        { env: { ...this.env, TMPDIR: this.dir, NODE_OPTIONS: `-r ${JSON.stringify(hook)}` } });
      child.stdout.on('data', (bytes) => { out += String(bytes); });
      child.stderr.on('data', (bytes) => { err = (err + String(bytes)).slice(-2000); });
      await once(child, 'close');
      assert.equal(child.exitCode, status, `scoutfs ${args.join(' ')}: exit status ${
        child.exitCode ?? child.signalCode}: ${err}${out.slice(0, 2000)}`);
    });
    const own = fs.readFileSync(`${hook}.out`, 'utf8').split('\0').slice(0, -1).map(parseUsage)
      .reduce((a, b) => combine(a, b, Math.max));
    return { cost: { ...around, ...plus(around, own) }, json: JSON.parse(out) };
  }

  /** Runs dd(1), which can block on the mount for longer than the limit. */
  async dd(...args: string[]): Promise<void> {
    const child = this.command = spawn('dd', [...args, 'status=none'],
      { stdio: 'inherit', timeout: Site.limitSec * 1000, killSignal: 'SIGKILL' });
    await once(child, 'close');
    assert.equal(child.exitCode, 0,
      `dd ${args.join(' ')} ${child.killed ? 'timed out' : 'failed'}: ${this.agentText()}`);
  }

  /** Polls while the agent, if any, is alive. */
  async until(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
    const endMs = performance.now() + Site.limitSec * 1000;
    while (!await isDone()) {
      const status = this.agent?.exitCode ?? this.agent?.signalCode ?? null;
      if (status !== null) throw new Error(`the agent exited (${status}): ${this.agentText()}`);
      if (performance.now() > endMs) {
        throw new Error(`waited ${Site.limitSec} s for ${what}: ${this.agentText()}`);
      }
      await sleep(POLL_MS);
    }
  }

  async startAgent(): Promise<void> {
    const log = fs.openSync(this.agentLog, 'w');
    this.agent = spawn(process.execPath, [this.program, 'archive', 'run', '-p', this.mnt],
      { env: { ...this.env, TMPDIR: this.dir, NODE_OPTIONS: '' }, stdio: ['ignore', log, log] });
    fs.closeSync(log);
    await this.until('the agent', () => this.controlText('archive_agent').includes('"running"'));
  }

  /** After SIGKILL, the next agent would wait for this one's heartbeat to expire. */
  async stopAgent(signal: NodeJS.Signals = 'SIGTERM'): Promise<void> {
    const { agent } = this;
    if (agent?.kill(signal) === true) {
      await this.until('the agent to exit', () => (agent.exitCode ?? agent.signalCode) !== null);
    }
    this.agent = null;
  }

  override end(): void {
    for (const child of [this.command, this.agent]) child?.kill('SIGKILL');
    this.kill();
    if (Site.all.delete(this)) super.end();
  }

  private agentText(): string {
    return this.agent === null ? '' : fs.readFileSync(this.agentLog, 'utf8').slice(-2000);
  }
}
