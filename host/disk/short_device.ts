/**
 * The advice for a device that is smaller than its volume.
 *
 * After a volume has grown, a host that has not rescanned a block device still sees its old size.
 * Nothing is lost then, so the rescan comes before any remedy that gives up data.
 */
import type { Device } from '../env/device.js';
import { ScoutfsError } from '../observe/errors.js';

export const RESCAN_ADVICE = 'if the volume has grown, rescan the device on this host';
export const RESCAN_COMMANDS = 'SCSI: echo 1 > /sys/block/DISK/device/rescan; ' +
  'multipath: that for every path, then multipathd resize map NAME; ' +
  'NVMe: nvme ns-rescan /dev/nvmeN; loop: losetup -c DEVICE';

/**
 * The first remedy. An image file has no size to rescan. The path counts too, because a read-only
 * view of a block device keeps only that.
 */
export function shortDeviceAdvice(dev: Pick<Device, 'isBlockDevice' | 'path'>): string {
  return dev.isBlockDevice || /^\/dev\/(?!shm\/)/.test(dev.path)
    ? `${RESCAN_ADVICE} (${RESCAN_COMMANDS})`
    : 'check that the image file is complete';
}

/** `cause` names the device. */
export function shortDeviceError(dev: Device, cause: string): ScoutfsError {
  return new ScoutfsError('BAD_SUPER', 'EINVAL', {
    message: `${cause}; ${shortDeviceAdvice(dev)}`, data: { shortDevice: dev.path },
  });
}

export function isShortDeviceError(e: unknown): e is ScoutfsError {
  return e instanceof ScoutfsError && e.data['shortDevice'] !== undefined;
}
