/**
 * Writes the plain inodes of a plan to the metadata device of a volume that mkfs is making.
 *
 * Invariants
 *   - the metadata device has no super block meanwhile, so a kill leaves no volume
 *   - seq jumps as in a load, so that no data version or data_seq of a kept inode is issued again
 */
import type { SuperBlock } from '../../../core/format.js';
import { BLOCK_LG_SIZE } from '../../../core/format.js';
import type { Device } from '../../../env/device.js';
import type { Random } from '../../../env/random.js';
import { errnoError } from '../../../observe/errors.js';
import { reservedMetaBlocks } from '../../../server/server.js';
import { Exclusion, REAL_ENV } from '../../../tools/exclusion.js';
import { withDeviceSink } from '../../../tools/rewrite/out.js';
import { writeVolume } from '../../../tools/rewrite/rewrite.js';
import { bytesText } from '../../../util/text.js';
import { PlanItems } from './items.js';
import type { OfflinePlan } from './plan.js';
import { STATE_INOS } from './state_files.js';

/** A leaf takes 55 KiB. The rest is for its parents, the search files and the totals. */
const ITEM_BYTES_PER_BLOCK = 50 << 10;
/** What an inode takes that a mount creates, in leaves that are half full. */
const CREATED_INODE_BYTES = 2500;

/** @throws ENOSPC unless the metadata device can take the whole catalogue, and still be mounted */
export function checkMetaSize(plan: OfflinePlan, path: string, sizeBytes: number): void {
  const blocks = Math.ceil(plan.itemBytes / ITEM_BYTES_PER_BLOCK) + reservedMetaBlocks(1);
  const neededBytes = blocks * BLOCK_LG_SIZE + plan.omitted.size * CREATED_INODE_BYTES;
  if (neededBytes <= sizeBytes) return;
  throw errnoError('ENOSPC', `${path} has ${bytesText(sizeBytes)}, but the metadata of the `
    + `catalogue's ${plan.inodeCount} inodes needs ${bytesText(neededBytes)}: use a larger device`);
}

/**
 * @param empty the super block of the empty volume
 * @returns the super block to write; the blocks that it needs are durable
 */
export async function writePlan(plan: OfflinePlan, meta: Device, data: Device, empty: SuperBlock,
  o: { random: Random; onProgress: (done: number, total: number) => void }): Promise<SuperBlock> {
  const { residue, writtenCount } = plan;
  const { totalMetaBlocks, totalDataBlocks } = empty;
  checkMetaSize(plan, meta.path, totalMetaBlocks * BLOCK_LG_SIZE);
  const exclusion = new Exclusion(meta, data, REAL_ENV);

  const items = new PlanItems(plan, (done) => { o.onProgress(done, writtenCount); }).all();
  const source = { items, inodeCount: writtenCount, maxSeq: residue.seq };
  const identity = { ...empty, nextIno: residue.firstNewIno + STATE_INOS };
  const { sb } = await withDeviceSink(exclusion.guard(meta), (sink) =>
    writeVolume(source, identity, sink, { totalMetaBlocks, totalDataBlocks, random: o.random }));

  // A host that still has an earlier volume mounted writes its super block again.
  exclusion.verify();
  return sb;
}
