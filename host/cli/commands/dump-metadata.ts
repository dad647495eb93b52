/**
 * `scoutfs dump-metadata`: saves all metadata of an unmounted volume to one file.
 *
 * Exit status: 0 dumped, 1 dumped but the volume is corrupt, 2 no dump was written.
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
const CORRUPT_STATUS = 1;

/** A one-line warning about corruption in the volume, or null. */
function corruptionText(path: string, { head, unreadable }: Dumped): string | null {
  const parts = [
    ...(head.findingsNr > 0 ? [`scoutfs check finds ${head.findingsNr} errors`] : []),
    ...(unreadable.length > 0 ? [`${unreadable.length} blocks could not be read, the first is ` +
      String(unreadable[0])] : []),
  ];
  return parts.length === 0 ? null
    : `${WARNING}${path}: the volume is corrupt and was dumped unchanged: ${parts.join('; ')}`;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const metaPath = args.positional(0);
  const path = args.positional(1);
  if (io.json && path === '-') throw new UsageError('--json cannot be used with FILE -');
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
  const corruption = corruptionText(metaPath, dumped);
  if (corruption !== null) io.err(corruption);
  io.result({ metaDevice: metaPath, file: path, bytes, ...head, unreadable });
  return corruption === null ? 0 : CORRUPT_STATUS;
}

export const dumpMetadataCommand: CommandSpec = {
  name: 'dump-metadata',
  group: 'User space',
  args: ['META-DEVICE', 'FILE'],
  description: 'Back up all metadata of an unmounted filesystem to a file',
  options: [
    { long: 'anonymous', description: 'Anonymize file and xattr names, symlink targets, xattr ' +
      'values and host addresses' },
    { long: 'crashed', description: 'All hosts that had it mounted have since crashed or been ' +
      'powered off' },
    { short: 'f', long: 'force', description: 'Replace FILE even if it is not a dump' },
    { short: 'q', long: 'quiet', description: 'Print only warnings and errors' },
  ],
  json: true,
  usageStatus: FAILED_STATUS,
  failureStatus: FAILED_STATUS,
  run,
};
