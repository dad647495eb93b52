/**
 * Real mounts for tests: volumes on sparse image files, and the compiled command.
 *
 * Every rig has its own directory with images, a mount point and a run directory. At its end it
 * unmounts or kills whatever remains. Tests that use it need root and /dev/fuse, and are skipped
 * without them.
 */
import { execFileSync, spawnSync } from 'node:child_process';
import {
  closeSync, existsSync, fsyncSync, mkdirSync, openSync, readFileSync, readdirSync, truncateSync,
} from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import type { CheckReport } from '../../host/tools/check.js';
import { daemonRuns } from '../../host/env/os/rundir.js';
import { sendSignal } from '../../host/env/os/signal.js';
import type { MountCounters } from '../../host/super.js';
import { programPath, tempDir } from './shared.js';
import { assertSyncLog, hasSyncLog, wantsSyncLog } from './sync_log_mode.js';

const GIB = 1024 ** 3;
const COMMAND_TIMEOUT_MS = nightly() ? 900_000 : 240_000;
const COUNTERS_WAIT_MS = 10_000;
const EXIT_WAIT_MS = 60_000;

/** For tap's `skip`: false when this process can mount, else the reason. */
export function skipWithoutFuse(): false | string {
  if (process.getuid?.() !== 0) return 'mounting needs root';
  return existsSync('/dev/fuse') ? false : 'no /dev/fuse';
}

/** Whether this is scripts/nightly: tests run their longer variants. */
export function nightly(): boolean {
  return process.env['SCOUTFS_NIGHTLY'] === '1';
}

/** For tap's `skip`: false in scripts/nightly, else the reason. */
export function skipUnlessNightly(): false | string {
  return nightly() ? false : 'nightly only';
}

/** For tap's `skip`: false when `program` is on PATH, else the reason. */
export function skipWithout(program: string): false | string {
  const found = spawnSync('sh', ['-c', 'command -v "$0"', program]).status === 0;
  return found ? false : `no ${program}`;
}

export interface Result {
  status: number;
  out: string;
  err: string;
}

/** The file `debug_counters` of the run directory. */
export interface DaemonCounters extends MountCounters {
  nr: number;
  promises: number;
}

/** A TCP port that was free a moment ago. */
export function freePort(): Promise<number> {
  return new Promise((resolve, reject) => {
    const s = createServer();
    s.on('error', reject);
    s.listen(0, '127.0.0.1', () => {
      const at = s.address();
      s.close(() => {
        if (at === null || typeof at === 'string') reject(new Error('no port'));
        else resolve(at.port);
      });
    });
  });
}

/**
 * Arguments for bash that run umount(8) on `dir`, retrying for 30 s while the mount is busy.
 *
 * Other processes hold brief references to any mount. In particular `scoutfs doctor`, run by a
 * concurrent test, calls statfs(2) on every scoutfs mount of the machine, and the mount is busy
 * until its daemon replies. A leaked descriptor does not go away, so it still fails the unmount.
 */
export function umountArgs(dir: string): string[] {
  return ['-c', `until out=$(LC_ALL=C umount -i "$0" 2>&1); do
    [[ $out == *busy* ]] && ((++tries < 300)) || { echo "$out" >&2; exit 1; }
    sleep 0.1
  done`, dir];
}

/** Commits a mount. With the sync log, an fsync of anything but the root may not. */
export function commit(mountPoint: string): void {
  const fd = openSync(mountPoint, 'r');
  try {
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
}

export class Rig {
  readonly dir: string;
  readonly meta: string;
  readonly data: string;
  readonly mnt: string;
  readonly run: string;
  readonly log: string;
  /** The `scoutfs` program that it runs. */
  program = programPath('scoutfs');
  private readonly remove: () => void;

  constructor(name: string) {
    const { dir, remove } = tempDir(`scoutfs-${name}`);
    this.dir = dir;
    this.remove = remove;
    this.meta = join(dir, 'meta.img');
    this.data = join(dir, 'data.img');
    this.mnt = join(dir, 'mnt');
    this.run = join(dir, 'run');
    this.log = join(dir, 'log');
    mkdirSync(this.mnt);
  }

  /** Environment of its commands. */
  get env(): NodeJS.ProcessEnv {
    return { ...process.env, SCOUTFS_RUN_DIR: this.run };
  }

  private get usesSyncLog(): boolean {
    return wantsSyncLog() && this.program === programPath('scoutfs');
  }

  /** Runs `scoutfs`. */
  scoutfs(...args: string[]): Result {
    const words = [this.program, ...args];
    if (args[0] === 'mkfs' && this.usesSyncLog) words.push('--sync-log');
    const r = spawnSync(process.execPath, words, {
      encoding: 'utf8', env: this.env,
      timeout: COMMAND_TIMEOUT_MS, maxBuffer: 1 << 28,
    });
    return { status: r.status ?? -1, out: r.stdout, err: r.stderr };
  }

  /** Like `scoutfs`, but throws if the command fails. @returns its output */
  must(...args: string[]): string {
    const r = this.scoutfs(...args);
    if (r.status !== 0) throw new Error(`scoutfs ${args.join(' ')}: ${r.status}: ${r.err}${r.out}`);
    return r.out;
  }

  makeImages(metaBytes = 6 * GIB, dataBytes = 4 * GIB): void {
    for (const [path, bytes] of [[this.meta, metaBytes], [this.data, dataBytes]] as const) {
      closeSync(openSync(path, 'w'));
      truncateSync(path, bytes);
    }
  }

  async mkfs(metaBytes?: number, dataBytes?: number): Promise<void> {
    this.makeImages(metaBytes, dataBytes);
    this.must('mkfs', '-A', '-f', '-Q', `0,127.0.0.1,${await freePort()}`, this.meta, this.data);
  }

  /** Arguments of a mount of slot 0. */
  mountArgs(options = ''): string[] {
    return ['mount', '--log', this.log, '-o',
      `metadev_path=${this.meta},quorum_slot_nr=0${options === '' ? '' : `,${options}`}`,
      this.data, this.mnt];
  }

  mount(options = ''): void {
    if (this.usesSyncLog && !hasSyncLog(this.meta)) {
      // A fixture or a loaded dump.
      this.must('sync-log', 'on', this.meta, this.data);
      assertSyncLog(this.meta);
    }
    this.must(...this.mountArgs(options));
  }

  /**
   * Returns when the daemon has exited, which a copy of the mount in another namespace can delay.
   * Uses plain umount(8), which is faster than `scoutfs umount`; that has its own tests.
   */
  umount(): void {
    const pid = this.daemonPid;
    execFileSync('bash', umountArgs(this.mnt));
    for (let waitedMs = 0; waitedMs < COMMAND_TIMEOUT_MS && isRunning(pid); waitedMs += 5) {
      sleepMs(5);
    }
  }

  /** The directory of the daemons' records. */
  private get records(): string {
    return join(this.run, '.mounts');
  }

  /** Names of all mounts that have a record, dead ones included. */
  get idents(): string[] {
    return readdirSafe(this.records);
  }

  /** The control tree of the only mount. */
  get control(): string {
    const [ident, ...more] = this.idents;
    if (ident === undefined || more.length > 0) throw new Error('not exactly one mount');
    return join(this.run, ident);
  }

  /** The pid of the running daemon, 0 when there is none. */
  get daemonPid(): number {
    for (const ident of this.idents) {
      try {
        const [pid, startTime = ''] =
          readFileSync(join(this.records, ident, 'pid'), 'utf8').trim().split(' ');
        if (daemonRuns({ pid: Number(pid), startTime })) return Number(pid);
      } catch {
        // the record was removed concurrently
      }
    }
    return 0;
  }

  /** The daemon's debug counters (host/cli/daemon_main.ts, SIGUSR2). */
  counters(): DaemonCounters {
    const before = this.readCounters()?.nr ?? 0;
    process.kill(this.daemonPid, 'SIGUSR2');
    for (let waitedMs = 0; waitedMs < COUNTERS_WAIT_MS; waitedMs += 2) {
      const now = this.readCounters();
      if (now !== null && now.nr > before) return now;
      sleepMs(2);
    }
    throw new Error('the daemon wrote no counters');
  }

  private readCounters(): DaemonCounters | null {
    for (const ident of this.idents) {
      const file = join(this.records, ident, 'debug_counters');
      if (existsSync(file)) return JSON.parse(readFileSync(file, 'utf8')) as DaemonCounters;
    }
    return null;
  }

  /** Kills the daemon as a power cut of its host would. */
  kill(): void {
    const pid = this.daemonPid;
    if (pid === 0) return;
    sendSignal(pid, 'SIGKILL');
    // Its last thread can outlive the descriptors, and a new mount is refused until then.
    for (let waitedMs = 0; waitedMs < EXIT_WAIT_MS && this.daemonPid === pid; waitedMs += 5) {
      sleepMs(5);
    }
  }

  /** The checker's findings, one line each; empty for a consistent volume. */
  check(): string[] {
    return this.checkReport().findings.map((f) => `${f.id}: ${f.message}`);
  }

  /** The checker's full report. */
  checkReport(): CheckReport {
    const r = this.scoutfs('check', '--json', this.meta, this.data);
    return JSON.parse(r.out) as CheckReport;
  }

  /** Text of the daemon's log. */
  logText(): string {
    return existsSync(this.log) ? readFileSync(this.log, 'utf8') : '';
  }

  /** Unmounts or kills what is left and removes everything. */
  end(): void {
    const pid = this.daemonPid;
    if (pid !== 0) this.scoutfs('umount', '-t', '20', this.mnt);
    this.kill();
    const left = this.idents.map((ident) => join(this.run, ident));
    for (const dir of [this.mnt, ...left]) spawnSync('umount', ['-l', dir]);
    this.remove();
  }
}

/** Whether a process exists and is not a zombie, which has no open files. */
export function isRunning(pid: number): boolean {
  return readdirSafe(`/proc/${pid}/fd`).length > 0;
}

/** Command lines of the daemons whose configuration names something in `dir`. */
export function processesOf(dir: string): string[] {
  return readdirSync('/proc').filter((n) => /^\d+$/.test(n)).flatMap((pid) => {
    try {
      const line = readFileSync(`/proc/${pid}/cmdline`, 'utf8').replaceAll('\0', ' ').trim();
      return line.includes('daemon_main') && line.includes(`"${dir}/`) ? [`${pid}: ${line}`] : [];
    } catch {
      return [];
    }
  });
}

function readdirSafe(dir: string): string[] {
  try {
    return readdirSync(dir);
  } catch {
    return [];
  }
}

export function sleepMs(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

/** Output of a command; throws when it fails. */
export function sh(command: string, cwd?: string): string {
  return execFileSync('bash', ['-c', command],
    { encoding: 'utf8', maxBuffer: 1 << 28, ...(cwd === undefined ? {} : { cwd }) });
}
