/**
 * `scoutfs mount`: starts the daemon of a mount.
 *
 * The command returns when the mount serves requests, or fails with a one-line error. The daemon
 * exits when the mount is unmounted. `mount -t scoutfs` reaches this code through mount.scoutfs:
 * the source is the data device, and the option metadev_path names the metadata device. `-o
 * remount` changes an existing mount.
 *
 * Spec: cli.md 2.1.
 */
import { WARNING } from '../../disk/advice.js';
import { LOG_LEVELS, isLogLevel } from '../../observe/log.js';
import { isOption, parseOptions, splitElement, splitOptions } from '../../mount/options.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { isRemount, remount } from '../mounting/remount.js';
import { mountSupervised } from '../mounting/supervised_mount.js';
import { replaceDeadDaemon } from '../mounting/supervision.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  const logLevel = args.value('log-level') ?? 'info';
  if (!isLogLevel(logLevel)) {
    throw new UsageError(`log level '${logLevel}' is not one of ${LOG_LEVELS.join(', ')}`);
  }
  let options = args.values('options').join(',');
  const print = (line: string): void => { io.err(line); };
  if (isRemount(options)) {
    const [dir, fake] = [args.positional(1), args.flag('fake')];
    const warnings = (fake ? null : await replaceDeadDaemon(io.env.clock, dir, print)) ??
      await remount(io.env.clock, args.positional(0), dir, options, fake);
    for (const line of warnings) io.err(WARNING + line);
    return 0;
  }
  if (args.flag('sloppy')) {
    options = splitOptions(options).filter((o) => isOption(splitElement(o).name)).join(',');
  }
  if (args.flag('fake')) {
    parseOptions(options);
    return 0;
  }
  const ident = await mountSupervised(io, {
    dataDevice: args.positional(0), dir: args.positional(1), options,
    logPath: args.value('log') ?? null, logLevel,
  });
  if (args.flag('verbose')) {
    io.out(`${args.positional(0)} mounted on ${args.positional(1)} (${ident})`);
  }
  io.result({ ident, dir: args.positional(1) });
  return 0;
}

export const mountCommand: CommandSpec = {
  name: 'mount',
  group: 'Mounting',
  args: ['DATA-DEVICE', 'DIR'],
  description: 'Mount a volume',
  options: [
    { short: 'o', long: 'options', value: 'OPTIONS',
      description: 'Comma-separated mount options; metadev_path=PATH is required, ' +
        'cluster_key=FILE or none replaces the stored key for cluster traffic, ' +
        'peer_networks=ADDRESS/BITS[+...] rejects peers from other networks' },
    { short: 'f', long: 'fake', description: 'Check the options, do not mount' },
    { short: 's', long: 'sloppy', description: 'Ignore unknown options' },
    { short: 'v', long: 'verbose', description: 'Print what was mounted' },
    { long: 'log', value: 'FILE',
      description: 'The daemon\'s log file (default: scoutfs.log in /var/log/scoutfs if that ' +
        'exists, else in the run directory)' },
    { long: 'log-level', value: 'LEVEL', description: 'error, warn, info, debug or trace' },
  ],
  json: true,
  usageStatus: 2,
  examples: [
    ['Mount as the quorum member of slot 0',
      'scoutfs mount -o metadev_path=/dev/meta,quorum_slot_nr=0 /dev/data /mnt/archive'],
  ],
  run,
};
