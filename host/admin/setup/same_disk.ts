/**
 * Finds out whether a directory target would be lost together with a device of the volume.
 *
 * Invariant: only certain sharing counts, which is one file system, or partitions of one disk.
 * Device-mapper, RAID and the virtual disks of one machine can be on any storage.
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { mountOf, mountTable, splitDev } from '../../env/os/mount_table.js';
import { readSafe } from '../../env/os/proc.js';
import { isBlockDevice } from './device_names.js';
import { futurePath, nearestExisting } from './plan.js';

/**
 * The sysfs directory of a block device, or for a partition that of its disk. For the anonymous
 * number of a file system such as NFS, that path does not exist, but is as unique.
 */
function diskOfNumber(dev: bigint): string {
  const dir = futurePath(`/sys/dev/block/${splitDev(dev).join(':')}`);
  return fs.existsSync(join(dir, 'partition')) ? dirname(dir) : dir;
}

/** @param path a block device, or a file or directory that need not exist yet */
function diskOf(path: string): string {
  const existing = nearestExisting(path);
  const stats = fs.statSync(existing, { bigint: true });
  if (stats.isBlockDevice()) return diskOfNumber(stats.rdev);

  // Each Btrfs subvolume has an anonymous number of its own.
  const mount = mountOf(futurePath(existing), mountTable());
  if (mount?.type === 'btrfs' && isBlockDevice(mount.source)) return diskOf(mount.source);
  return diskOfNumber(stats.dev);
}

/** The file of a loop device; any other path is returned as it is. */
export function backingOf(device: string): string {
  if (!isBlockDevice(device)) return device;
  const file = readSafe(join(diskOf(device), 'loop/backing_file')).replace(/\n$/, '');
  return fs.existsSync(file) ? file : device;
}

export function isOnSameDisk(folder: string, device: string): boolean {
  return [device, backingOf(device)].map(diskOf).includes(diskOf(folder));
}
