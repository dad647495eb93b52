/**
 * `scoutfs umount`: unmounts, and returns when the daemon has committed, left the cluster and
 * exited. umount(8) does the same if our helpers are installed. With --force nothing is committed,
 * and the server fences the mount.
 */
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { UNMOUNT_TIMEOUT_SEC, unmountDir } from '../mounting/unmount_dir.js';
import { parseDurationMs } from '../values.js';

const TIMEOUT_MAX_SEC = 1_000_000;

async function run(args: Args, io: CommandIo): Promise<number> {
  const timeout = args.value('timeout') ?? String(UNMOUNT_TIMEOUT_SEC);
  const timeoutMs = parseDurationMs(timeout, 'timeout');
  if (timeoutMs > TIMEOUT_MAX_SEC * 1000) {
    throw new UsageError(`timeout '${timeout}' must be at most ${TIMEOUT_MAX_SEC} seconds`);
  }

  const { dir, ident } = await unmountDir(io, args.positional(0),
    { force: args.flag('force'), lazy: args.flag('lazy'), timeoutMs });

  if (ident !== null) io.result({ dir, ident });
  else io.out(`${dir}: the daemon had already exited; the next mount of the volume recovers`);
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
