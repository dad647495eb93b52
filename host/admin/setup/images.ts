/**
 * The image files of `scoutfs setup --images`: their sizes, and the reservation of their space.
 * A volume cannot commit while a write to a hole fails, so a full disk would block even readers.
 *
 * Invariants
 *   - a new image gets its name only with all of its space
 *   - an existing image keeps its size and contents, and lack of room for it is only a warning
 */
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { META_ADVISED_BYTES } from '../../disk/advice.js';
import { allocateImage, allocatedBytes, fillHoles } from '../../env/device/reserve.js';
import { mountOf, mountTable } from '../../env/os/mount_table.js';
import { createFileWith } from '../../env/os/whole_file.js';
import { asScoutfsError } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { bytesText } from '../../util/text.js';
import type { Devices, Setup, Step } from './plan.js';
import { nearestExisting, refuse } from './plan.js';

const GIB = 2 ** 30;
export const DEVICE_BYTES_MIN = 64 * 2 ** 20;
const META_BYTES_MAX = 64 * GIB;
/** The part of the free space that a new metadata image gets. */
const META_SHARE = 1 / 16;
/** Left for the other users of the file system. */
const SPARE_BYTES = GIB;

export const imagesIn = (dir: string): Devices =>
  ({ meta: join(dir, 'meta.img'), data: join(dir, 'data.img') });

const sizeOf = (path: string): number | undefined =>
  fs.statSync(path, { throwIfNoEntry: false })?.size;
const missingBytes = (path: string, bytes: number): number =>
  Math.max(0, bytes - allocatedBytes(path));
const roundDown = (bytes: number, unit: number): number => Math.floor(bytes / unit) * unit;

function freeBytes(path: string): number {
  const { bavail, frsize } = fs.statfsSync(nearestExisting(path));
  return bavail * frsize;
}

const partialPathOf = (path: string): string => `${path}.setup-partial`;

/** An image can be a symlink to another file system, so the fuller one counts. */
function roomBytes({ meta, data }: Devices): number {
  // The next attempt replaces what an interrupted one has left.
  const leftover = allocatedBytes(partialPathOf(meta)) + allocatedBytes(partialPathOf(data));
  return Math.max(0, Math.min(freeBytes(meta), freeBytes(data)) + leftover - SPARE_BYTES);
}

function givenDataBytes(s: Setup, path: string): number | undefined {
  const text = s.args.value('size');
  const size = sizeOf(path);
  if (text === undefined) return size;

  const wanted = s.parseSize(text);
  if (size !== undefined && size !== wanted) {
    refuse(`${path} has ${bytesText(size)}, not ${bytesText(wanted)}: omit --size`);
  }
  return wanted >= DEVICE_BYTES_MIN ? wanted : refuse('--size must be at least 64M');
}

/** The sizes of both images, of which at least one is new. @throws unless they fit */
function newSizes(s: Setup, d: Devices): { meta: number; data: number } {
  const room = roomBytes(d);
  const given = givenDataBytes(s, d.data);
  const share = Math.min(room * META_SHARE, room - (given ?? 0), META_BYTES_MAX);
  const meta = sizeOf(d.meta) ?? Math.max(META_ADVISED_BYTES, roundDown(share, GIB));

  const rest = room - missingBytes(d.meta, meta);
  const data = given ??
    Math.max(DEVICE_BYTES_MIN, roundDown(rest / 2, rest < 2 * GIB ? DEVICE_BYTES_MIN : GIB));
  if (missingBytes(d.data, data) <= rest) return { meta, data };

  const remedy = rest < DEVICE_BYTES_MIN ? 'use another file system' : 'give a smaller --size';
  return refuse(`${nearestExisting(dirname(d.data))} has room for ${bytesText(room)}, but the `
    + `images need ${bytesText(meta)} for metadata and ${bytesText(data)} for data: `
    + `free space, or ${remedy}`);
}

/** How much to reserve from the start of two existing images. */
function affordableSizes(s: Setup, d: Devices): { meta: number; data: number } {
  const metaSize = sizeOf(d.meta) ?? 0;
  const dataSize = givenDataBytes(s, d.data) ?? 0;
  const room = roomBytes(d);
  const data = missingBytes(d.data, dataSize) <= room ? dataSize : 0;

  // A sparse metadata image can be far larger than suits its disk. It fills from the start.
  const rest = room - missingBytes(d.data, data);
  if (missingBytes(d.meta, metaSize) <= rest / 2) return { meta: metaSize, data };
  const start = Math.min(metaSize, META_ADVISED_BYTES);
  return { meta: missingBytes(d.meta, start) <= rest ? start : 0, data };
}

function warnSparse(s: Setup, path: string, cause: string): void {
  s.warn(`${path} is not fully reserved (${cause}), so the volume can block while that file system `
    + 'is full: keep space free, or move the images');
}

async function reserve(s: Setup, path: string, bytes: number, isNew: boolean): Promise<void> {
  try {
    const partial = partialPathOf(path);
    if (isNew) await createFileWith(path, (empty) => allocateImage(empty, bytes), { partial });
    else await fillHoles(path, bytes);
  } catch (e) {
    const cause = strerror(asScoutfsError(e).errno);
    if (isNew) refuse(`cannot create ${path} with ${bytesText(bytes)}: ${cause}; remove the cause`);
    warnSparse(s, path, cause);
    return;
  }

  // ZFS accepts the call, and reserves nothing.
  if (missingBytes(path, bytes) > 0) warnSparse(s, path, 'the file system ignores fallocate');
}

/** Without device options, the names in fstab show whether `--images` has made the volume. */
export function usesImages(s: Setup, d: Devices): boolean {
  if (s.args.flag('images')) return true;
  const { meta, data } = imagesIn(dirname(d.data));
  return !s.args.flag('meta') && d.meta === meta && d.data === data &&
    [meta, data].every((path) => fs.statSync(path, { throwIfNoEntry: false })?.isFile());
}

export function planImages(s: Setup, d: Devices): Step[] {
  if (!usesImages(s, d)) return [];
  if (mountOf(d.data, mountTable())?.type === 'tmpfs') {
    s.warn(`${d.data} is in memory (tmpfs), and will be lost at the next reboot`);
  }

  const bothExist = fs.existsSync(d.meta) && fs.existsSync(d.data);
  const sizes = bothExist ? affordableSizes(s, d) : newSizes(s, d);
  return (['meta', 'data'] as const).flatMap((kind) => {
    const path = d[kind];
    const bytes = sizes[kind];
    if (bytes < (sizeOf(path) ?? 0)) warnSparse(s, path, 'too little free space');
    if (bytes === 0) return [];

    const isNew = !fs.existsSync(path);
    return [{ name: 'image', isDone: missingBytes(path, bytes) === 0,
      text: `Reserve ${bytesText(bytes)} for the ${isNew ? 'new ' : ''}image ${path}`,
      run: () => reserve(s, path, bytes, isNew) }];
  });
}
