/**
 * The daemon of one mount: the process that `scoutfs mount` starts.
 *
 * It assembles the mount, reports the result on descriptor 3, and runs until the kernel reports the
 * unmount. Signals:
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
import * as fs from 'node:fs';
import { join } from 'node:path';
import { realEnv } from '../env/env.js';
import { Parent } from '../env/os/parent.js';
import { redirectOutput } from '../env/os/descriptors.js';
import { writeLog } from '../env/os/log_thread.js';
import { isVolume, mountOn } from '../env/os/mount_table.js';
import { protectFromOomKill } from '../env/os/priority.js';
import { listMounts } from '../env/os/rundir.js';
import type { LogLevel } from '../observe/log.js';
import { openLog } from '../env/open_log.js';
import { LogFile } from '../observe/log_file.js';
import { asScoutfsError } from '../observe/errors.js';
import { Mount } from '../super.js';
import { needsAdministrator } from '../super/refusal.js';
import type { DaemonConfig } from './mounting/daemon.js';
import { REPORT_FD } from './mounting/daemon.js';
import { SignalUnmount } from './mounting/signal_unmount.js';
import { commitAll } from './mounting/unmounting.js';

const STDERR = 2;
const HANGUP_COMMIT_MS = 60_000;

let promises = 0;
let dumps = 0;

/** Writes the counters without creating a promise. */
function dump(mount: Mount | null): void {
  const c = mount?.counters() ?? null;
  if (c === null) return;
  dumps += 1;
  const file = join(c.runDir, 'debug_counters');
  fs.writeFileSync(`${file}.new`, `${JSON.stringify({ nr: dumps, promises, ...c.counters })}\n`);
  fs.renameSync(`${file}.new`, file);
}

async function main(): Promise<number> {
  protectFromOomKill();
  const cfg = JSON.parse(process.argv[2] ?? '{}') as DaemonConfig;
  // A pipe or a terminal can stall, and is not rotated.
  const file = cfg.logPath !== null && fs.fstatSync(STDERR).isFile()
    ? new LogFile(cfg.logPath, redirectOutput) : null;
  const log = openLog({ level: cfg.logLevel as LogLevel,
    write: (line) => { if (file === null) writeLog(STDERR, line); else file.write(line); } });
  let mount: Mount | null = null;
  let leaving: SignalUnmount | null = null;
  const givingUp = new AbortController();
  const stop = (why: string): void => {
    givingUp.abort(why);
    leaving?.request();
  };
  const parent = new Parent(REPORT_FD, () => { stop('because the mount command exited'); });
  for (const s of ['SIGTERM', 'SIGINT']) process.on(s, () => { stop(`by ${s}`); });
  process.on('SIGHUP', () => {
    log.info('SIGHUP: committing; the volume stays mounted');
    const at = listMounts().find((m) => m.ident === mount?.ident);
    if (at !== undefined) void commitAll(at.mountPoint, HANGUP_COMMIT_MS, realEnv.clock);
  });
  process.on('SIGUSR1', () => { mount?.force(); });
  process.on('SIGUSR2', () => { dump(mount); });
  const counting = process.env['SCOUTFS_COUNT'] === '1';
  if (counting) {
    createHook({ init: (_id, type) => { if (type === 'PROMISE') promises += 1; } }).enable();
  }
  process.on('unhandledRejection', (e) => {
    log.error(`unhandled: ${e instanceof Error ? e.stack ?? e.message : String(e)}`);
  });
  // From its record on, an unmount finds this process and signals it.
  const announced = (): void => {
    if (cfg.deadRid !== undefined && !isVolume(mountOn(cfg.dir))) stop('by an unmount');
  };
  try {
    mount = await Mount.start(realEnv, log, cfg.options, cfg.dataDevice, cfg.dir,
      { countCrossings: counting, givingUp: givingUp.signal, announced,
        ...cfg.deadRid !== undefined && { deadRid: BigInt(cfg.deadRid) },
        waiting: (line) => { parent.progress({ waiting: line }); } });
  } catch (e) {
    const err = asScoutfsError(e);
    log.error(`mount failed: ${err.stack ?? err.message}`);
    parent.report({ error: err.message, errno: err.errno, isFinal: needsAdministrator(err) });
    return 1;
  }
  if (givingUp.signal.aborted) {
    // too late to cancel the start: unmount instead
    await mount.requestUnmount();
    await mount.ended;
    parent.report({ error: `cancelled ${String(givingUp.signal.reason)}`, errno: 'EINTR' });
    return 1;
  }
  leaving = new SignalUnmount(realEnv.clock, log, mount);
  parent.report({ ready: true, ident: mount.ident, warnings: mount.warnings });
  await mount.ended;
  return 0;
}

main().then((status) => { process.exit(status); }, (e: unknown) => {
  process.stderr.write(`${asScoutfsError(e).message}\n`);
  process.exit(1);
});
