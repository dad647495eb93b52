/**
 * `scoutfs umount`: unmounts, and returns when the daemon has committed, left the cluster and
 * exited. umount(8) does the same if our helpers are installed. With --force nothing is committed,
 * and the server fences the mount.
 */
import { unmountFuse } from '../../env/fuse/mount.js';
import { isUnderWay, lastRestart } from '../../env/os/restart_record.js';
import { controlDirOf, detachControl, mountAt } from '../../env/os/rundir.js';
import { sendSignal } from '../../env/os/signal.js';
import { errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { waitForExit } from '../mounting/daemon.js';
import { pathOf, unmountDead, unmountVolume } from '../mounting/unmounting.js';
import { parseDurationMs } from '../values.js';

const DEFAULT_TIMEOUT_SEC = 120;
const TIMEOUT_MAX_SEC = 1_000_000;

async function run(args: Args, io: CommandIo): Promise<number> {
  const timeout = args.value('timeout') ?? String(DEFAULT_TIMEOUT_SEC);
  const timeoutMs = parseDurationMs(timeout, 'timeout');
  if (timeoutMs > TIMEOUT_MAX_SEC * 1000) {
    throw new UsageError(`timeout '${timeout}' must be at most ${TIMEOUT_MAX_SEC} seconds`);
  }
  const dir = pathOf(args.positional(0));
  if (await unmountDead(io.env.clock, dir)) {
    io.out(`${dir}: the daemon had already exited; the next mount of the volume recovers`);
    return 0;
  }
  const m = mountAt(dir);
  if (m === undefined) throw errnoError('EINVAL', `${dir}: no volume is mounted here`);
  if (args.flag('force')) {
    // A program that is only loading has no handler, and Node would start its debugger.
    sendSignal(m.pid, isUnderWay(lastRestart(m.ident)) ? 'SIGKILL' : 'SIGUSR1');
    await waitForExit(io.env.clock, m, timeoutMs);
    await detachControl(controlDirOf(m.ident));
    await unmountFuse(dir, true).catch(() => undefined);
  } else {
    await unmountVolume(io.env.clock, m, {
      dir, timeoutMs, lazy: args.flag('lazy'), untilUnused: true,
      print: (line) => { io.err(line); },
    });
  }
  io.result({ dir, ident: m.ident });
  return 0;
}

export const umountCommand: CommandSpec = {
  name: 'umount',
  group: 'Mounting',
  args: ['DIR'],
  description: 'Unmount a volume and wait until everything is committed',
  options: [
    { short: 'l', long: 'lazy', description: 'Detach now, finish when no longer in use' },
    { short: 'f', long: 'force', description: 'Abort without committing; unsynced data is lost' },
    { short: 't', long: 'timeout', value: 'TIME',
      description: 'How long to wait: 90 (seconds), 2min, 1h (default 120)' },
  ],
  json: true,
  usageStatus: 2,
  examples: [
    ['Stop the archive agent and unmount', 'scoutfs umount /mnt/archive'],
  ],
  run,
};
