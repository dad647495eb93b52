/**
 * Turns offline blocks into holes.
 *
 * Invariant: callers pass only ranges outside the segments of a record, which read as zeros, or
 * blocks that were never written. The mount checks the record's data version.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Range } from '../targets/target.js';
import type { Inode } from '../volume/volume.js';

/** Retention, or a module without PUNCH_OFFLINE. */
const NO_HOLES = ['EPERM', 'ENOTTY'];

/**
 * Turns the offline blocks of a range into holes, up to the first allocated one.
 * @returns false if this file cannot get holes
 */
export async function punch(file: Inode, { offset, length }: Range, version: bigint):
Promise<boolean> {
  try {
    await file.punch(offset, length, version);
  } catch (e) {
    const { errno } = asScoutfsError(e);
    if (NO_HOLES.includes(errno)) return false;
    if (errno !== 'EINVAL') throw e;
  }
  return true;
}

/** @returns as `punch` */
export async function punchGaps(file: Inode, gaps: readonly Range[], version: bigint):
Promise<boolean> {
  for (const gap of gaps) if (!await punch(file, gap, version)) return false;
  return true;
}
