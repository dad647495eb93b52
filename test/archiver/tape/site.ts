/**
 * Many tape programs, their owners and a fake library in one process, on a simulated clock.
 *
 * A killed program runs no handler: its sleeps and commands never return, and its locks are freed.
 */
import { createHash } from 'node:crypto';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { tapeCommandOn } from '../../../host/cli/commands/tape.js';
import { main } from '../../../host/cli/frame.js';
import type { Clock } from '../../../host/env/clock.js';
import { realEnv } from '../../../host/env/env.js';
import { randomFrom } from '../../../host/env/random.js';
import type { DriveRecord } from '../../../host/tape/drives.js';
import { Locks } from '../../../host/tape/files.js';
import { SimClock } from '../../lib/simclock.js';
import type { FakeProcess } from './fake/process.js';
import type { Operation } from './fake/timing.js';
import type { Outcome, RigOptions } from './rig.js';
import { TapeRig } from './rig.js';

export const KILLED = 137;
export const MINUTE_MS = 60_000;
/** With the default scale, this stands for a container of 1 GiB. */
export const OBJECT_BYTES = 32 * 1024;

export const dataOf = (name: string, size = OBJECT_BYTES): Buffer =>
  createHash('shake256', { outputLength: size }).update(name).digest();

export interface SiteOptions extends RigOptions {
  clock?: SimClock;
  /** Device commands take no time, which saves the polling. */
  isInstant?: boolean;
  hasLocalSpools?: boolean;
  /** The hosts that reach each drive; by default all. */
  hosts?: string[][];
}

export interface StartOptions {
  /** Default `a`. */
  host?: string;
  /** The time that the program takes to start; default 0. */
  startMs?: number;
  input?: Uint8Array | AsyncIterable<Uint8Array>;
  /** Replaces `stdout`. */
  output?: (chunk: Uint8Array | string) => Promise<void>;
  keepAlive?: () => void;
}

export interface Program {
  args: readonly string[];
  process: FakeProcess;
  exit: Promise<Outcome>;
}

export class TapeSite {
  /** In memory if possible, because the index syncs every change. */
  readonly dir = fs.mkdtempSync(join(fs.existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'scoutfs-tape-'));
  readonly clock: SimClock;
  readonly rig: TapeRig;
  readonly running = new Set<Program>();
  /** Of owners that failed without being killed. */
  readonly ownerErrors: string[] = [];
  onCommand: ((op: Operation, process: FakeProcess) => void) | null = null;
  private draws = 0;

  constructor(private readonly options: SiteOptions = {}) {
    this.clock = options.clock ?? new SimClock();
    this.rig = new TapeRig(this.dir, { scale: 2 ** 30 / OBJECT_BYTES, ...options, inProcess: true });
    options.hosts?.forEach((hosts, i) => { this.rig.changeDrive(i, { hosts }); });
  }

  static async labelled(options: SiteOptions = {}): Promise<TapeSite> {
    const site = new TapeSite(options);
    await site.until(site.ok(['label', ...site.rig.names]));
    site.rig.resetCounters();
    return site;
  }

  start(args: readonly string[], options: StartOptions = {}): Program {
    const { host = 'a', input = Buffer.alloc(0), keepAlive = () => undefined } = options;
    const process: FakeProcess = this.rig.newProcess({ host, whenDead: 'hang',
      ...this.options.isInstant !== true && { clock: this.clock },
      onCommand: ({ op }) => this.onCommand?.(op, process) });
    const ifAlive = (): Promise<void> => new Promise((resolve) => { if (!process.isDead) resolve(); });
    const clock: Clock = { now: () => this.clock.now(), monotonicMs: () => this.clock.monotonicMs(),
      after: (ms, fn) => this.clock.after(ms, fn), sleep: (ms) => this.clock.sleep(ms).then(ifAlive) };
    const random = randomFrom((length) => dataOf(String(this.draws++), length));
    const [locks, chunks] = [new Locks(), [] as Buffer[]];
    let stderr = '';
    const out = (chunk: Uint8Array | string): void => { chunks.push(Buffer.from(chunk)); };
    const command = tapeCommandOn({ devices: process.devices, hostname: host, locks, keepAlive,
      input: () => input instanceof Uint8Array ? Readable.from([input]) : input,
      output: (chunk) => Promise.resolve(chunk).then(options.output ?? out).then(ifAlive),
      watchCaller: () => () => process.isDead,
      startDaemon: async (words) => {
        const owner = await this.start(words, { host }).exit;
        if (owner.status !== 0 && owner.status !== KILLED) this.ownerErrors.push(owner.stderr);
        return owner.status === 0 ? null : `exit status ${owner.status}: ${owner.stderr}`;
      } });
    const exit = new Promise<number>((resolve, reject) => {
      process.onKill.add(() => { locks.releaseAll(); resolve(KILLED); });
      clock.sleep(options.startMs ?? 0).then(() => main(['tape', '--config', this.configOf(host), ...args], [command],
        { ...realEnv, clock, random }, { out, err: (text) => { stderr += text; } })).then(resolve, reject);
    }).then((status) => {
      this.running.delete(program);
      return { status, stdout: Buffer.concat(chunks.splice(0)), stderr };
    });
    const program: Program = { args, process, exit };
    this.running.add(program);
    return program;
  }

  async ok(args: readonly string[], options?: StartOptions): Promise<Buffer> {
    const { status, stdout, stderr } = await this.start(args, options).exit;
    if (status !== 0) throw new Error(`${args.join(' ')}: status ${status}: ${stderr}`);
    return stdout;
  }

  async put(key: string, host = 'a'): Promise<void> {
    await this.ok(['put', key], { host, input: dataOf(key) });
  }

  /** @throws unless the object has the expected data */
  async get(key: string, host = 'a', data = dataOf(key)): Promise<void> {
    if (!(await this.ok(['get', key], { host })).equals(data)) throw new Error(`${key} differs`);
  }

  /** Runs the clock. A hang fails after a simulated six hours. */
  until<T>(work: Promise<T>): Promise<T> {
    return this.clock.until(work, 360 * MINUTE_MS);
  }

  /** Runs the clock until all programs have exited. */
  async idle(): Promise<void> {
    while (this.running.size > 0) await this.until(Promise.all([...this.running].map((p) => p.exit)));
  }

  /** Rebuilds the index from the cartridges. A torn end makes `scan` exit with 1. */
  async rescan(): Promise<void> {
    await this.idle();
    this.rig.deleteIndex();
    const { status, stderr } = await this.until(this.start(['scan']).exit);
    if (status > 1) throw new Error(stderr);
  }

  driveRecord(index: number): DriveRecord {
    return JSON.parse(fs.readFileSync(join(this.rig.indexDir, 'drives', `${index}.json`), 'utf8')) as DriveRecord;
  }

  remove(): void {
    for (const { process } of this.running) process.kill();
    fs.rmSync(this.dir, { recursive: true });
  }

  private configOf(host: string): string {
    if (this.options.hasLocalSpools !== true) return this.rig.configPath;
    const path = join(this.dir, `${host}.yaml`);
    if (!fs.existsSync(path)) {
      fs.writeFileSync(path,
        `${fs.readFileSync(this.rig.configPath, 'utf8')}pool: tape\nspool: ${this.dir}/spool-${host}\n`);
    }
    return path;
  }
}
