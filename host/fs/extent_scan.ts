/**
 * Searches that can cover all extents of a file: SEEK_DATA, SEEK_HOLE and offline blocks.
 *
 * Invariant: a search keeps its position across retries, so its cost is linear, it needs no more
 * than one leaf in the item cache, and other requests run meanwhile (`mount/pace.ts`).
 * Source: data.md 4 and 9.
 */
import { SEF_OFFLINE, SEF_UNWRITTEN } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { Wait, endStep } from '../mount/op.js';
import type { Ext, Extents } from './ext.js';
import { BLOCK_MAX, extEnd, newExt } from './ext.js';

/** Fewer than a btree leaf has, so that a run between two cache misses completes a step. */
const STEP_EXTENTS = 256;

export const isOffline = (e: Ext): boolean => (e.flags & SEF_OFFLINE) !== 0;

const isData = (e: Ext): boolean =>
  isOffline(e) || (e.blkno !== 0 && (e.flags & SEF_UNWRITTEN) === 0);

/** The block at which a scan continues. It must outlive the retries of its operation. */
export interface Scan {
  position: number;
}

/**
 * Moves the position past each extent up to block `last`, until `matches` holds for one.
 * @returns that extent @throws Wait, EIO
 */
export function scanExtents(extents: Extents, op: Op, lock: LockPtr, ino: number, scan: Scan,
  last: number, matches: (e: Ext) => boolean): Ext | null {
  const e = newExt();
  let more = scan.position <= last && extents.find(lock, ino, scan.position, e);
  for (let n = 1; more && e.start <= last; n++) {
    if (matches(e)) return e;
    scan.position = extEnd(e);
    if (n % STEP_EXTENTS === 0) endStep(op);
    more = extents.after(lock, ino, e, e);
  }
  return null;
}

/** The first block from `first` on that is data, or a hole. @returns null if there is no data */
export function seekBlock(extents: Extents, op: Op, lock: LockPtr, ino: number, first: number,
  what: 'data' | 'hole'): number | null {
  const scan = op.pace ?? { position: 0 };
  scan.position = Math.max(scan.position, first);
  try {
    const found = scanExtents(extents, op, lock, ino, scan, BLOCK_MAX,
      what === 'data' ? isData : (e) => e.start > scan.position || !isData(e));
    return what === 'hole' ? scan.position : found && Math.max(scan.position, found.start);
  } catch (e) {
    // A seek is not atomic with concurrent writes, so other mounts get the lock between turns.
    if (e instanceof Wait && e.missed === undefined) op.unlockAll();
    throw e;
  }
}

/**
 * Finds offline blocks. A writer searches its whole file after each staged piece, so the position
 * belongs to the file and not to an operation.
 *
 * Invariant: no block of a file before its position is offline.
 */
export class OfflineSearch {
  private readonly scans = new Map<number, Scan>();

  constructor(private readonly extents: Extents) {
    extents.onOffline = (ino, block) => {
      const scan = this.scans.get(ino);
      if (scan !== undefined) scan.position = Math.min(scan.position, block);
    };
  }

  /**
   * The first offline block of `first .. last`, or null. Only a range from block 0 may be longer
   * than a request. @throws Wait, EIO
   */
  find(op: Op, lock: LockPtr, ino: number, first: number, last: number): number | null {
    const scan = (first === 0 ? this.scans.get(ino) : undefined) ?? { position: first };
    try {
      const found = scanExtents(this.extents, op, lock, ino, scan, last, isOffline);
      return found && Math.max(first, found.start);
    } finally {
      if (first === 0 && scan.position >= STEP_EXTENTS) this.scans.set(ino, scan);
    }
  }

  /** Call when the `nr` inodes from `ino` on lose their lock, or leave the kernel's cache. */
  forget(ino: number, nr = 1): void {
    for (let at = ino; at < ino + nr && this.scans.size > 0; at++) this.scans.delete(at);
  }
}
