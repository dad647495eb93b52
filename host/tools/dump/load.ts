/**
 * Loads a dump. Every block is written to its original block number. If the devices are too small
 * for that or lack the file data, the same files are written in rebuilt trees (rebuild/rebuild.ts).
 *
 * The metadata device's super block is what makes a volume valid. So any existing one is erased
 * first, and the new one is written last, after everything else is durable. An interrupted load
 * leaves no volume and can be repeated.
 *
 * The result is the original volume, with the same fsid and quorum addresses. Only seq and the next
 * inode number jump ahead, past all values used after the dump (core/load_gap.ts). To run alongside
 * the original, a copy needs its own addresses, and its own identity so that no host confuses the
 * two: `copy` writes a new fsid into every block header. A dump has no cluster key, so every load
 * stores a new one.
 *
 * Spec: dump.md 4.
 */
import {
  BLOCK_LG_SIZE, BLOCK_SM_SIZE, QUORUM_BLKNO, QUORUM_BLOCKS, QuorumConfig,
  SUPER_BLKNO, SuperBlock,
} from '../../core/format.js';
import { counterAfterLoad, nextInoAfterLoss } from '../../core/load_gap.js';
import { setU64 } from '../../core/u64.js';
import type { Clock } from '../../env/clock.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError } from '../../observe/errors.js';
import type { Random } from '../../env/random.js';
import { blockCrc, checkBlock, deviceBlocks, writeBlock } from '../../disk/block.js';
import { cloneConfigVersion } from '../../disk/clone_id.js';
import { clearRollback } from '../../disk/rollback_marks.js';
import { writeStoredKey } from '../../disk/stored_key.js';
import { hasLoggedFsyncs } from '../../super/sync_log_probe.js';
import { viewOf } from '../../util/bytes.js';
import { bytesText } from '../../util/text.js';
import { checkVolume } from '../check.js';
import { checkAllNew, QCONF_OFFSET } from '../change_quorum_config.js';
import { Exclusion, REAL_ENV } from '../exclusion.js';
import { randomFsid, randomUuid, retireVolume } from '../mkfs.js';
import { dataSuperBlock } from '../prepare_empty_data_device.js';
import { checkSlots, slotArray } from '../../disk/quorum_slots.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { eraseHostTag } from '../../server/quorum/quorum_block.js';
import { offlineStage } from '../rewrite/offline.js';
import { quorumBlocks, rebuild, superBlockOf } from '../rewrite/rewrite.js';
import type { RebuildOptions } from '../rewrite/rewrite.js';
import { countersOn } from '../repair/newer.js';
import { readOfflineSuper } from '../../disk/super.js';
import type { Dump } from './reader.js';
import { dataStandIn } from './save.js';
import { checkContents, checkSize, needsRebuild } from './target.js';
import type { TargetOptions } from './target.js';

const FSID_OFFSET = 8;
const UUID_OFFSET = 56;
const SEQ_OFFSET = 72;
const NEXT_INO_OFFSET = 80;
/** Maximum concurrent writes. */
const WRITES_MAX = 8;

export interface LoadOptions extends TargetOptions {
  /** Replaces the quorum's slots. */
  slots?: readonly SlotConfig[];
  /** Gives the volume an fsid and a uuid of its own; needs `slots`. */
  copy?: boolean;
  random: Random;
  clock: Pick<Clock, 'now'>;
  onProgress?: (step: LoadStep, done: number, total: number) => void;
  /** Runs after all other checks, and throws if the devices must not be overwritten. */
  checkUnused?: () => Promise<void>;
}

/** The first two steps occur only in a rebuild, and write nothing. */
export type LoadStep = 'checking' | 'planning' | 'loading';

/** Replaces the fsid in a block's header. A corrupt block stays corrupt. */
function changeFsid(block: Uint8Array, fsid: bigint): void {
  if (checkBlock(block, {}) !== null) return;
  const v = viewOf(block);
  v.setBigUint64(FSID_OFFSET, fsid, true);
  v.setUint32(0, blockCrc(block), true);
}

/** The new super block of the metadata device. @throws BAD_SLOTS (EINVAL) */
async function newSuper(dump: Dump, opts: LoadOptions): Promise<Uint8Array> {
  const block = (await dump.smallBlock(SUPER_BLKNO)).slice();
  const v = viewOf(block);
  const { slots } = opts;
  if (slots !== undefined) {
    checkSlots(slots);
    const sb = SuperBlock.read(v, 0);
    if (opts.copy === true) checkAllNew(dump.path, sb, slots);
    const version = opts.copy === true ? cloneConfigVersion(sb, opts.random) : sb.qconf.version + 1;
    QuorumConfig.write(v, QCONF_OFFSET, { version, slots: slotArray(slots) });
  }
  if (opts.copy === true) {
    v.setBigUint64(FSID_OFFSET, randomFsid(opts.random), true);
    block.set(randomUuid(opts.random), UUID_OFFSET);
  }
  if (slots !== undefined || opts.copy === true) v.setUint32(0, blockCrc(block), true);
  return block;
}

/** Moves seq and next_ino of a super block ahead, also of the state that it replaces. */
function advanceCounters(block: Uint8Array, replaced: Pick<SuperBlock, 'seq' | 'nextIno'>,
  clock: LoadOptions['clock']): void {
  const v = viewOf(block);
  const { seq, nextIno } = SuperBlock.read(v, 0);
  const now = clock.now();
  setU64(v, SEQ_OFFSET, counterAfterLoad(Math.max(seq, replaced.seq), now));
  setU64(v, NEXT_INO_OFFSET, nextInoAfterLoss(Math.max(nextIno, replaced.nextIno), now, null));
  v.setUint32(0, blockCrc(block), true);
}

/** Writes the large blocks, several at a time. */
async function writeBlocks(dump: Dump, meta: Device, fsid: bigint | null,
  onProgress: LoadOptions['onProgress']): Promise<void> {
  const { blocks } = dump;
  const underWay: Promise<void>[] = [];
  for (let i = 0; i < blocks; i++) {
    let block = await dump.block(i);
    if (fsid !== null) {
      block = block.slice();
      changeFsid(block, fsid);
    }
    const write = meta.write(dump.blkno(i) * BLOCK_LG_SIZE, block);
    write.catch(() => undefined);
    underWay.push(write);
    if (underWay.length >= WRITES_MAX) await underWay.shift();
    onProgress?.('loading', i + 1, blocks);
  }
  await Promise.all(underWay);
}

export interface LoadedVolume {
  sb: SuperBlock;
  /** The trees were rebuilt. */
  isAnew: boolean;
  /** Files have data, which is either on the data device or still has to be copied there. */
  hasData: boolean;
  lacksData: boolean;
  /** The volume that was overwritten had sync logs to replay. */
  dropsFsyncs: boolean;
}

/** What a load writes in addition to the large blocks. */
interface Loaded {
  /** The metadata device's super block. */
  superBlock: Uint8Array;
  quorum: ReadonlyMap<number, Uint8Array>;
}

type LoadBlocks = () => Promise<Loaded>;

/** Loads the blocks unchanged. */
function exact(dump: Dump, meta: Device, superBlock: Uint8Array, opts: LoadOptions): LoadBlocks {
  return async () => {
    const fsid = opts.copy !== true ? null : SuperBlock.read(viewOf(superBlock), 0).hdr.fsid;
    await writeBlocks(dump, meta, fsid, opts.onProgress);
    const quorum = new Map<number, Uint8Array>();
    for (let b = QUORUM_BLKNO; b < QUORUM_BLKNO + QUORUM_BLOCKS; b++) {
      const block = (await dump.smallBlock(b)).slice();
      if (fsid !== null) changeFsid(block, fsid);
      // The new slots belong to whichever hosts mount them first.
      if (opts.slots !== undefined) eraseHostTag(block);
      quorum.set(b, block);
    }
    return { superBlock, quorum };
  };
}

/**
 * Verifies with a dry run that the trees can be rebuilt.
 * @throws DAMAGED_VOLUME (EUCLEAN), DEVICE_TOO_SMALL (ENOSPC)
 */
async function rebuilt(dump: Dump, meta: Device, data: Device, sb: SuperBlock, opts: LoadOptions):
Promise<LoadBlocks> {
  const { head } = dump;
  const from = dump.device();
  const { sb: old } = await readOfflineSuper(from);
  const { findings } = await checkVolume(from, dataStandIn(from, old), {
    onProgress: (done, total) => opts.onProgress?.('checking', done, total),
  });
  if (findings.length > 0) {
    throw new ScoutfsError('DAMAGED_VOLUME', 'EUCLEAN', {
      message: `${dump.path}: the volume in it is corrupt (${findings.length} errors) and can ` +
        'only be loaded unchanged, into devices of at least ' +
        `${bytesText(head.totalMetaBlocks * BLOCK_LG_SIZE)} and ` +
        bytesText(head.totalDataBlocks * BLOCK_SM_SIZE),
    });
  }
  const rebuildOpts: RebuildOptions = {
    totalMetaBlocks: Number.MAX_SAFE_INTEGER, totalDataBlocks: deviceBlocks(data, 'small'),
    stages: opts.offline === true ? [offlineStage] : [], random: opts.random,
    identity: { fsid: sb.hdr.fsid, uuid: sb.uuid, qconf: sb.qconf },
  };
  const { leastBlocks } = await rebuild(from, old, {
    write: (blkno) => {
      opts.onProgress?.('planning', blkno, Math.max(blkno, dump.blocks));
      return Promise.resolve();
    },
  }, rebuildOpts);
  checkSize(meta, 'large', leastBlocks, 'use a larger device');
  return async () => {
    const { sb: built } = await rebuild(from, old, {
      write: (blkno, block) => {
        opts.onProgress?.('loading', blkno, Math.max(blkno, dump.blocks));
        return writeBlock(meta, 'large', blkno, block);
      },
    }, { ...rebuildOpts, totalMetaBlocks: deviceBlocks(meta, 'large') });
    return { superBlock: superBlockOf(built), quorum: quorumBlocks(built.hdr.fsid) };
  };
}

/**
 * @param dump a dump verified by `openDump`
 * @throws DEVICE_TOO_SMALL (ENOSPC), DAMAGED_VOLUME (EUCLEAN), EXISTING_CONTENTS, NO_FILE_DATA,
 *   HAS_FILE_DATA, NO_SLOTS, BAD_SLOTS (EINVAL) before anything is written; DEVICE_IO (EIO)
 */
export async function loadDump(dump: Dump, meta: Device, data: Device, opts: LoadOptions):
Promise<LoadedVolume> {
  checkCopy(opts);
  const beforeLoad = new Exclusion(meta, data, REAL_ENV);
  const planned = await newSuper(dump, opts);
  const isAnew = needsRebuild(meta, data, dump.head, opts);
  const isItsData = await checkContents(meta, data, dump.head, opts);
  const loadBlocks = isAnew
    ? await rebuilt(dump, meta, data, SuperBlock.read(viewOf(planned), 0), opts)
    : exact(dump, meta, planned, opts);
  const replaced = await countersOn(meta, SuperBlock.read(viewOf(planned), 0).hdr.fsid);
  const old = await readOfflineSuper(meta).catch(() => null);
  const dropsFsyncs = old !== null && await hasLoggedFsyncs(opts.random, meta, old.sb);
  beforeLoad.verify();
  await retireVolume(meta, data, opts.checkUnused);
  const exclusion = new Exclusion(meta, data, REAL_ENV);
  const { superBlock, quorum } = await loadBlocks();
  // A host that still has the old volume mounted writes its super block again.
  exclusion.verify();
  advanceCounters(superBlock, replaced, opts.clock);
  for (const [blkno, block] of quorum) await writeBlock(meta, 'small', blkno, block);
  const sb = SuperBlock.read(viewOf(superBlock), 0);
  await writeStoredKey(meta, sb.hdr.fsid, opts.random);
  await meta.flush();
  // An existing super block has the original's totals, which a mount checks against the devices.
  if (!isItsData || isAnew || opts.copy === true ||
      (await readOfflineSuper(data)).sb.syncLog !== sb.syncLog) {
    await writeBlock(data, 'small', SUPER_BLKNO, dataSuperBlock(sb));
    await data.flush();
  }
  await writeBlock(meta, 'small', SUPER_BLKNO, superBlock);
  await meta.flush();
  // The marks describe the metadata that the dump has replaced.
  await clearRollback(meta, data, sb);
  const isMapped = dump.head.mappedDataBlocks > 0 && opts.offline !== true;
  return {
    sb, isAnew, hasData: isMapped && isItsData, lacksData: isMapped && !isItsData, dropsFsyncs,
  };
}

/** @throws NO_SLOTS (EINVAL) for a copy that would use the original's addresses */
function checkCopy(opts: LoadOptions): void {
  if (opts.copy !== true || opts.slots !== undefined) return;
  throw new ScoutfsError('NO_SLOTS', 'EINVAL', {
    message: 'a copy needs its own addresses: specify them with -Q NR,ADDR,PORT',
  });
}
