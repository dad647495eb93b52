/**
 * `scoutfs dump-metadata`: all metadata of a volume at rest in one file.
 *
 * Exit status: 0 dumped, 1 dumped as it is but damaged, 2 no dump was made.
 */
import { BLOCK_LG_SIZE } from '../../core/format.js';
import { WARNING } from '../../disk/advice.js';
import type { Dumped } from '../../disk/dump/save.js';
import { dumpVolume } from '../../disk/dump/save.js';
import { countText, sizeText } from '../../disk/sizes.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { withDumpOutput } from '../dump_file.js';
import { packageVersion } from '../help.js';
import { startProgress } from '../progress.js';
import { forReadingAlone, withDevice } from '../with_devices.js';

const FAILED_STATUS = 2;
const DAMAGED_STATUS = 1;

/** What is wrong with the volume, in a line; or null. */
function damageText(path: string, { head, unreadable }: Dumped): string | null {
  const parts = [
    ...(head.findingsNr > 0 ? [`scoutfs check finds ${head.findingsNr} faults in it`] : []),
    ...(unreadable.length > 0 ? [`${unreadable.length} blocks could not be read, the first is ` +
      String(unreadable[0])] : []),
  ];
  return parts.length === 0 ? null
    : `${WARNING}${path}: is damaged and was dumped as it is: ${parts.join('; ')}`;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const metaPath = args.positional(0);
  const path = args.positional(1);
  if (io.json && path === '-') throw new UsageError('--json needs standard output for itself');
  const progress = await startProgress(process.stderr.isTTY && !args.flag('quiet'));
  let dumped: Dumped;
  try {
    dumped = await withDevice(io.env, forReadingAlone(metaPath), (meta) =>
      withDumpOutput(io.env, path, metaPath, args.flag('force'), (sink) => dumpVolume(meta, sink, {
        program: `scoutfs ${packageVersion()}`, random: io.env.random,
        isCrashed: args.flag('crashed'),
        anonymous: args.flag('anonymous'),
        onProgress: (step, done, total) => { progress.update(step, done, total); },
      })));
  } finally {
    progress.stop();
  }
  const { head, bytes, unreadable } = dumped;
  if (path !== '-' && !args.flag('quiet')) {
    io.out(`Dumped ${countText(head.blocks, BLOCK_LG_SIZE)} metadata blocks of ${metaPath} to ` +
      `${path}, ${sizeText(bytes)}.`);
  }
  const damage = damageText(metaPath, dumped);
  if (damage !== null) io.err(damage);
  io.result({ metaDevice: metaPath, file: path, bytes, ...head, unreadable });
  return damage === null ? 0 : DAMAGED_STATUS;
}

export const dumpMetadataCommand: CommandSpec = {
  name: 'dump-metadata',
  group: 'User space',
  args: ['META-DEVICE', 'FILE'],
  description: 'Save all metadata of a filesystem that is not mounted in a file',
  options: [
    { long: 'anonymous', description: 'Replace names of files and xattrs, targets of symlinks, ' +
      'values of xattrs and the addresses of hosts' },
    { long: 'crashed', description: 'All hosts that had it mounted have crashed or were switched ' +
      'off since' },
    { short: 'f', long: 'force', description: 'Replace FILE even if it is no dump' },
    { short: 'q', long: 'quiet', description: 'Say only what is wrong' },
  ],
  json: true,
  usageStatus: FAILED_STATUS,
  failureStatus: FAILED_STATUS,
  run,
};
