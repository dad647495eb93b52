/**
 * Checks the two devices that a dump is loaded into: their size, and whether they hold anything
 * that must not be overwritten.
 *
 * A dump has no file data. A data device with the volume's super block is the original or a copy of
 * it, and is left unchanged; any other device gets a new super block. If files have data, a device
 * without that data is rejected unless the user specifies how to handle those files.
 *
 * All of this is decided before anything is written. Spec: dump.md 4.
 */
import { BLOCK_LG_SIZE, BLOCK_SM_SIZE, DATA_DEV_START_BLKNO } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError } from '../../observe/errors.js';
import { deviceBlocks } from '../../disk/block.js';
import { checkEmpty } from '../mkfs.js';
import { shortDeviceAdvice } from '../../disk/short_device.js';
import { blocksText } from '../../disk/sizes.js';
import { hasSuperMagic, isMetaSuper, readOfflineSuper, uuidText } from '../../disk/super.js';
import type { DumpHead } from './head.js';

export interface TargetOptions {
  /** Do not check for existing contents. */
  force?: boolean;
  /** The data device need not have the files' data. */
  withoutData?: boolean;
  /** All file data becomes offline. */
  offline?: boolean;
  /** Rebuild the trees even if the devices are large enough for the old ones. */
  rebuild?: boolean;
}

/** @throws DEVICE_TOO_SMALL (ENOSPC) with the size that is needed */
export function checkSize(dev: Device, unit: 'large' | 'small', needed: number,
  wayOut: string): void {
  const has = deviceBlocks(dev, unit);
  if (has >= needed) return;
  const bytes = unit === 'large' ? BLOCK_LG_SIZE : BLOCK_SM_SIZE;
  throw new ScoutfsError('DEVICE_TOO_SMALL', 'ENOSPC', {
    message: `${dev.path}: has ${blocksText(has, bytes)} blocks, ${blocksText(needed, bytes)} ` +
      `are needed; ${wayOut}`,
  });
}

/**
 * Whether the trees must be rebuilt: if a device is smaller than the original, or file data is
 * dropped.
 * @throws DEVICE_TOO_SMALL (ENOSPC) for a data device that cannot hold the files' data
 */
export function needsRebuild(meta: Device, data: Device, head: DumpHead,
  opts: TargetOptions): boolean {
  const isEmpty = head.mappedDataBlocks === 0 || opts.offline === true;
  if (isEmpty) {
    checkSize(data, 'small', DATA_DEV_START_BLKNO + 1, 'use a larger device');
  } else {
    checkSize(data, 'small', head.totalDataBlocks, `${shortDeviceAdvice(data)}; otherwise use a ` +
      'larger device, or --offline if the file data is archived');
  }

  return opts.rebuild === true || opts.offline === true
    || deviceBlocks(meta, 'large') < head.totalMetaBlocks
    || deviceBlocks(data, 'small') < head.totalDataBlocks;
}

/** Whether a data device belongs to the volume that was dumped. */
async function isItsData(data: Device, head: DumpHead): Promise<boolean> {
  if (!await hasSuperMagic(data)) return false;
  const { sb } = await readOfflineSuper(data).catch(() => ({ sb: null }));
  return sb !== null && !isMetaSuper(sb) && uuidText(sb.uuid) === head.uuid;
}

function refuse(code: string, message: string): never {
  throw new ScoutfsError(code, 'EINVAL', { message });
}

/** @throws EXISTING_CONTENTS (EINVAL) */
export function refuseContents(dev: Device): Promise<void> {
  return checkEmpty(dev, ', use -f to overwrite');
}

/**
 * @returns whether the data device is the volume's own
 * @throws EXISTING_CONTENTS, NO_FILE_DATA, HAS_FILE_DATA (EINVAL), DEVICE_IO (EIO)
 */
export async function checkContents(meta: Device, data: Device, head: DumpHead,
  opts: TargetOptions): Promise<boolean> {
  if (opts.force !== true) await refuseContents(meta);
  if (await isItsData(data, head)) {
    if (opts.offline === true && opts.force !== true) {
      refuse('HAS_FILE_DATA', `${data.path}: has the data of the volume's files, which ` +
        '--offline would discard; omit --offline, or use -f');
    }
    return true;
  }
  if (opts.force !== true) await refuseContents(data);
  if (head.mappedDataBlocks > 0 && opts.withoutData !== true && opts.offline !== true) {
    refuse('NO_FILE_DATA', `${data.path}: lacks the data of the volume's files, ` +
      `${blocksText(head.mappedDataBlocks, BLOCK_SM_SIZE)} blocks: copy the old data device to ` +
      'it first, or use --offline if an archive has the data, or --without-data to copy it ' +
      'later or only to inspect the volume');
  }
  return false;
}
