/**
 * `scoutfs resize-devices`: grows a volume into space that was added to its devices.
 *
 * The volume must be mounted; its server inserts the new space as free extents. A size that is
 * absent, 0 or equal to the current size changes nothing. Spec: cli.md 1.4, ioctl.md 14.
 */
import type { Filesystem } from '../../api/filesystem.js';
import type { BlockUnit } from '../../disk/block.js';
import { UNITS } from '../../disk/block.js';
import { sizeText } from '../../disk/sizes.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, explain, withFilesystem } from '../mounted.js';
import { parseSize } from '../values.js';
import { bytesText } from '../../util/text.js';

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

/** The server replies with an errno only, so the reason is derived from the current sizes. */
async function whyRefused(fs: Filesystem, meta: bigint, data: bigint): Promise<string> {
  const { totalMetaBlocks, totalDataBlocks } = await fs.stat();
  const devices = [
    { name: 'metadata', from: totalMetaBlocks, to: meta, unit: UNITS.large },
    { name: 'data', from: totalDataBlocks, to: data, unit: UNITS.small },
  ].filter(({ from, to }) => to !== 0n && to !== from).map(({ name, from, to, unit }) =>
    ({ name, from: Number(from) * unit.bytes, to: Number(to) * unit.bytes }));
  const size = (bytes: number): string => `${bytesText(bytes)} (${bytes} bytes)`;
  const shrunk = devices.find(({ from, to }) => to < from);
  if (shrunk !== undefined) {
    return `a volume cannot shrink: it uses ${size(shrunk.from)} of the ${shrunk.name} device`;
  }
  return `on the leader's host, ${devices.map(({ name, to }) =>
    `the ${name} device is smaller than ${size(to)}`).join(', or ')}; enlarge it first, and ` +
    'rescan it on every host';
}

async function resize(fs: Filesystem, meta: bigint, data: bigint): Promise<void> {
  try {
    await explain('resize_devices ioctl failed', () => fs.resizeDevices(meta, data));
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    const why = errno === 'EINVAL' ? await whyRefused(fs, meta, data)
      : errno === 'EPERM' ? 'resizing needs root' : null;
    throw why === null ? e : errnoError(errno, `${message}: ${why}`);
  }
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const meta = BigInt(blocks(args, io, 'meta-size', 'large'));
  const data = BigInt(blocks(args, io, 'data-size', 'small'));
  await withFilesystem(args, (fs) => resize(fs, meta, data));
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
