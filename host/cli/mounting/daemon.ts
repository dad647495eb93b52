/**
 * Starts the daemon of a mount and waits for it.
 *
 * `startDaemon` runs the daemon in its own session and returns when it serves requests or has
 * failed. The daemon reports on file descriptor 3, one line of JSON:
 * {"ready":true,"ident":"f.…","warnings":[]} or {"error":"…","errno":"…","isFinal":…}. Lines of
 * {"waiting":"…"} may come first. If the parent is killed while it waits, the daemon notices the
 * closed pipe and undoes everything.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { fileURLToPath } from 'node:url';
import type { Clock } from '../../env/clock.js';
import { ERRNO, ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import type { ErrnoName } from '../../observe/errors.js';
import type { DaemonProgram } from '../../env/os/restart_record.js';
import type { MountInfo } from '../../env/os/rundir.js';
import { daemonRuns } from '../../env/os/rundir.js';
import { programUrl } from '../../env/paths.js';

export interface DaemonConfig {
  dataDevice: string;
  dir: string;
  /** comma separated mount options, metadev_path included */
  options: string;
  /** where the daemon logs; null: standard error */
  logPath: string | null;
  logLevel: string;
  /** The dead mount on `dir`. The start is cancelled if that is unmounted meanwhile. */
  deadRid?: string | undefined;
  /** See `StartOptions`. It is no mount option, so that only `recover` can request it. */
  isUnrestricted?: boolean | undefined;
}

/** File descriptor on which the daemon reports. */
export const REPORT_FD = 3;
/** Threads for device I/O and kernel notifications: I/O depth plus concurrent invalidations. */
const THREADPOOL_SIZE = 24;
const EXIT_POLL_MS = 20;
/** Time for a daemon to exit after it has reported a failure. */
const FAILED_EXIT_WAIT_MS = 5000;

/** A mount that serves requests. */
export interface StartedMount {
  ident: string;
  /** one-line warnings for the user */
  warnings: readonly string[];
  /** `mount -a` found it mounted already. */
  wasMounted?: true;
}

interface Report {
  waiting?: string;
  ready?: boolean;
  ident?: string;
  warnings?: string[];
  error?: string;
  errno?: string;
  isFinal?: boolean;
}

/** A failure of a mount that must not be retried automatically. */
export class FinalRefusal extends ScoutfsError {}

/**
 * What a daemon that this command starts or restarts has to run. With the .deb and the .rpm, both
 * paths are in an installation that outlives an upgrade (env/os/installations.ts).
 */
export function daemonProgram(): DaemonProgram {
  return { node: process.execPath, main: fileURLToPath(programUrl('cli/daemon_main.js')) };
}

/** @returns the mount once it serves requests. @throws the daemon's error */
export async function startDaemon(clock: Clock, cfg: DaemonConfig,
  print?: (line: string) => void): Promise<StartedMount> {
  const { node, main } = daemonProgram();
  const log = cfg.logPath === null ? 'inherit' : fs.openSync(cfg.logPath, 'a', 0o600);
  const child = spawn(node, [main, JSON.stringify(cfg)], {
    detached: true,
    cwd: '/',
    stdio: ['ignore', log, log, 'pipe'],
    // Node would load the certificates at startup, but the daemon does not use TLS.
    env: { ...process.env, UV_THREADPOOL_SIZE: String(THREADPOOL_SIZE),
      NODE_EXTRA_CA_CERTS: undefined },
  });
  if (typeof log === 'number') fs.closeSync(log);
  const stop = (signal: NodeJS.Signals): void => { child.kill(signal); };
  process.once('SIGINT', stop);
  process.once('SIGTERM', stop);
  try {
    const report = await readReport(child, print);
    if (report.ready === true) {
      return { ident: report.ident ?? '', warnings: report.warnings ?? [] };
    }
    // A failed mount leaves nothing behind when the command returns, not even its process.
    await exitOf(clock, child);
    const errno = report.errno !== undefined && report.errno in ERRNO
      ? report.errno as ErrnoName : 'EIO';
    const Failure = report.isFinal === true ? FinalRefusal : ScoutfsError;
    throw new Failure(errno, errno, { message: report.error ?? 'the daemon failed' });
  } finally {
    process.off('SIGINT', stop);
    process.off('SIGTERM', stop);
    child.unref();
  }
}

/** Waits, with a time limit, for a failed daemon to exit. */
function exitOf(clock: Clock, child: ReturnType<typeof spawn>): Promise<void> {
  if (child.exitCode !== null || child.signalCode !== null) return Promise.resolve();
  return new Promise((resolve) => {
    const timer = clock.after(FAILED_EXIT_WAIT_MS, resolve);
    child.once('exit', () => {
      timer.cancel();
      resolve();
    });
  });
}

function readReport(child: ReturnType<typeof spawn>, print?: (line: string) => void):
Promise<Report> {
  const pipe = child.stdio[REPORT_FD];
  return new Promise((resolve, reject) => {
    let text = '';
    const end = (): void => {
      try {
        resolve(JSON.parse(text) as Report);
      } catch {
        resolve({ error: 'the daemon exited during startup (see its log)', errno: 'EIO' });
      }
    };
    if (pipe === null || pipe === undefined) {
      reject(new Error('no report pipe'));
      return;
    }
    pipe.on('data', (b: Buffer) => {
      text = (text + b.toString('utf8')).replace(/^\{"waiting":.*\n/gm, (line) => {
        print?.((JSON.parse(line) as Report).waiting ?? '');
        return '';
      });
      if (!text.includes('\n')) return;
      if ('destroy' in pipe) pipe.destroy();
      end();
    });
    pipe.on('end', end);
    pipe.on('error', (e: Error) => { reject(asScoutfsError(e)); });
    child.on('error', (e: Error) => { reject(asScoutfsError(e)); });
  });
}

/** Waits until the daemon of a mount has exited. @throws ETIMEDOUT after `timeoutMs` */
export async function waitForExit(clock: Clock, m: MountInfo, timeoutMs: number): Promise<void> {
  for (let waitedMs = 0; ; waitedMs += EXIT_POLL_MS) {
    if (!daemonRuns(m)) return;
    if (waitedMs >= timeoutMs) {
      throw new ScoutfsError('ETIMEDOUT', 'ETIMEDOUT', {
        message: `${m.mountPoint}: the daemon (process ${m.pid}) has not exited after ${
          Math.round(timeoutMs / 1000)} s`,
      });
    }
    await clock.sleep(EXIT_POLL_MS);
  }
}
