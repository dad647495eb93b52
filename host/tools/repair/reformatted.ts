/**
 * Finds the volume that a metadata device held before a mistaken `mkfs -f`. mkfs writes only five
 * large blocks, so the others still carry the former fsid.
 *
 * Invariant: a volume that has ever had a file is not taken for a mistake, unless the data device
 * belongs to another one. Its files may have overwritten the former volume's data.
 */
import { META_DEV_START_BLKNO } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { checkBlock, deviceBlocks, newBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { FIRST_INO, randomUuid } from '../mkfs.js';
import { isMetaSuper } from '../../disk/super.js';
import { withoutTrees } from './supers.js';

/** Every volume writes its first commits to the lowest blocks, so the latest one is found there. */
const SEARCH_BLOCKS = 2048;

export interface Former {
  /** Identity, sizes and slots, without trees. */
  sb: SuperBlock;
  /** The data device still has this volume's super block. */
  hasDataSuper: boolean;
}

function formerFsid(meta: Device, current: bigint): bigint | null {
  const block = newBlock('large');
  const end = Math.min(SEARCH_BLOCKS, deviceBlocks(meta, 'large'));
  for (let blkno = META_DEV_START_BLKNO; blkno < end; blkno++) {
    try {
      meta.readSync(blkno * block.length, block);
    } catch {
      continue;
    }
    const fsid = viewOf(block).getBigUint64(8, true);
    if (fsid !== 0n && fsid !== current && checkBlock(block, { blkno }) === null) return fsid;
  }
  return null;
}

/** @returns null if the super blocks show no sign of a mistaken mkfs */
export function formerVolume(meta: Device, metaSb: SuperBlock, dataSb: SuperBlock, random: Random):
    Former | null {
  if (!isMetaSuper(metaSb) || isMetaSuper(dataSb)) return null;
  if (Buffer.compare(metaSb.uuid, dataSb.uuid) !== 0) return { sb: dataSb, hasDataSuper: true };
  const fsid = metaSb.nextIno === FIRST_INO ? formerFsid(meta, metaSb.hdr.fsid) : null;
  if (fsid === null) return null;
  // The uuid is lost. A new one keeps the empty volume from being mounted over the files' data.
  const sb = { ...withoutTrees(metaSb), hdr: { ...metaSb.hdr, fsid }, uuid: randomUuid(random) };
  return { sb, hasDataSuper: false };
}
