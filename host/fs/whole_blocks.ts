/**
 * Turns a byte range into writes of whole device blocks. Only the two blocks at its ends are
 * copied, if it covers them partly.
 *
 * Invariant: those copies are scratch memory, so the writes must be submitted before the next call.
 */
import type { DeviceWrite } from '../disk/data_buffer.js';
import { assert } from '../observe/errors.js';
import { BLOCK_BYTES } from './ext.js';

/** A contiguous run of `lenBlocks` device blocks within a read or write. */
export interface Piece {
  block: number;
  lenBlocks: number;
  blkno: number;
}

/** The part of `image`, which starts at block `first`, that holds a piece. */
export function placeIn(image: Uint8Array, first: number, p: Piece): Uint8Array {
  const at = (p.block - first) * BLOCK_BYTES;
  return image.subarray(at, at + p.lenBlocks * BLOCK_BYTES);
}

const firstBlock = new Uint8Array(BLOCK_BYTES);
const lastBlock = new Uint8Array(BLOCK_BYTES);

/**
 * Splits `data`, which starts `from` bytes into its first block, into up to three parts of whole
 * blocks. Partial blocks are completed from their old contents `head` and `tail`, or with zeros.
 */
export function wholeBlocks(data: Uint8Array, from: number, head: Uint8Array | null,
  tail: Uint8Array | null): Uint8Array[] {
  const start = from === 0 ? 0 : Math.min(data.length, BLOCK_BYTES - from);
  const end = data.length - (data.length - start) % BLOCK_BYTES;

  const parts: Uint8Array[] = [];
  if (start > 0) parts.push(complete(firstBlock, head, data.subarray(0, start), from));
  if (end > start) parts.push(data.subarray(start, end));
  if (end < data.length) parts.push(complete(lastBlock, tail, data.subarray(end), 0));
  return parts;
}

function complete(block: Uint8Array, old: Uint8Array | null, data: Uint8Array, at: number):
Uint8Array {
  if (old !== null) block.set(old);
  block.fill(0, old?.length ?? 0);
  block.set(data, at);
  return block;
}

/** Fills consecutive pieces of a file with the first blocks of `parts`. */
export function deviceWrites(pieces: readonly Piece[], parts: readonly Uint8Array[]):
DeviceWrite[] {
  const writes: DeviceWrite[] = [];
  let index = 0;
  let usedBytes = 0;

  for (const { blkno, lenBlocks } of pieces) {
    const end = (blkno + lenBlocks) * BLOCK_BYTES;
    for (let offset = blkno * BLOCK_BYTES; offset < end;) {
      const part = parts[index];
      assert(part !== undefined, 'each mapped block has data');

      const bytes = part.subarray(usedBytes, usedBytes + end - offset);
      writes.push({ offset, bytes });
      offset += bytes.length;
      usedBytes = (usedBytes + bytes.length) % part.length;
      if (usedBytes === 0) index += 1;
    }
  }
  return writes;
}
