/**
 * One commit of a running volume as a device of its own.
 *
 * Large blocks come from the shared device, and are valid only while the leader holds the commit.
 * The super block and the quorum blocks are overwritten in place there, so the snapshot has copies.
 * Writes stay in memory.
 */
import { QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO } from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { checkBlock, readBlock } from '../disk/block.js';
import { overlayDevice } from '../disk/overlay.js';
import { superBlockOf } from './rewrite/rewrite.js';

/** A read can overlap the owner's write, so a quorum block is bad only after this many reads. */
const QUORUM_READS_MAX = 5;
const REREAD_MS = 20;

/** @param quorum quorum blocks by block number; others are read from `meta` */
export function snapshotDevice(meta: Device, sb: SuperBlock,
  quorum: ReadonlyMap<number, Uint8Array>): Device {
  return overlayDevice(meta, new Map([...quorum, [SUPER_BLKNO, superBlockOf(sb)]]));
}

/** The quorum blocks of a running volume, without those that cannot be read. */
export async function liveQuorumBlocks(meta: Device, clock: Clock):
Promise<Map<number, Uint8Array>> {
  const blocks = new Map<number, Uint8Array>();
  for (let blkno = QUORUM_BLKNO; blkno < QUORUM_BLKNO + QUORUM_BLOCKS; blkno++) {
    for (let i = 0; i < QUORUM_READS_MAX; i++) {
      const block = await readBlock(meta, 'small', blkno).catch(() => null);
      if (block === null) break;
      blocks.set(blkno, block);
      if (checkBlock(block, { blkno }) === null) break;
      await clock.sleep(REREAD_MS);
    }
  }
  return blocks;
}
