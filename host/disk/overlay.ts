/**
 * A copy-on-write overlay of a device: writes stay in memory, and reads see them.
 *
 * Invariant: the base device is never written, flushed or closed.
 */
import { BLOCK_SM_SIZE } from '../core/format.js';
import type { Device } from '../env/device.js';
import { readOnlyDevice } from './read_only.js';

function* smallBlocksOf(offset: number, buf: Uint8Array): Generator<[number, Uint8Array]> {
  for (let at = 0; at < buf.length; at += BLOCK_SM_SIZE) {
    yield [(offset + at) / BLOCK_SM_SIZE, buf.subarray(at, at + BLOCK_SM_SIZE)];
  }
}

/** @param blocks the small blocks that replace those of `base`, by block number */
export function overlayDevice(base: Device, blocks = new Map<number, Uint8Array>()): Device {
  const needsBase = (offset: number, buf: Uint8Array): boolean => {
    for (const [blkno] of smallBlocksOf(offset, buf)) if (!blocks.has(blkno)) return true;
    return false;
  };
  const patch = (offset: number, buf: Uint8Array): void => {
    for (const [blkno, part] of smallBlocksOf(offset, buf)) part.set(blocks.get(blkno) ?? []);
  };
  const writeSync = (offset: number, buf: Uint8Array): void => {
    for (const [blkno, part] of smallBlocksOf(offset, buf)) blocks.set(blkno, new Uint8Array(part));
  };

  return {
    ...readOnlyDevice(base.path, base.sizeBytes, (offset, buf) => {
      if (needsBase(offset, buf)) base.readSync(offset, buf);
      patch(offset, buf);
    }),
    isBlockDevice: base.isBlockDevice, majMin: base.majMin,
    read: async (offset, buf) => {
      if (needsBase(offset, buf)) await base.read(offset, buf);
      patch(offset, buf);
    },
    writeSync, write: (offset, buf) => Promise.resolve().then(() => { writeSync(offset, buf); }),
  };
}
