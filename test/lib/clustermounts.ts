/**
 * Clusters of real mounts for tests: N daemons of one volume on this machine.
 *
 * The volume is on sparse image files. The first `members` nodes have a quorum slot each, with a
 * loopback address of its own (127.0.0.1, 127.0.0.2, ...) and a port that was free; the others are
 * plain clients. All share one run directory, so that the daemons' local fence agent can fence
 * them, unless a node has a `host`: then it is a separate machine, with the command prefix (a
 * network namespace) and the run directory of that host.
 *
 * Tests kill, stop, unmount and remount nodes. Every wait has a timeout, whose error names the node
 * and shows the tail of its log. Remaining daemons are killed and unmounted when the test ends.
 */
import { execFile, spawn, spawnSync } from 'node:child_process';
import type { ChildProcess } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import type { Cluster } from '../../host/admin/cluster_view.js';
import type { CheckReport } from '../../host/tools/check.js';
import { sendSignal } from '../../host/env/os/signal.js';
import { Background } from './background.js';
import type { Result } from './mounted.js';
import { commit, freePort, isRunning, umountArgs } from './mounted.js';
import { programPath, releasesDir, tempDir } from './shared.js';
import { assertSyncLog, wantsSyncLog } from './sync_log_mode.js';
import { until } from './until.js';

const GIB = 1024 ** 3;
/** Twice the reserve of alloc.md 8 in either pool, and room for what tests do. */
const META_BASE_GIB = 6;
const META_NODE_GIB = 5;
/** Each mount may hold 4 GiB of free data space of its own. */
const DATA_BASE_GIB = 8;
const DATA_NODE_GIB = 4;
const COMMAND_TIMEOUT_MS = 240_000;
const SIGNALS = ['SIGTERM', 'SIGINT', 'SIGHUP'] as const;
const LOG_TAIL_LINES = 30;
const ROTATE_TRIES = 100;
const MERGE_TOUCH_MS = 200;

/** The host on which a node's commands run. */
export interface Host {
  /** Prefix of every command, such as `nsenter --net=...`; empty for this machine. */
  prefix: readonly string[];
  /** Address of its quorum slot. */
  addr: string;
  runDir: string;
  /** The `scoutfs` program that it has installed, if not this build's. */
  program?: string;
}

export interface ClusterShape {
  /** Nodes with a quorum slot: 1, 2, 3 and so on. */
  members: number;
  clients?: number;
  /** Mount options of every node. */
  options?: string;
  /** The nodes with odd numbers get `kernel_cache=1`, so that one run covers both settings. */
  mixesKernelCache?: boolean;
  /** Omits `cluster_key=none`, which saves the CPU time of TLS in all other tests. */
  usesStoredKey?: boolean;
  metaBytes?: number;
  dataBytes?: number;
  /** One per node; default: this machine. */
  hosts?: readonly Host[];
}

export interface CommandOptions {
  /** Path of a program to run instead of `scoutfs`. */
  program?: string;
  /** Additional environment variables. */
  env?: NodeJS.ProcessEnv;
  timeoutMs?: number;
}

/** One mount of the cluster. */
export class ClusterNode {
  readonly mnt: string;
  readonly log: string;
  /** Device paths on its host, if they differ from the cluster's images. */
  devices: { meta: string; data: string } | null = null;
  /** Number of running mount commands, each of which may still start a daemon. */
  mounting = 0;
  /** Port of its quorum slot; 0 for a plain client. */
  port = 0;

  constructor(readonly cluster: ClusterMounts, readonly nr: number,
    /** Its quorum slot, null for a plain client. */
    readonly slot: number | null, readonly host: Host) {
    this.mnt = join(cluster.dir, `mnt${nr}`);
    this.log = join(cluster.dir, `log${nr}`);
    fs.mkdirSync(this.mnt);
  }

  /** A path below the mount point. */
  p(...names: string[]): string {
    return join(this.mnt, ...names);
  }

  /** Runs `scoutfs` on this node's host. */
  async scoutfs(...args: string[]): Promise<Result> {
    return runCommand(this.host, args);
  }

  /** Starts `scoutfs` in the background on this node's host. The caller must stop it. */
  start(args: readonly string[], options: CommandOptions = {}): Background {
    return new Background(startCommand(this.host, args, options));
  }

  /** Like `scoutfs`, but throws if the command fails. @returns its output */
  async must(...args: string[]): Promise<string> {
    const r = await this.scoutfs(...args);
    if (r.status !== 0) {
      throw new Error(`node ${this.nr}: scoutfs ${args[0] ?? ''}: ${r.status}: ${r.err}${r.out}${
        this.logTail()}`);
    }
    return r.out;
  }

  /** Arguments of its mount command. */
  mountArgs(options = ''): string[] {
    const { options: common, shape } = this.cluster;
    const { meta, data } = this.devices ?? this.cluster;
    const slot = this.slot === null ? [] : [`quorum_slot_nr=${this.slot}`];
    const extra = process.env['SCOUTFS_TEST_MOUNT_OPTIONS'] ?? '';
    const cache = shape.mixesKernelCache === true && this.nr % 2 === 1 ? 'kernel_cache=1' : '';
    // Earlier releases take `none` for a path, and have no key by default.
    const isRelease = this.host.program?.startsWith(releasesDir) === true;
    const key = shape.usesStoredKey === true || isRelease ? '' : 'cluster_key=none';
    const all = [`metadev_path=${meta}`, ...slot, key, cache, extra, common, options]
      .filter((o) => o !== '');
    return ['mount', '--log', this.log, '-o', all.join(','), data, this.mnt];
  }

  /** Resolves when the mount is usable. */
  async mount(options = ''): Promise<void> {
    this.mounting += 1;
    try {
      await this.must(...this.mountArgs(options));
    } finally {
      this.mounting -= 1;
    }
  }

  /** Resolves when its daemon has left the cluster and exited. */
  async umount(): Promise<void> {
    const { pid } = this;
    await promisify(execFile)('bash', umountArgs(this.mnt));
    // A concurrent test may briefly hold a copy of the mount in its own mount namespace.
    await until(() => !isRunning(pid), `node ${this.nr}: its daemon has exited`)
      .catch((e: unknown) => { throw new Error(`${String(e)}\n${this.logTail()}`); });
  }

  async remount(options = ''): Promise<void> {
    await this.umount();
    await this.mount(options);
  }

  /** The run directory's records for this mount point, including those of dead daemons. */
  private records(): { ident: string; pid: number; alive: boolean; rid: string }[] {
    const dir = join(this.host.runDir, '.mounts');
    return namesIn(dir).flatMap((ident) => {
      const file = (name: string): string => textOf(join(dir, ident, name)).trim();
      if (file('mount_point') !== this.mnt) return [];
      const [pidText = '', start = ''] = file('pid').split(' ');
      const pid = Number(pidText);
      return [{ ident, pid, rid: file('rid'), alive: start !== '' && startTime(pid) === start }];
    });
  }

  /** The pid of the running daemon, 0 when there is none. */
  get pid(): number {
    return this.records().find((r) => r.alive)?.pid ?? 0;
  }

  /** Name of the live mount in the run directory. */
  get ident(): string {
    const live = this.records().find((r) => r.alive);
    if (live === undefined) throw new Error(`node ${this.nr}: not mounted${this.logTail()}`);
    return live.ident;
  }

  /** Mount id as 16 hex digits. */
  get rid(): string {
    const { ident } = this;
    return textOf(join(this.host.runDir, '.mounts', ident, 'rid')).trim();
  }

  /** The waits that `scoutfs cluster` reports on its host, each as kind and text. */
  async waits(): Promise<string[]> {
    const { clusters } = JSON.parse(await this.must('cluster', '--json')) as
      { clusters: Cluster[] };
    return clusters.flatMap((c) => c.waiting.map((w) => `${w.kind} ${w.text}`));
  }

  /** A file of its control tree. */
  control(...names: string[]): string {
    return join(this.host.runDir, this.ident, ...names);
  }

  /** Text of a file of its control tree, '' if it cannot be read. */
  show(...names: string[]): string {
    return textOf(this.control(...names));
  }

  counter(name: string): number {
    return Number(this.show('counters', name));
  }

  get isLeader(): boolean {
    return this.pid !== 0 && this.show('quorum', 'is_leader').trim() === '1';
  }

  /** Simulates a crash with SIGKILL. Resolves when all threads have exited. */
  async kill(): Promise<void> {
    const { pid } = this;
    if (pid === 0) return;
    sendSignal(pid, 'SIGKILL');
    await until(() => namesIn(`/proc/${pid}/task`).length <= 1 && namesIn(`/proc/${pid}/fd`)
      .length === 0, `node ${this.nr} is gone`);
  }

  /** Simulates a hung host with SIGSTOP. */
  stop(): void {
    this.signal('SIGSTOP');
  }

  /** Resumes a stopped daemon. */
  resume(): void {
    this.signal('SIGCONT');
  }

  signal(name: NodeJS.Signals): void {
    const { pid } = this;
    // To kill(2), pid 0 means the test's own process group.
    if (pid !== 0) sendSignal(pid, name);
  }

  /** Resident memory in bytes. */
  get rssBytes(): number {
    const line = /^VmRSS:\s+(\d+) kB$/m.exec(textOf(`/proc/${this.pid}/status`));
    return Number(line?.[1] ?? 0) * 1024;
  }

  /** Text of the daemon's log. */
  logText(): string {
    return textOf(this.log);
  }

  logTail(): string {
    return `\n--- log of node ${this.nr}\n${
      this.logText().trimEnd().split('\n').slice(-LOG_TAIL_LINES).join('\n')}`;
  }
}

export class ClusterMounts {
  readonly dir: string;
  readonly meta: string;
  readonly data: string;
  readonly run: string;
  readonly nodes: ClusterNode[];
  readonly options: string;
  private readonly remove: () => void;

  private constructor(name: string, readonly shape: ClusterShape) {
    const { dir, remove } = tempDir(`scoutfs-${name}`);
    this.dir = dir;
    this.remove = remove;
    fs.chmodSync(dir, 0o755);
    this.meta = join(dir, 'meta.img');
    this.data = join(dir, 'data.img');
    this.run = join(dir, 'run');
    this.options = shape.options ?? '';
    for (const s of SIGNALS) process.on(s, this.onSignal);
    const count = shape.members + (shape.clients ?? 0);
    this.nodes = Array.from({ length: count }, (_, nr) => {
      const here: Host = { prefix: [], addr: `127.0.0.${nr + 1}`, runDir: this.run };
      return new ClusterNode(this, nr, nr < shape.members ? nr : null, shape.hosts?.[nr] ?? here);
    });
  }

  /** A fresh volume with its nodes, none of them mounted. */
  static async make(name: string, shape: ClusterShape): Promise<ClusterMounts> {
    const cluster = new ClusterMounts(name, shape);
    await cluster.mkfs();
    return cluster;
  }

  /** Like `make`, and mounts all nodes. */
  static async start(name: string, shape: ClusterShape): Promise<ClusterMounts> {
    const cluster = await ClusterMounts.make(name, shape);
    try {
      await cluster.mountAll();
    } catch (e) {
      await cluster.end();
      throw e;
    }
    return cluster;
  }

  private async mkfs(): Promise<void> {
    const metaDefault = (META_BASE_GIB + META_NODE_GIB * this.nodes.length) * GIB;
    const dataDefault = (DATA_BASE_GIB + DATA_NODE_GIB * this.nodes.length) * GIB;
    const { metaBytes = metaDefault, dataBytes = dataDefault } = this.shape;
    for (const [path, bytes] of [[this.meta, metaBytes], [this.data, dataBytes]] as const) {
      fs.closeSync(fs.openSync(path, 'w', 0o600));
      fs.truncateSync(path, bytes);
    }
    const slots: string[] = [];
    for (const n of this.nodes) {
      if (n.slot === null) continue;
      n.port = await freePort();
      slots.push('-Q', `${n.slot},${n.host.addr},${n.port}`);
    }
    const usesSyncLog = wantsSyncLog() && this.nodes.every((n) => n.host.program === undefined);
    const options = usesSyncLog ? ['--sync-log'] : [];
    await this.node(0).must('mkfs', '-A', '-f', ...options, ...slots, this.meta, this.data);
    if (usesSyncLog) assertSyncLog(this.meta);
  }

  /** Node `nr`. */
  node(nr: number): ClusterNode {
    const n = this.nodes[nr];
    if (n === undefined) throw new Error(`no node ${nr}`);
    return n;
  }

  /** Runs `scoutfs` on this machine. @returns its output @throws if it fails */
  async must(...args: string[]): Promise<string> {
    const r = await runCommand({ prefix: [], addr: '', runDir: this.run }, args);
    if (r.status !== 0) throw new Error(`scoutfs ${args.join(' ')}: ${r.status}: ${r.err}${r.out}`);
    return r.out;
  }

  /** Mounts all nodes concurrently: no mount completes without a quorum. */
  async mountAll(options = ''): Promise<void> {
    await Promise.all(this.nodes.filter((n) => n.pid === 0).map((n) => n.mount(options)));
  }

  /** Unmounts all nodes concurrently: the last members can only leave together. */
  async umountAll(): Promise<void> {
    await Promise.all(this.nodes.filter((n) => n.pid !== 0).map((n) => n.umount()));
  }

  get leader(): ClusterNode | null {
    return this.nodes.find((n) => n.slot !== null && n.isLeader) ?? null;
  }

  /** For a quick failover. A short timeout causes spurious elections under load, so reset it. */
  setHeartbeatTimeout(ms = 10_000): void {
    for (const n of this.nodes.filter((o) => o.slot !== null && o.pid !== 0)) {
      fs.writeFileSync(n.control('mount_options', 'quorum_heartbeat_timeout_ms'), String(ms));
    }
  }

  /** Waits for a leader other than `except`. */
  async newLeader(except: ClusterNode | null = null): Promise<ClusterNode> {
    const found = (): ClusterNode | undefined =>
      this.nodes.find((n) => n !== except && n.slot !== null && n.isLeader);
    await until(() => found() !== undefined, 'there is a leader');
    return found() ?? this.newLeader(except);
  }

  /**
   * Makes the server take the srch log file of a mount, which must have entries. The trigger fires
   * at the next commit of any mount with a log file, so it may have to be armed again.
   * @param path an existing file or directory on that mount; its times are changed
   */
  rotateSrchLog(path: string): void {
    const { leader } = this;
    if (leader === null) throw new Error('no leader');
    const node = this.nodes.find((n) => `${path}/`.startsWith(`${n.mnt}/`));
    if (node === undefined) throw new Error(`${path}: not on a mount of the cluster`);
    const rotations = leader.counter('srch_rotate_log');
    const fd = fs.openSync(path, 'r');
    for (let tries = 0; leader.counter('srch_rotate_log') === rotations; tries++) {
      if (tries === ROTATE_TRIES) throw new Error(`${path}: no srch log file was rotated`);
      fs.writeFileSync(leader.control('debug', 'trigger', 'srch_force_log_rotate'), '1');
      // A transaction without changes is not committed.
      fs.futimesSync(fd, tries, tries);
      commit(node.mnt);
    }
    fs.closeSync(fd);
  }

  /**
   * Forces a merge of all log trees, which otherwise waits until they are large. Resolves when that
   * is done; leaves a file of each mounted node in `dir`, which has to exist.
   */
  async merge(dir = '.'): Promise<void> {
    const leader = await this.newLeader();
    const merges = leader.counter('log_merge_complete');
    let armedAtTimeouts = -1;
    await until(async () => {
      // The trigger is spent if a slow mount does not commit within `log_merge_wait_timeout_ms`.
      const timeouts = leader.counter('log_merge_wait_timeout');
      if (timeouts !== armedAtTimeouts) {
        fs.writeFileSync(leader.control('debug', 'trigger', 'log_merge_force_finalize_ours'), '1');
        armedAtTimeouts = timeouts;
      }
      // The server checks the trigger when a mount opens a transaction.
      this.touchAll(dir);
      await sleep(MERGE_TOUCH_MS);
      return leader.counter('log_merge_complete') > merges;
    }, 'the log trees are merged');
  }

  /** Changes something on every mounted node, and commits it. */
  private touchAll(dir: string): void {
    for (const n of this.nodes.filter((o) => o.pid !== 0)) {
      fs.writeFileSync(n.p(dir, `merge${n.nr}`), 'merge');
      commit(n.mnt);
    }
  }

  /** The checker's findings, one line each; empty for a consistent volume. */
  async check(): Promise<string[]> {
    return (await this.checkReport()).findings.map((f) => `${f.id}: ${f.message}`);
  }

  async checkReport(): Promise<CheckReport> {
    const r = await runCommand({ prefix: [], addr: '', runDir: this.run },
      ['check', '--json', this.meta, this.data]);
    if (r.status > 1) throw new Error(`check: ${r.err}${r.out}`);
    return JSON.parse(r.out) as CheckReport;
  }

  /** The error and fatal lines in the logs of all nodes. */
  loggedErrors(): string[] {
    return this.nodes.flatMap((n) => n.logText().split('\n')
      .filter((l) => / (error|fatal) /.test(l)).map((l) => `node ${n.nr}: ${l}`));
  }

  /** Kills and unmounts whatever is left and removes everything. */
  async end(): Promise<void> {
    await until(() => {
      this.killAll();
      return this.nodes.every((n) => n.pid === 0 && n.mounting === 0);
    }, 'all daemons are gone').catch(() => undefined);
    // A daemon may have mounted something while it was being killed.
    this.killAll();
    this.remove();
    for (const s of SIGNALS) process.off(s, this.onSignal);
  }

  private killAll(): void {
    for (const n of this.nodes) {
      const { pid } = n;
      if (pid === 0) continue;
      sendSignal(pid, 'SIGKILL');
      sendSignal(pid, 'SIGCONT');
    }
    // Use the mount table: access to a mount without a daemon could block.
    for (const dir of new Set([this.dir, ...this.nodes.map((n) => n.host.runDir)])) {
      for (const mnt of mountsBelow(dir)) spawnSync('umount', ['-i', '-l', mnt]);
    }
  }

  /** A test that is killed by a signal leaves no daemons behind. */
  private readonly onSignal = (signal: NodeJS.Signals): void => {
    this.killAll();
    this.remove();
    for (const s of SIGNALS) process.off(s, this.onSignal);
    process.kill(process.pid, signal);
  };
}

/** Mount points below a directory, the deepest first. */
export function mountsBelow(dir: string): string[] {
  return textOf('/proc/mounts').split('\n').map((l) => l.split(' ')[1] ?? '')
    .filter((p) => p.startsWith(`${dir}/`)).reverse();
}

/** Starts the compiled command. Without env, the test runner would load itself into it. */
function startCommand(host: Host, args: readonly string[], options: CommandOptions): ChildProcess {
  const { env, timeoutMs } = options;
  const [program = '', ...words] = [...host.prefix, 'env', process.execPath,
    options.program ?? host.program ?? programPath('scoutfs'), ...args];
  return spawn(program, words, { stdio: ['ignore', 'pipe', 'pipe'],
    ...timeoutMs === undefined ? {} : { timeout: timeoutMs },
    env: { ...process.env, SCOUTFS_RUN_DIR: host.runDir, ...env } });
}

async function runCommand(host: Host, args: readonly string[]): Promise<Result> {
  const child = startCommand(host, args, { timeoutMs: COMMAND_TIMEOUT_MS });
  const running = new Background(child);
  const failed = new Promise<never>((_, reject) => { child.on('error', reject); });
  const status = await Promise.race([running.ended, failed]);
  return { status: status ?? -1, out: running.out, err: running.err };
}

function namesIn(dir: string): string[] {
  try {
    return fs.readdirSync(dir);
  } catch {
    return [];
  }
}

function textOf(path: string): string {
  try {
    return fs.readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

/** The start time of a running process, which detects pid reuse. */
function startTime(pid: number): string | null {
  const stat = textOf(`/proc/${pid}/stat`);
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return fields[0] === 'Z' || fields[0] === 'X' ? null : fields[19] ?? null;
}
