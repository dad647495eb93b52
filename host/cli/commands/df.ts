/**
 * `scoutfs df`: space usage of both devices.
 *
 * Free space is the sum of all pools. The metadata reserve is subtracted from it. Spec: cli.md 1.4.
 */
import type { FilesystemStat, FreePool } from '../../api/filesystem.js';
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE } from '../../core/constants.js';
import { sizeText } from '../../disk/sizes.js';
import type { Args, CommandIo, CommandSpec } from '../command.js';
import { PATH_OPTION, explain, withFilesystem } from '../mounted.js';

/** Usage of one device, in blocks. */
export interface Usage {
  name: string;
  blockBytes: number;
  total: bigint;
  used: bigint;
  free: bigint;
  /** whole percent, rounded down */
  percent: bigint;
}

function usage(name: string, blockBytes: number, total: bigint, free: bigint): Usage {
  const used = total - free;
  return { name, blockBytes, total, used, free, percent: total === 0n ? 0n : used * 100n / total };
}

/** Both devices, metadata first. */
export function usages(s: FilesystemStat, pools: readonly FreePool[]): Usage[] {
  const sum = (meta: boolean): bigint =>
    pools.reduce((n, p) => p.meta === meta ? n + p.blocks : n, 0n);
  const meta = sum(true);
  const free = meta > s.reservedMetaBlocks ? meta - s.reservedMetaBlocks : 0n;
  return [
    usage('MetaData', BLOCK_LG_SIZE, s.totalMetaBlocks, free),
    usage('Data', BLOCK_SM_SIZE, s.totalDataBlocks, sum(false)),
  ];
}

/** Three lines of six columns, each right-aligned and followed by two spaces. */
export function usageLines(devices: readonly Usage[], human: boolean): string[] {
  const rows = [['Type', 'Size', 'Total', 'Used', 'Free', 'Use%']];
  for (const u of devices) {
    const count = (n: bigint): string =>
      human ? sizeText(Number(n) * u.blockBytes) : String(n);
    rows.push([u.name, `${u.blockBytes / 1024}KB`, count(u.total), count(u.used), count(u.free),
      String(u.percent)]);
  }
  const widths = rows[0]?.map((_, i) => Math.max(...rows.map((r) => r[i]?.length ?? 0))) ?? [];
  return rows.map((r) => r.map((cell, i) => `${cell.padStart(widths[i] ?? 0)}  `).join(''));
}

async function run(args: Args, io: CommandIo): Promise<number> {
  const devices = await withFilesystem(args, async (fs) => usages(
    await explain('statfs_more ioctl failed', () => fs.stat(), 'EIO'),
    await explain('alloc_detail ioctl failed', () => fs.freePools(), 'EIO')));
  for (const line of usageLines(devices, args.flag('human-readable'))) io.out(line);
  io.result({ devices });
  return 0;
}

export const dfCommand: CommandSpec = {
  name: 'df',
  group: 'Core admin',
  args: [],
  description: 'Show total, used and free space of both devices',
  options: [
    PATH_OPTION,
    { short: 'h', long: 'human-readable', description: 'Show sizes with units, not in blocks' },
  ],
  json: true,
  examples: [
    ['Show the free space of both devices', 'scoutfs df -h -p /mnt/archive'],
  ],
  run,
};
