/**
 * Finds the device blocks that hold a range of a file, for reading them.
 *
 * Invariant: a piece lies within the device. Blocks that are in no piece read as zeros.
 */
import { SEF_OFFLINE } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import { ScoutfsError } from '../observe/errors.js';
import type { BlockRange } from './exclusive.js';
import type { Ext, Extents } from './ext.js';
import { BLOCK_BYTES, extEnd, isOnline, newExt } from './ext.js';
import { isOffline } from './extent_scan.js';
import type { Piece } from './whole_blocks.js';

export class ReadMap {
  private readonly e = newExt();

  constructor(private readonly extents: Extents, private readonly device: { sizeBytes: number }) {}

  /** The runs to read from the device, in the order of the file. @throws Wait, EIO */
  pieces(lock: LockPtr, ino: number, { first, last }: BlockRange): Piece[] {
    const pieces: Piece[] = [];
    for (let more = this.first(lock, ino, first, last); more; more = this.next(lock, ino, last)) {
      const { e } = this;
      if (!isOnline(e)) continue;

      this.check(ino, e);
      const block = Math.max(e.start, first);
      const lenBlocks = Math.min(extEnd(e), last + 1) - block;
      pieces.push({ block, lenBlocks, blkno: e.blkno + (block - e.start) });
    }
    return pieces;
  }

  /** @throws Wait, EIO */
  hasOffline(lock: LockPtr, ino: number, { first, last }: BlockRange): boolean {
    for (let more = this.first(lock, ino, first, last); more; more = this.next(lock, ino, last)) {
      if (isOffline(this.e)) return true;
    }
    return false;
  }

  /** @throws Wait; EIO if an extent in the range is invalid */
  checkAll(lock: LockPtr, ino: number, first: number, last: number): void {
    for (let more = this.first(lock, ino, first, last); more; more = this.next(lock, ino, last)) {
      this.check(ino, this.e);
    }
  }

  private first(lock: LockPtr, ino: number, first: number, last: number): boolean {
    return this.extents.find(lock, ino, first, this.e) && this.e.start <= last;
  }

  private next(lock: LockPtr, ino: number, last: number): boolean {
    const { e } = this;
    return extEnd(e) <= last && this.extents.after(lock, ino, e, e) && e.start <= last;
  }

  /** @throws EIO for an extent outside the device, or mapped and OFFLINE without UNWRITTEN */
  private check(ino: number, e: Ext): void {
    if (e.blkno === 0) return;
    if ((e.blkno + e.len) * BLOCK_BYTES > this.device.sizeBytes || e.flags === SEF_OFFLINE) {
      throw new ScoutfsError('EXTENT_MAPPING', 'EIO', {
        message: `inode ${ino}: block ${e.start} maps to device block ${e.blkno} ` +
          `(length ${e.len}, flags ${e.flags}), which is invalid`,
      });
    }
  }
}

/** Zeroes the blocks of `image`, which starts at block `first`, that are in no piece. */
export function zeroGaps(image: Uint8Array, first: number, pieces: readonly Piece[]): void {
  let at = 0;
  for (const { block, lenBlocks } of pieces) {
    const start = (block - first) * BLOCK_BYTES;
    if (start > at) image.fill(0, at, start);
    at = start + lenBlocks * BLOCK_BYTES;
  }
  if (at < image.length) image.fill(0, at);
}
