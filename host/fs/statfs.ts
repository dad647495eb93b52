/**
 * The server's counts as statfs(2) reports them: the 4 KiB blocks of the data device, and as many
 * inodes as the metadata device could hold with 2 KiB each.
 *
 * Upstream adds the blocks of the metadata device, so its `df` shows free space on a full data
 * device. The option `statfs_sum` selects that. Source: super.md 5; vector fs-vectors.json statfs.
 */
import { NAME_LEN } from '../core/constants.js';
import type { NetStatfs } from '../core/format.js';
import { BLOCK_BYTES } from './ext.js';
import type { StatfsOut } from './vfs.js';

const SMALL_PER_LARGE = 16;
const INODES_PER_META_BLOCK = 32;

export function fillStatfs(s: NetStatfs, out: StatfsOut, addsMetadata: boolean): void {
  const perMetaBlock = addsMetadata ? SMALL_PER_LARGE : 0;
  out.blocks = s.totalMetaBlocks * perMetaBlock + s.totalDataBlocks;
  out.bfree = s.freeMetaBlocks * perMetaBlock + s.freeDataBlocks;
  out.bavail = out.bfree;
  out.files = s.totalMetaBlocks * INODES_PER_META_BLOCK;
  out.ffree = Math.max(0, out.files - s.inodeCount);
  out.bsize = BLOCK_BYTES;
  out.nameMax = NAME_LEN;
}
