/**
 * Files that cannot be opened because another process has a write lease, as a file server has for
 * its clients. The failed open starts to break the lease, which the kernel ends within
 * lease-break-time (45 s). Such a file gets the mark `BUSY`, so that no cursor has to wait for it.
 * So does a file under retention that has to move in the index (`agent/moves_pass.ts`).
 *
 * Invariant: setting and removing the mark both move the file in the meta index, so every cursor
 * that has passed it comes to it again.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { nullIfErrno } from '../expected_errors.js';
import { isFatal } from '../stop.js';
import { failureOf } from '../targets/target.js';
import { withOpen } from '../volume/row_pages.js';
import type { Volume } from '../volume/volume.js';
import { BUSY } from './record.js';

export const BUSY_TEXT = 'another process has a lease on it';
/** Commands wait this long for a lease to be broken. */
export const LEASE_BREAK_MS = 50_000;

export function isBusy(e: unknown): boolean {
  return asScoutfsError(e).errno === 'EAGAIN' && failureOf(e) === null;
}

/** Repeats an xattr call: after a refused open, an inode uses the calls that need no open file. */
export function despiteLease<T>(call: () => Promise<T>): Promise<T> {
  return call().catch((e: unknown) => {
    if (!isBusy(e)) throw e;
    return call();
  });
}

export async function markBusy(volume: Volume, ino: bigint): Promise<void> {
  await withOpen(volume, ino, (file) =>
    despiteLease(() => file.setXattr(BUSY, Buffer.from('{}'), 'create')))
    .catch(nullIfErrno('ESTALE'));
}

/** Whether a file is still leased. */
export async function isLeased(volume: Volume, ino: bigint): Promise<boolean> {
  try {
    await using file = await volume.open(ino);
    if (file?.posix.type === 'file') await file.stat();
    return false;
  } catch (e) {
    if (isFatal(e)) throw e;
    return isBusy(e);
  }
}

/** Removes the mark, unless the file has a new lease. */
export async function unmarkBusy(volume: Volume, ino: bigint): Promise<void> {
  try {
    await withOpen(volume, ino, (file) => file.removeXattr(BUSY));
  } catch (e) {
    if (!isBusy(e) && asScoutfsError(e).errno !== 'ESTALE') throw e;
  }
}
