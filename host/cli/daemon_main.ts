/**
 * The daemon of one mount: the process that `scoutfs mount` starts.
 *
 * It assembles the mount, reports the result on descriptor 3, and runs until the kernel reports the
 * unmount. With a second argument, it takes part in a restart (super/restart/succession.ts).
 * Signals:
 *   - SIGTERM and SIGINT unmount (signal_unmount.ts). A mount that is still starting is cancelled,
 *     as it is when the parent stops waiting for the report.
 *   - SIGHUP, which logrotate sends, reopens the log and commits; the mount continues. The daemon
 *     has no terminal that could send it.
 *   - SIGUSR1 aborts the mount: no commit and no farewell.
 *   - SIGUSR2 writes request cost counters to `debug_counters` in the run directory. With
 *     SCOUTFS_COUNT=1 in the environment, calls into the core and promises are counted too, which
 *     is slower.
 */
import { createHook } from 'node:async_hooks';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { realEnv } from '../env/env.js';
import { limitLargeHeap } from '../env/heap.js';
import { Parent } from '../env/os/parent.js';
import { redirectOutput } from '../env/os/descriptors.js';
import { readMemoryFile } from '../env/os/exec_self.js';
import { writeLog } from '../env/os/log_thread.js';
import { isVolume, mountOn } from '../env/os/mount_table.js';
import { protectFromOomKill } from '../env/os/priority.js';
import { listMounts } from '../env/os/rundir.js';
import type { Log, LogLevel } from '../observe/log.js';
import { openLog } from '../env/open_log.js';
import { PUBLIC_VOLATILE, replaceFile } from '../env/os/whole_file.js';
import { LogFile } from '../observe/log_file.js';
import { asScoutfsError } from '../observe/errors.js';
import type { StartOptions } from '../super.js';
import { Mount } from '../super.js';
import { needsAdministrator } from '../super/refusal.js';
import { rehearse } from '../super/restart/rehearsal.js';
import { decodeState } from '../super/restart/state.js';
import type { Daemon, Handover } from '../super/restart/succession.js';
import { REHEARSED, Succession } from '../super/restart/succession.js';
import { withTimeout } from '../util/async.js';
import { forceExit } from './forced_exit.js';
import type { DaemonConfig } from './mounting/daemon.js';
import { REPORT_FD } from './mounting/daemon.js';
import { SignalUnmount } from './mounting/signal_unmount.js';
import { commitAll } from './mounting/unmounting.js';

const STDERR = 2;
const HANGUP_COMMIT_MS = 60_000;
const TAKEOVER_AFTER_SIGNAL_MS = 30_000;

let promises = 0;
let dumps = 0;

/** Writes the counters without creating a promise. */
function dump(mount: Mount | null): void {
  const c = mount?.counters() ?? null;
  if (c === null) return;
  dumps += 1;
  const text = `${JSON.stringify({ nr: dumps, promises, ...c.counters })}\n`;
  replaceFile(join(c.runDir, 'debug_counters'), text, PUBLIC_VOLATILE);
}

function stackOf(e: unknown): string {
  return e instanceof Error ? e.stack ?? e.message : String(e);
}

class MountDaemon implements Daemon {
  readonly program = { node: process.execPath, main: process.argv[1] ?? '' };
  private readonly cfg: DaemonConfig;
  private readonly log: Log;
  private readonly givingUp = new AbortController();
  private readonly countCrossings = process.env['SCOUTFS_COUNT'] === '1';
  private mount: Mount | null = null;
  private leaving: SignalUnmount | null = null;

  constructor(readonly config: string) {
    this.cfg = JSON.parse(config) as DaemonConfig;
    const { logPath, logLevel } = this.cfg;

    // A pipe or a terminal can stall, and is not rotated.
    const file = logPath !== null && fs.fstatSync(STDERR).isFile()
      ? new LogFile(logPath, redirectOutput) : null;
    this.log = openLog({ level: logLevel as LogLevel,
      write: (line) => { if (file === null) writeLog(STDERR, line); else file.write(line); } });

    this.handleSignals();
    protectFromOomKill();
    limitLargeHeap();
    if (this.countCrossings) {
      createHook({ init: (_id, type) => { if (type === 'PROMISE') promises += 1; } }).enable();
    }
    process.on('unhandledRejection', (e) => {
      this.log.error(`unhandled: ${stackOf(e)}`);
    });
    // Node's own handling would wait for blocked threads.
    process.on('uncaughtException', (e) => {
      this.log.error(`uncaught: ${stackOf(e)}`);
      this.crash();
    });
  }

  isStopping(): boolean {
    return this.givingUp.signal.aborted;
  }

  crash(): never {
    forceExit(1);
  }

  /** @returns the exit status */
  async mountAndServe(): Promise<number> {
    const { cfg, givingUp } = this;
    const parent = new Parent(REPORT_FD, () => { this.stop('because the mount command exited'); });
    // From its record on, an unmount finds this process and signals it.
    const announced = (): void => {
      if (cfg.deadRid !== undefined && !isVolume(mountOn(cfg.dir))) this.stop('by an unmount');
    };

    let mount: Mount;
    try {
      mount = await this.start({ givingUp: givingUp.signal, announced,
        ...cfg.deadRid !== undefined && { deadRid: BigInt(cfg.deadRid) },
        waiting: (line) => { parent.progress({ waiting: line }); } });
    } catch (e) {
      const err = asScoutfsError(e);
      // `doctor` warns of every logged error for a day, and a requested stop is none.
      if (this.isStopping() && err.errno === 'EINTR') this.log.warn(`mount ${err.message}`);
      else this.log.error(`mount failed: ${err.stack ?? err.message}`);
      parent.report({ error: err.message, errno: err.errno, isFinal: needsAdministrator(err) });
      return 1;
    }

    if (this.isStopping()) {
      // too late to cancel the start: unmount instead
      await mount.requestUnmount();
      await mount.ended;
      parent.report({ error: `cancelled ${String(givingUp.signal.reason)}`, errno: 'EINTR' });
      return 1;
    }
    parent.report({ ready: true, ident: mount.ident, warnings: mount.warnings });
    return this.serve(mount);
  }

  /** @returns the exit status */
  async takeOverAndServe(handover: Handover): Promise<number> {
    if (handover.isStopping === true) this.stop('by a signal');
    const succession = Succession.inherit(this, this.log, handover);
    succession.record({ step: 'restore' });

    const fail = (e: unknown): never => succession.fail(e);
    // A forced unmount must also end a successor that waits for a leader.
    const abort = (): never => this.crash();
    process.prependListener('uncaughtException', fail).on('SIGUSR1', abort);
    const starting = this.start({ succession }).catch(fail);
    void this.limitAfterSignal(starting);
    const mount = await starting;
    process.off('uncaughtException', fail).off('SIGUSR1', abort);

    succession.finish(realEnv.clock);
    return this.serve(mount);
  }

  /** Without a leader a successor cannot unmount. Its predecessor has committed everything. */
  private async limitAfterSignal(starting: Promise<Mount>): Promise<void> {
    if (!this.isStopping()) await once(this.givingUp.signal, 'abort');
    if (await withTimeout(realEnv.clock, TAKEOVER_AFTER_SIGNAL_MS, starting) !== null) return;

    this.log.error('restart: cancelled by a signal; the next mount of the volume recovers');
    this.crash();
  }

  private async start(how: Omit<StartOptions, 'daemon'>): Promise<Mount> {
    const { cfg, log, countCrossings } = this;
    const options = { ...how, countCrossings, daemon: this, isUnrestricted: cfg.isUnrestricted };
    this.mount = await Mount.start(realEnv, log, cfg.options, cfg.dataDevice, cfg.dir, options);
    return this.mount;
  }

  private async serve(mount: Mount): Promise<number> {
    this.leaving = new SignalUnmount(realEnv.clock, this.log, mount);
    if (this.isStopping()) this.leaving.request();
    await mount.ended;
    return 0;
  }

  private stop(why: string): void {
    this.givingUp.abort(why);
    this.leaving?.request();
  }

  private handleSignals(): void {
    for (const s of ['SIGTERM', 'SIGINT']) process.on(s, () => { this.stop(`by ${s}`); });
    process.on('SIGHUP', () => {
      this.log.info('SIGHUP: committing; the volume stays mounted');
      const at = listMounts().find((m) => m.ident === this.mount?.ident);
      if (at !== undefined) void commitAll(at.mountPoint, HANGUP_COMMIT_MS, realEnv.clock);
    });
    process.on('SIGUSR1', () => { this.mount?.force(); });
    process.on('SIGUSR2', () => { dump(this.mount); });
  }
}

async function main(): Promise<number> {
  const [config = '{}', handoverText] = process.argv.slice(2);
  if (handoverText === undefined) return new MountDaemon(config).mountAndServe();

  const handover = JSON.parse(handoverText) as Handover;
  if (handover.isRehearsal !== true) return new MountDaemon(config).takeOverAndServe(handover);

  const { options } = JSON.parse(config) as DaemonConfig;
  await rehearse(realEnv, options, decodeState(readMemoryFile(handover.stateFd)));
  fs.writeSync(STDERR, `${REHEARSED}
`);
  return 0;
}

main().then(forceExit, (e: unknown) => {
  process.stderr.write(`${asScoutfsError(e).message}\n`);
  forceExit(1);
});
