/**
 * The mark with which an offline command locks a volume, in a super block (exclusion.ts).
 *
 * It adds 2^50 to `total_data_blocks`. Every mount, also of upstream's module and of earlier
 * releases, refuses a super block that records more blocks than the device has. The unused field
 * `id` identifies the holder:
 *
 *   id:  heartbeat 16 bits | owner 32 bits | MARK 16 bits
 *
 * Invariants
 *   - a locked super block has a valid checksum, and removing the mark restores every byte
 *   - only the first 512 bytes change, so a torn write leaves one state or the other
 *
 * Spec: super.md 3.
 */
import { assert } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { blockCrc } from './block.js';

const ID_OFFSET = 32;
const TOTAL_DATA_OFFSET = 104;
const MARK = 0x000cn;
const EXCESS_BLOCKS = 1n << 50n;

export const LOCKED_TEXT = 'the volume is locked by scoutfs repair, change-format-version or '
  + 'sync-log; wait for that command, or if it was interrupted, run it again';

/** The owner and heartbeat of a locked super block; null for any other block. */
export function lockOf(block: Uint8Array): bigint | null {
  const v = viewOf(block);
  const id = v.getBigUint64(ID_OFFSET, true);
  return id >> 48n === MARK && v.getBigUint64(TOTAL_DATA_OFFSET, true) >= EXCESS_BLOCKS
    && v.getUint32(0, true) === blockCrc(block) ? id : null;
}

/** Removes the mark in place. @returns whether there was one */
export function removeLock(block: Uint8Array): boolean {
  if (lockOf(block) === null) return false;
  change(block, 0n, -EXCESS_BLOCKS);
  return true;
}

/** Sets or renews the mark in place. */
export function setLock(block: Uint8Array, owner: number, heartbeat: number): void {
  assert(viewOf(block).getUint32(0, true) === blockCrc(block), 'only a valid block is locked');
  removeLock(block);
  change(block, MARK << 48n | BigInt(owner >>> 0) << 16n | BigInt(heartbeat & 0xffff),
    EXCESS_BLOCKS);
}

function change(block: Uint8Array, id: bigint, blocks: bigint): void {
  const v = viewOf(block);
  v.setBigUint64(ID_OFFSET, id, true);
  v.setBigUint64(TOTAL_DATA_OFFSET, v.getBigUint64(TOTAL_DATA_OFFSET, true) + blocks, true);
  v.setUint32(0, blockCrc(block), true);
}
