/**
 * The names of the devices of `scoutfs setup`: the one to put into fstab, and those that are there.
 *
 * Invariant: a chosen name does not depend on the device's contents, which setup replaces.
 */
import * as fs from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { hasTag } from '../../env/device/blkid.js';
import { isSameDevice } from '../../env/device/writers.js';
import { namesSafe } from '../../env/os/proc.js';
import { tagOf } from '../../mount/fstab.js';
import type { Setup } from './plan.js';
import { futurePath } from './plan.js';

/** Where udev keeps names that survive a reboot, best first. */
const STABLE_DIRS =
  ['/dev/mapper', '/dev/disk/by-id', '/dev/disk/by-partuuid', '/dev/disk/by-path'];
/** udev derives these links from a signature, and removes them with it. */
const SIGNATURE_LINK = /^\/dev\/disk\/(by-uuid\/|by-label\/|by-id\/lvm-pv-uuid-)/;
/** These would need another escaping in each of mount options, fstab and generated units. */
export const UNSAFE = /[\s,"'\\%$\p{C}]/u;

export function isBlockDevice(path: string): boolean {
  return fs.statSync(path, { throwIfNoEntry: false })?.isBlockDevice() === true;
}

function needsSignature(path: string): boolean {
  return SIGNATURE_LINK.test(path) || (fs.lstatSync(path).isSymbolicLink() &&
    needsSignature(resolve(fs.realpathSync(dirname(path)), fs.readlinkSync(path))));
}

export function stableName(s: Setup, given: string): string {
  const path = resolve(given);
  if (!isBlockDevice(path)) return futurePath(path);
  const [node, isLost] = [fs.realpathSync(path), needsSignature(path)];
  if (!isLost && (node !== path || path.startsWith('/dev/mapper/'))) return path;
  const stable = STABLE_DIRS.flatMap((dir) => namesSafe(dir).sort().map((name) => join(dir, name)))
    .find((link) => !UNSAFE.test(link) && !SIGNATURE_LINK.test(link) && isSameDevice(link, node));
  if (stable === undefined) s.warn(`${node} has no stable name, and may be missing after a reboot`);
  if (isLost) s.warn(`formatting removes the name ${path}: from then on, use ${stable ?? node}`);
  return stable ?? node;
}

/** Its directory in sysfs; null unless it is a block device. */
function sysfsDirOf(path: string): string | null {
  if (!isBlockDevice(path)) return null;
  const { rdev } = fs.statSync(path, { bigint: true });
  const [major, minor] = [(rdev >> 8n) & 0xfffn, (rdev & 0xffn) | ((rdev >> 12n) & 0xfff00n)];
  return futurePath(`/sys/dev/block/${major}:${minor}`);
}

function isPartOf(part: string, device: string): boolean {
  try {
    fs.statSync(part);
  } catch {
    // The source of a bind mount can be in the mount of a crashed daemon.
    return part === device;
  }
  const dir = sysfsDirOf(part);
  return isSameDevice(part, device) || (dir !== null && dirname(dir) === sysfsDirOf(device));
}

function partitionsOf(device: string): string[] {
  const dir = sysfsDirOf(device);
  return dir === null ? [] : namesSafe(dir)
    .filter((name) => fs.existsSync(join(dir, name, 'partition'))).map((name) => `/dev/${name}`);
}

/** Whether a source in fstab is the device or one of its partitions. */
export function usesDevice(source: string, device: string): boolean {
  const tag = tagOf(source);
  if (tag === null) return source.startsWith('/') && isPartOf(source, device);
  // As in mount(8), udev's link comes first: a clone of a disk has the same tags.
  return fs.existsSync(tag.link) ? isPartOf(tag.link, device)
    : [device, ...partitionsOf(device)].some((path) => hasTag(path, tag.name, tag.value));
}
