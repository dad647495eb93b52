/**
 * Finds out whether a valid super block is outdated, as after lost writes or a restore of the start
 * of the device. Its trees may still verify, although their data blocks now belong to other files.
 *
 * The commits after a super block begin by writing blocks from its lists of available blocks, so
 * those are probed. A crash also leaves newer blocks there. But the seq of a transaction is given
 * out only after a super block with that seq is durable. So these prove that a later one existed:
 *
 *   - an inode whose meta_seq is above the super block's seq
 *   - a log tree that has committed a transaction above it
 *
 * Invariants
 *   - nothing that a crash or an interrupted repair leaves is taken for certain
 *   - blocks are only read
 */
import { ALLOC_LIST_MAX_BLOCKS, AllocListBlock, BLOCK_MAGIC_ALLOC_LIST, FS_ZONE, INODE_FMT_V1_BYTES,
  INODE_TYPE, LOG_TREES_ZONE, LogTrees, META_DEV_START_BLKNO } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { checkBlock, deviceBlocks, newBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { ITEM_KEY, ITEM_VAL_LEN, ITEM_VAL_OFF } from '../check/btree.js';
import { num, typeOf, zoneOf } from '../check/keys.js';
import type { Finding } from '../check/report.js';
import type { MemoryBudget } from '../check/memory.js';
import { walkContext, walkVolume } from '../check/walk.js';
import { readOfflineSuper } from '../../disk/super.js';
import { Scanner, tagOf } from './scan.js';
import type { Found } from './scan.js';

const LIST_START_OFFSET = 48;
const LIST_NR_OFFSET = 52;
const META_SEQ_OFFSET = 8;
/** A repair does not allocate from the lists, but from the start of the device. */
const LOW_BLOCKS = 2048;

/** What a block says about later super blocks, in ascending order of strength. */
const NOTHING = 0;
/** A crash during a commit explains it too. */
const HINT = 1;
/** Only a crash in a commit that both opened a transaction and reclaimed its mount explains it. */
const LIKELY = 2;
const CERTAIN = 3;

interface Sign {
  strength: number;
  blkno: number;
  seq: number;
}

const NO_SIGN: Sign = { strength: NOTHING, blkno: 0, seq: 0 };

function itemSign(v: DataView, o: number, sb: SuperBlock): [strength: number, seq: number] {
  const [k, val] = [o + ITEM_KEY, v.getUint16(o + ITEM_VAL_OFF, true)];
  const [zone, lenBytes] = [zoneOf(v, k), v.getUint16(o + ITEM_VAL_LEN, true)];
  if (zone === FS_ZONE && typeOf(v, k) === INODE_TYPE && lenBytes >= INODE_FMT_V1_BYTES) {
    const seq = num(v, val + META_SEQ_OFFSET);
    return [seq > sb.seq ? CERTAIN : NOTHING, seq];
  }
  if (zone !== LOG_TREES_ZONE || lenBytes !== LogTrees.size) return [NOTHING, 0];
  try {
    const { getTransSeq: opened, commitTransSeq: committed } = LogTrees.read(v, val);
    if (committed <= sb.seq) return [opened > sb.seq ? HINT : NOTHING, opened];
    const isCertain = opened > committed || sb.mountedClients.ref.blkno === 0;
    return [isCertain ? CERTAIN : LIKELY, committed];
  } catch {
    // The checksum has not been verified yet.
    return [NOTHING, 0];
  }
}

function strongest(blocks: Iterable<Found>, sb: SuperBlock): Sign {
  let best = NO_SIGN;
  for (const found of blocks) {
    if (found.level > 0 || !found.isInPlace) continue;
    // A repair that has written blocks may not have finished.
    const most = tagOf(found.ref) === null ? CERTAIN : HINT;
    let sign = best;
    for (const o of found.order) {
      const [shown, seq] = itemSign(found.view, o, sb);
      const strength = Math.min(shown, most);
      if (strength > sign.strength) sign = { strength, seq, blkno: found.ref.blkno };
    }
    if (sign !== best && found.verify()) best = sign;
    if (best.strength === CERTAIN) break;
  }
  return best;
}

/** The first blocks of the server's two lists, and whether both lists could be read. */
function nextBlocks(meta: Device, sb: SuperBlock, perListMax: number):
    { blknos: number[]; isComplete: boolean } {
  const block = newBlock('large');
  const v = viewOf(block);
  const blknos: number[] = [];
  let isComplete = true;
  for (const { ref } of sb.serverMetaAvail.filter((head) => head.ref.blkno !== 0)) {
    try {
      meta.readSync(ref.blkno * block.length, block);
    } catch {
      block.fill(0);
    }
    if (checkBlock(block, { magic: BLOCK_MAGIC_ALLOC_LIST, fsid: sb.hdr.fsid, ...ref }) !== null) {
      // A later commit may have reused this block and its neighbours.
      blknos.push(...Array.from({ length: perListMax }, (_, i) => ref.blkno + i));
      isComplete = false;
      continue;
    }
    const start = v.getUint32(LIST_START_OFFSET, true);
    const nr = Math.min(v.getUint32(LIST_NR_OFFSET, true), perListMax);
    for (let i = start; i < Math.min(start + nr, ALLOC_LIST_MAX_BLOCKS); i++) {
      blknos.push(num(v, AllocListBlock.size + i * 8));
    }
  }
  return {
    blknos: blknos.filter((b) => b >= META_DEV_START_BLKNO && b < sb.totalMetaBlocks), isComplete,
  };
}

function findingOf({ blkno, seq }: Sign, sb: SuperBlock): Finding {
  return {
    id: 'CHK_SUPER_OUTDATED', blkno,
    message: `the super block is outdated: it has seq ${sb.seq}, but block ${blkno} is from `
      + `transaction ${seq}`,
  };
}

/**
 * The cheap test, for `check` and mounts. The volume may be mounted.
 * @param perListMax the number of blocks to read from each of the two lists
 */
export async function probeOutdated(meta: Device, sb: SuperBlock, perListMax: number):
    Promise<Finding | null> {
  const { blknos } = nextBlocks(meta, sb, perListMax);
  const sign = strongest(new Scanner(meta, sb.hdr.fsid).among(blknos), sb);
  if (sign.strength < CERTAIN) return null;
  // A running server may have committed since `sb` was read.
  const { sb: now } = await readOfflineSuper(meta);
  return now.seq < sign.seq ? findingOf(sign, now) : null;
}

/** The thorough test. It scans the device unless the lists show that nothing was written since. */
export function searchOutdated(meta: Device, sb: SuperBlock, scanner: Scanner): Finding | null {
  const { blknos, isComplete } = nextBlocks(meta, sb, ALLOC_LIST_MAX_BLOCKS);
  const [listed, totalBlocks] = [new Set(blknos), deviceBlocks(meta, 'large')];
  let sign = strongest(scanner.blocks(totalBlocks, (b) => b < LOW_BLOCKS || listed.has(b)), sb);
  if (sign.strength === HINT || (sign.strength === NOTHING && !isComplete)) {
    sign = strongest(scanner.blocks(totalBlocks, () => true), sb);
  }
  if (sign.strength < LIKELY) return null;
  // After an interruption, the next attempt must come to the same conclusion.
  scanner.pinned.add(sign.blkno);
  return findingOf(sign, sb);
}

/** Whether a block belongs to the trees or lists of a super block, as far as they can be read. */
export function blocksOf(meta: Device, sb: SuperBlock, memory: MemoryBudget):
    (blkno: number) => boolean {
  const ctx = walkContext(meta, sb,
    { memory, items: { wanted: ({ level }) => level > 0, onGap: () => undefined } });
  walkVolume(ctx);
  const { meta: owners } = ctx;
  return (blkno) => blkno < sb.totalMetaBlocks && !owners.isFree(blkno) && !owners.isNowhere(blkno);
}

/**
 * How far a volume has counted on a device. A state that is written over it must count on from
 * there, or the remaining blocks would look like its later commits.
 */
export async function countersOn(meta: Device, fsid: bigint):
    Promise<Pick<SuperBlock, 'seq' | 'nextIno'>> {
  const raw = await readOfflineSuper(meta).catch(() => null);
  if (raw?.sb.hdr.fsid === fsid) return raw.sb;
  const [scanner, totalBlocks] = [new Scanner(meta, fsid), deviceBlocks(meta, 'large')];
  const seqBelow = (endBlkno: number): number | null => {
    let most: number | null = null;
    for (const found of scanner.blocks(endBlkno, () => true)) {
      if (found.maxSeq > (most ?? -1) && found.verify()) most = found.maxSeq;
    }
    return most;
  };
  // Every volume has low blocks, so a device that never held this one is not read in full.
  const isUsed = seqBelow(Math.min(LOW_BLOCKS, totalBlocks)) !== null;
  return { seq: isUsed ? seqBelow(totalBlocks) ?? 0 : 0, nextIno: 0 };
}
