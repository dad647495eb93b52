/**
 * `scoutfs resize-devices`: grows a volume into space that was added to its devices.
 *
 * The volume must be mounted; its server asks every mount for its device sizes, and inserts the new
 * space as free extents. A size that is absent, 0 or equal to the current size changes nothing.
 * Spec: cli.md 1.4, ioctl.md 14.
 */
import type { Filesystem } from '../../api/filesystem.js';
import { WARNING } from '../../disk/advice.js';
import type { BlockUnit } from '../../disk/block.js';
import { UNITS } from '../../disk/block.js';
import { RESCAN_COMMANDS } from '../../disk/short_device.js';
import { sizeText } from '../../disk/sizes.js';
import { readControl } from '../../env/os/control_access.js';
import { controlDirOf, listMounts } from '../../env/os/rundir.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { GrowthOutcome } from '../../observe/growth_lines.js';
import { GROWTH_FILE, parseGrowthLine } from '../../observe/growth_lines.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { UsageError } from '../command.js';
import { PATH_OPTION, explain, withFilesystem } from '../mounted.js';
import { parseSize } from '../values.js';
import { bytesText } from '../../util/text.js';

const NOT_REPORTED = 'this mount does not report which hosts have confirmed the new sizes: it ' +
  "runs upstream's module or an earlier release, or has no control files; make sure that every " +
  'host has rescanned the devices';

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

/** The mount's record of the request; null if it has none. */
async function outcomeOf(fs: Filesystem, meta: bigint, data: bigint):
Promise<GrowthOutcome | null> {
  const { rid } = await fs.stat();
  const mount = listMounts().find((m) => m.alive && m.rid === rid);
  if (mount === undefined) return null;

  const files = await readControl(controlDirOf(mount.ident), [GROWTH_FILE]);
  const outcome = parseGrowthLine(files?.get(GROWTH_FILE) ?? '');
  return outcome?.metaBlocks === Number(meta) && outcome.dataBlocks === Number(data) ? outcome
    : null;
}

/** For a refusal that is only an errno: the reason is derived from the current sizes. */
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
  return `on at least one host, ${devices.map(({ name, to }) =>
    `the ${name} device is smaller than ${size(to)}`).join(', or ')}; enlarge it first, and ` +
    `rescan it on every host (${RESCAN_COMMANDS})`;
}

async function resize(io: CommandIo, fs: Filesystem, meta: bigint, data: bigint): Promise<void> {
  try {
    await explain('resize_devices ioctl failed', () => fs.resizeDevices(meta, data));
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'EPERM') throw errnoError(errno, `${message}: resizing needs root`);
    if (errno !== 'EINVAL' && errno !== 'EAGAIN') throw e;

    const outcome = await outcomeOf(fs, meta, data).catch(() => null);
    const why = outcome?.isRefused === true ? outcome.text
      : errno === 'EINVAL' ? await whyRefused(fs, meta, data)
        : 'a mount has not reported its device sizes; see scoutfs cluster';
    throw errnoError(errno, `${message}: ${why}`);
  }
  if (meta === 0n && data === 0n) return;

  const outcome = await outcomeOf(fs, meta, data).catch(() => null);
  const warning = outcome?.isRefused === false ? outcome.text : NOT_REPORTED;
  if (warning !== '') io.err(`${WARNING}${warning}`);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const meta = BigInt(blocks(args, io, 'meta-size', 'large'));
  const data = BigInt(blocks(args, io, 'data-size', 'small'));
  await withFilesystem(args, (fs) => resize(io, fs, meta, data));
  io.result({ meta_blocks: meta, data_blocks: data });
  return 0;
}

export const resizeDevicesCommand: CommandSpec = {
  name: 'resize-devices',
  group: 'Core admin',
  args: [],
  description: 'Grow a mounted volume after every host has rescanned its enlarged devices',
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
