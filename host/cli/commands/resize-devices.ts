/**
 * `scoutfs resize-devices`: grows a volume into space that was added to its devices.
 *
 * The volume must be mounted; its server inserts the new space as free extents. A size that is
 * absent, 0 or equal to the current size changes nothing. Spec: cli.md 1.4, ioctl.md 14.
 */
import type { BlockUnit } from '../../disk/block.js';
import { UNITS } from '../../disk/block.js';
import { sizeText } from '../../disk/sizes.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, explain, withFilesystem } from '../mounted.js';
import { parseSize } from '../values.js';

/** A size in whole blocks of its device. Prints a note if it is rounded down. */
function blocks(args: Args, io: CommandIo, long: string, unit: BlockUnit): number {
  const text = args.value(long);
  if (text === undefined) return 0;
  const blockBytes = UNITS[unit].bytes;
  const given = parseSize(text);
  const nr = Math.floor(given / blockBytes);
  // 0 would mean to leave the device as it is.
  if (nr === 0 && given !== 0) throw new UsageError(`${long} ${text} is less than one block`);
  if (nr * blockBytes !== given) {
    io.out(`${long} ${text} (${sizeText(given)}) is truncated to ${nr * blockBytes} bytes, ` +
      `a multiple of ${blockBytes}`);
  }
  return nr;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const meta = BigInt(blocks(args, io, 'meta-size', 'large'));
  const data = BigInt(blocks(args, io, 'data-size', 'small'));
  await withFilesystem(args, (fs) =>
    explain('resize_devices ioctl failed', () => fs.resizeDevices(meta, data)));
  io.result({ meta_blocks: meta, data_blocks: data });
  return 0;
}

export const resizeDevicesCommand: CommandSpec = {
  name: 'resize-devices',
  group: 'Core admin',
  args: [],
  description: 'Grow a mounted volume after its devices have been enlarged',
  options: [
    PATH_OPTION,
    { short: 'm', long: 'meta-size', value: 'SIZE',
      description: 'New size of the metadata device; 0 leaves it unchanged' },
    { short: 'd', long: 'data-size', value: 'SIZE',
      description: 'New size of the data device; 0 leaves it unchanged' },
  ],
  json: true,
  run,
};
