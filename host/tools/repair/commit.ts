/**
 * Writes the repaired volume: all items in one new fs tree, with new search files and free space.
 *
 *   lock  ->  large blocks  ->  check  ->  quorum blocks  ->  super block  ->  data super block
 *
 * Invariants
 *   - in place, only blocks that neither the damaged volume nor the plan reads are written
 *   - the super block is written only after the new trees have been read back and have passed
 *     `check`, so until then the damaged volume is unchanged, and a second attempt plans the same
 *   - the data super block comes last: while it is missing, an attempt still looks for overwritten
 *     file data
 */
import { BLOCK_LG_SIZE, DATA_EXTENT_TYPE, DataExtentVal, FS_ZONE, INODE_TYPE, META_DEV_START_BLKNO,
  QUORUM_BLKNO, QUORUM_BLOCKS, SEF_OFFLINE, SEF_UNWRITTEN, SUPER_BLKNO } from
  '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError, assert } from '../../observe/errors.js';
import { checkBlock, writeBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { bytesText } from '../../util/text.js';
import { checkVolume } from '../check.js';
import { refAt } from '../check/blocks.js';
import { KEY_TYPE, KEY_ZONE, num } from '../check/keys.js';
import { dataStandIn } from '../dump/save.js';
import { withReadahead } from '../../disk/read_only.js';
import type { BlockSink } from '../rewrite/out.js';
import { withDeviceSink } from '../rewrite/out.js';
import { quorumBlocks, superBlockOf, writeVolume } from '../rewrite/rewrite.js';
import type { MakeStage, RebuildOptions, Rebuilt } from '../rewrite/rewrite.js';
import { OFFLINE_SEQ } from '../../disk/super.js';
import type { Edits } from './edits.js';
import { tagOf } from './scan.js';
import { withSmallBlocks, withoutTrees } from './supers.js';

/** With this many bytes of items per new block, the estimate also covers everything derived. */
const ITEM_BYTES_PER_BLOCK = 16384;
const FIXED_BLOCKS = 2048;

export type Progress = (done: number, total: number) => void;

export interface Build {
  edits: Edits;
  /** Identity, counters and options of the new volume. */
  sb: SuperBlock;
  target: Device;
  /** The file data of sync logs, to write between the check and the quorum blocks. */
  loggedData: ReadonlyMap<number, Uint8Array>;
  options: RebuildOptions;
}

/** Drops preallocated extents that reach past the end of a volume that has shrunk. */
const withinDevice = (totalBlocks: number): MakeStage => (next) => ({
  put: (item) => {
    const isExtent = item.key[KEY_ZONE] === FS_ZONE && item.key[KEY_TYPE] === DATA_EXTENT_TYPE;
    const { blkno = 0, flags = 0 } = isExtent ? DataExtentVal.read(viewOf(item.value), 0) : {};
    if ((flags & SEF_UNWRITTEN) === 0 || blkno + num(viewOf(item.key), 16) <= totalBlocks) {
      next(item);
    } else if ((flags & SEF_OFFLINE) !== 0) {
      const value = new Uint8Array(DataExtentVal.size);
      DataExtentVal.write(viewOf(value), 0, { blkno: 0, flags: SEF_OFFLINE });
      next({ ...item, value });
    }
  },
  end: () => undefined,
});

function build({ edits, sb, options }: Build, sink: BlockSink, onProgress: Progress):
    Promise<Rebuilt> {
  const source = { items: edits.all(onProgress), inodeCount: 0, maxSeq: sb.seq };
  const countInodes: MakeStage = (next) => ({
    put: (item) => {
      if (item.key[KEY_ZONE] === FS_ZONE && item.key[KEY_TYPE] === INODE_TYPE) source.inodeCount++;
      next(item);
    },
    end: () => undefined,
  });
  const shrink = options.totalDataBlocks < sb.totalDataBlocks
    ? [withinDevice(options.totalDataBlocks)] : [];
  return writeVolume(source, sb, sink, { ...options, stages: [...shrink, countInodes] });
}

/**
 * Verifies that the new trees fit, with a dry run if space is not plentiful.
 * @param itemBytes an upper bound for the space that the items take
 * @throws NO_SPACE (ENOSPC)
 */
export async function checkSpace(b: Build, itemBytes: number, onProgress: Progress): Promise<void> {
  const { totalMetaBlocks, placement } = b.options;
  let usable = 0;
  for (let blkno = META_DEV_START_BLKNO; blkno < totalMetaBlocks; blkno++) {
    if (placement?.isUsable(blkno) !== false) usable++;
  }
  if (usable > FIXED_BLOCKS + itemBytes / ITEM_BYTES_PER_BLOCK + totalMetaBlocks / 256) return;
  const { leastBlocks } = await build(b, { write: () => Promise.resolve() }, onProgress);
  if (leastBlocks <= totalMetaBlocks) return;
  const needed = bytesText((usable + leastBlocks - totalMetaBlocks) * BLOCK_LG_SIZE);
  throw new ScoutfsError('NO_SPACE', 'ENOSPC', {
    message: `${b.target.path}: the repaired metadata needs ${needed}, but only `
      + `${bytesText(usable * BLOCK_LG_SIZE)} are free; write it to `
      + `${placement === undefined ? 'a larger' : 'another'} device with --output`,
  });
}

function assertWritable({ options, sb }: Build, blkno: number, block: Uint8Array): void {
  const { placement, totalMetaBlocks } = options;
  const v = viewOf(block);
  assert(blkno >= META_DEV_START_BLKNO && blkno < totalMetaBlocks, 'a new block is on the device');
  assert(num(v, 24) === blkno && v.getBigUint64(8, true) === sb.hdr.fsid,
    'a new block goes where its header says');
  if (placement === undefined) return;
  assert(placement.isUsable(blkno), 'neither the damaged volume nor the plan reads a new block');
  assert(tagOf(refAt(v, 8)) !== null, 'the next attempt can recognise a new block');
}

/** Writes the large blocks and makes them durable. @returns the super block that they need */
export async function writeTrees(b: Build, onProgress: Progress): Promise<SuperBlock> {
  const { sb } = await withDeviceSink(b.target, (sink) => build(b, {
    write: (blkno, block) => {
      assertWritable(b, blkno, block);
      return sink.write(blkno, block);
    },
  }, onProgress));
  return sb;
}

/** Checks the volume that `sb` would make. @throws REPAIR_FAILED (EUCLEAN) */
export async function verify(target: Device, sb: SuperBlock, onProgress: Progress): Promise<void> {
  const meta = withSmallBlocks(withReadahead(target),
    new Map([...quorumBlocks(sb.hdr.fsid), [SUPER_BLKNO, superBlockOf(sb)]]));
  const { findings: [first] } = await checkVolume(meta, dataStandIn(meta, sb), { onProgress });
  if (first === undefined) return;
  throw new ScoutfsError('REPAIR_FAILED', 'EUCLEAN', {
    message: `the repaired metadata would not be consistent (${first.id}: ${first.message}`
      + `${first.path === undefined ? '' : ` path '${first.path}'`})`,
  });
}

export async function writeSmall(dev: Device, blocks: Iterable<readonly [number, Uint8Array]>):
    Promise<void> {
  for (const [blkno, block] of blocks) {
    assert(blkno >= SUPER_BLKNO && blkno < QUORUM_BLKNO + QUORUM_BLOCKS,
      'a small block is a super block or a quorum block');
    assert(checkBlock(block, { blkno }) === null || block.every((byte) => byte === 0),
      'a small block is valid or blank');
    await writeBlock(dev, 'small', blkno, block);
  }
  await dev.flush();
}

/** The copy keeps the slots and options, which the loss of the other super block would need. */
export function writeDataSuper(data: Device, sb: SuperBlock): Promise<void> {
  const copy = withoutTrees({ ...sb, hdr: { ...sb.hdr, seq: OFFLINE_SEQ } });
  return writeSmall(data, [[SUPER_BLKNO, superBlockOf(copy)]]);
}
