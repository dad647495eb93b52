/**
 * The names of the devices of `scoutfs setup`: the one to put into fstab, and those that are there.
 *
 * Invariant: a chosen name identifies the device, not its contents. setup replaces the contents,
 * and a snapshot shares them. Decision: docs/decisions/0050-names-identify-devices.md.
 */
import * as fs from 'node:fs';
import { basename, dirname, join, resolve } from 'node:path';
import { hasTag } from '../../env/device/blkid.js';
import { isMultipathPath } from '../../env/device/udev.js';
import { isSameDevice } from '../../env/device/writers.js';
import { splitDev } from '../../env/os/mount_table.js';
import { namesSafe, readSafe } from '../../env/os/proc.js';
import { tagOf } from '../../mount/fstab.js';
import type { Setup } from './plan.js';
import { futurePath, refuse } from './plan.js';

const LINK_DIRS = ['/dev/mapper', '/dev/disk/by-id', '/dev/disk/by-path', '/dev/disk/by-partuuid'];
/** With `user_friendly_names`, each host numbers its multipath devices by itself. */
const FRIENDLY_NAME = /\/(mapper\/|dm-name-)mpath[a-z]+((-part)?\d+)?$/;
const MULTIPATH_ID = /\/by-id\/dm-uuid-(part\d+-)?mpath-/;
/** Names that survive a reboot, best first. */
const PREFERENCE = [/\/mapper\//, /\/by-id\/(wwn-|nvme-(eui|uuid)\.|(dm|md)-uuid-)/,
  /\/by-id\/(?!scsi-[01S])/, /\/by-id\//, /\/by-path\//, /\/by-partuuid\//];
/**
 * Links that can lead to another device: a clone has the same partition table, the LUNs of an array
 * can share a vendor's serial number, and the kernel's numbers change with the order of discovery.
 */
const AMBIGUOUS_LINK =
  /^\/dev\/(block\/|disk\/by-(partuuid\/|partlabel\/|diskseq\/|id\/scsi-[01S]))/;
/** A multipath device shares its hardware links with each of its paths. */
const HARDWARE_LINK = /^\/dev\/disk\/by-id\/(?!dm-)/;
/** udev derives these links from a signature, and removes them with it. */
const SIGNATURE_LINK = /^\/dev\/disk\/(by-uuid\/|by-label\/|by-id\/lvm-pv-uuid-)/;
/** These would need another escaping in each of mount options, fstab and generated units. */
export const UNSAFE = /[\s,"'\\%$\p{C}]/u;

export function isBlockDevice(path: string): boolean {
  return fs.statSync(path, { throwIfNoEntry: false })?.isBlockDevice() === true;
}

/** The path, and each path that its symlinks lead through. */
function linkChain(path: string): string[] {
  if (!fs.existsSync(path) || !fs.lstatSync(path).isSymbolicLink()) return [path];
  return [path, ...linkChain(resolve(fs.realpathSync(dirname(path)), fs.readlinkSync(path)))];
}

/**
 * All namespaces of an NVMe subsystem claim nvme-MODEL_SERIAL, and the latest event wins it. A
 * serial number can end like nvme-MODEL_SERIAL_NSID, so that form is known by its shorter link.
 */
function isSharedNvmeLink(path: string): boolean {
  if (!/^\/dev\/disk\/by-id\/nvme-(?!(eui|uuid|nvme)\.)/.test(path)) return false;
  const shared = path.replace(/_\d+(-part\d+)?$/, '');
  return shared === path || !fs.existsSync(shared);
}

const isUnusable = (link: string): boolean => SIGNATURE_LINK.test(link) || isSharedNvmeLink(link);

/** Whether the name can lead to another device later, or on another host. */
export function canMove(path: string): boolean {
  const chain = linkChain(path);
  if (chain.some((link) => isUnusable(link) || AMBIGUOUS_LINK.test(link))) return true;
  if (!isBlockDevice(path)) return false;
  if (FRIENDLY_NAME.test(path)) return true;
  if (chain.length === 1) return !path.startsWith('/dev/mapper/');

  const isMapped = basename(sysfsDirOf(path) ?? '').startsWith('dm-');
  return isMapped && chain.some((link) => HARDWARE_LINK.test(link));
}

/** The best link to a block device, if it has a usable one. */
export function bestLink(device: string): string | undefined {
  const links = LINK_DIRS.flatMap((dir) => namesSafe(dir).sort().map((name) => join(dir, name)))
    .filter((link) => !UNSAFE.test(link) && !isUnusable(link) && isSameDevice(link, device));
  const best = PREFERENCE.flatMap((kind) => links.filter((link) => kind.test(link))).at(0);
  if (best === undefined || !FRIENDLY_NAME.test(best)) return best;
  return links.find((link) => MULTIPATH_ID.test(link)) ?? best;
}

function checkNotOnePath(path: string): void {
  const holders = `${sysfsDirOf(path)}/holders`;
  const isHeld = namesSafe(holders)
    .some((name) => readSafe(join(holders, name, 'dm/uuid')).startsWith('mpath-'));
  if (!isHeld && !isMultipathPath(path)) return;
  refuse(`${path} is a single path of a multipath device: name that device in /dev/mapper`);
}

export function stableName(s: Setup, given: string): string {
  const path = resolve(given);
  if (!isBlockDevice(path)) return futurePath(path);
  checkNotOnePath(path);
  if (!canMove(path)) return path;

  const node = fs.realpathSync(path);
  const name = bestLink(node) ?? node;
  if (name === node || name.includes('/by-partuuid/')) {
    s.warn(`${node} has no stable name, and may be missing after a reboot`);
  }
  if (linkChain(path).some((link) => SIGNATURE_LINK.test(link))) {
    s.warn(`formatting removes the name ${path}: from then on, use ${name}`);
  }
  return name;
}

/** Its directory in sysfs; null unless it is a block device. */
function sysfsDirOf(path: string): string | null {
  if (!isBlockDevice(path)) return null;
  const { rdev } = fs.statSync(path, { bigint: true });
  const [major, minor] = splitDev(rdev);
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
