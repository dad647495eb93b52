/**
 * The super blocks and quorum blocks of a damaged volume: refuses devices that must not be
 * repaired, and reconstructs a lost super block from the other one and a scan.
 */
import { CRC_INIT, crc32c } from '../../core/crc32c.js';
import { BLOCK_SM_SIZE, DATA_DEV_START_BLKNO, FLAG_IS_META_BDEV, FORMAT_VERSION_MAX,
  FORMAT_VERSION_MIN, QUORUM_BLKNO, QUORUM_BLOCKS, SUPER_BLKNO, SuperBlock } from
  '../../core/format.js';
import type { Device } from '../../env/device.js';
import { ScoutfsError, asScoutfsError } from '../../observe/errors.js';
import { blockCrc, deviceBlocks, newBlock, readBlock } from '../../disk/block.js';
import { viewOf } from '../../util/bytes.js';
import { Reporter } from '../check/report.js';
import type { Finding } from '../check/report.js';
import { checkQuorumBlock } from '../check/super.js';
import { checkUnmounted } from '../../disk/in_use.js';
import { probeDevice } from '../probe.js';
import { checkSlots, configuredSlots, slotArray } from '../../disk/quorum_slots.js';
import type { SlotConfig } from '../../disk/quorum_slots.js';
import { readOnlyDevice } from '../../disk/read_only.js';
import { shortDeviceAdvice } from '../../disk/short_device.js';
import { SYNC_LOG_MISMATCH, checkRoles, readOfflineSuper, uuidText } from '../../disk/super.js';
import type { RawSuper } from '../../disk/super.js';
import type { Roots } from './roots.js';
import { correctBit } from './torn.js';
import { WrongDeviceError } from './wrong_device.js';

export function refusal(code: string, message: string): ScoutfsError {
  return new ScoutfsError(code, 'EINVAL', { message });
}

/** A device that shows other contents for some small blocks. */
export function withSmallBlocks(dev: Device, blocks: ReadonlyMap<number, Uint8Array>): Device {
  return readOnlyDevice(dev.path, dev.sizeBytes, (offset, buf) => {
    const block = buf.length === BLOCK_SM_SIZE ? blocks.get(offset / BLOCK_SM_SIZE) : undefined;
    if (block === undefined) dev.readSync(offset, buf);
    else buf.set(block);
  });
}

/** @returns null for a super block that is corrupt or cannot be read */
export async function readSuperOrNull(dev: Device): Promise<RawSuper | null> {
  try {
    return await readOfflineSuper(dev);
  } catch (e) {
    if (asScoutfsError(e).errno !== 'EIO') throw e;
    return null;
  }
}

/** A corrupt super block, corrected. @returns null unless one flipped bit is all its damage */
export async function correctedSuper(dev: Device): Promise<RawSuper | null> {
  const block = await readBlock(dev, 'small', SUPER_BLKNO).catch(() => null);
  if (block === null || !correctBit(block)) return null;
  viewOf(block).setUint32(0, blockCrc(block), true);
  return readSuperOrNull(withSmallBlocks(dev, new Map([[SUPER_BLKNO, block]])));
}

/** The tag for the blocks that a repair of this state writes (scan.ts). */
export const tagOfSuper = ({ block }: RawSuper): number => crc32c(CRC_INIT, block.subarray(4));

/** @throws WRONG_DEVICE (EINVAL) if a device without a super block holds something else */
export async function refuseForeign(dev: Device, wayOut: string): Promise<void> {
  const found = await probeDevice(dev).catch(() => null);
  if (found === null) return;
  throw new WrongDeviceError(dev, 'foreign',
    `has no scoutfs super block and appears to contain ${found}; ${wayOut}`);
}

/**
 * Verifies that the valid super blocks describe these two devices.
 * @returns the one that identifies the volume
 * @throws WRONG_DEVICE, BAD_SUPER (EINVAL)
 */
export function identify(meta: Device, metaSb: SuperBlock | undefined, data: Device,
  dataSb: SuperBlock | undefined): SuperBlock {
  const sb = metaSb ?? dataSb;
  if (sb === undefined) {
    throw refusal('WRONG_DEVICE', `neither ${meta.path} nor ${data.path} has a valid scoutfs super `
      + 'block; check the device names, or restore a dump with '
      + 'scoutfs load-metadata DUMP NEW-META NEW-DATA');
  }
  try {
    checkRoles(meta, metaSb ?? { ...sb, flags: FLAG_IS_META_BDEV }, data,
      dataSb ?? { ...sb, flags: 0 });
  } catch (e) {
    throw refusal('BAD_SUPER', `${asScoutfsError(e).message}; name the metadata device first`);
  }
  if (dataSb !== undefined && Buffer.compare(sb.uuid, dataSb.uuid) !== 0) {
    throw refusal('WRONG_DEVICE', `${meta.path} (uuid ${uuidText(sb.uuid)}) and ${data.path} (uuid `
      + `${uuidText(dataSb.uuid)}) belong to different volumes; check the device names; after a `
      + 'mistaken mkfs, use --output if it hit the metadata device, or else see repair.md');
  }
  if (sb.fmtVers < FORMAT_VERSION_MIN || sb.fmtVers > FORMAT_VERSION_MAX) {
    throw refusal('BAD_SUPER', `format version ${sb.fmtVers} is unknown; use a later release`);
  }
  if (dataSb !== undefined && sb.fmtVers !== dataSb.fmtVers) {
    throw refusal('BAD_SUPER', `the devices have format versions ${sb.fmtVers} and `
      + `${dataSb.fmtVers}; repeat `
      + 'scoutfs change-format-version --offline META-DEVICE DATA-DEVICE');
  }
  if (dataSb !== undefined && sb.syncLog !== dataSb.syncLog) {
    throw refusal('BAD_SUPER', SYNC_LOG_MISMATCH);
  }
  // A short data device is judged once the files on it are known (data_device.ts).
  for (const [dev, unit, total, least] of [[meta, 'large', sb.totalMetaBlocks, sb.totalMetaBlocks],
    [data, 'small', sb.totalDataBlocks, DATA_DEV_START_BLKNO + 1]] as const) {
    if (deviceBlocks(dev, unit) >= least) continue;
    throw new WrongDeviceError(dev, 'too_small', `has ${deviceBlocks(dev, unit)} blocks, but the `
      + `volume has ${total}; ${shortDeviceAdvice(dev)}; otherwise check the device name, or `
      + 'enlarge the device');
  }
  return sb;
}

/** The quorum blocks that are corrupt, by block number. */
export function badQuorumBlocks(meta: Device, sb: SuperBlock): Map<number, Finding[]> {
  const bad = new Map<number, Finding[]>();
  for (let slot = 0; slot < QUORUM_BLOCKS; slot++) {
    const report = new Reporter(1);
    checkQuorumBlock(meta, sb, slot, report);
    if (report.findings.length > 0) bad.set(QUORUM_BLKNO + slot, report.findings);
  }
  return bad;
}

/** A corrupt quorum block is no evidence of a mount. @throws IN_USE (EBUSY) */
export function refuseMounted(meta: Device, sb: SuperBlock, bad: Iterable<number>): Promise<void> {
  const blank = newBlock('small');
  return checkUnmounted(withSmallBlocks(meta, new Map([...bad].map((b) => [b, blank]))), sb);
}

/** The data device's copy with nothing but identity, sizes, slots and options. */
export function withoutTrees(sb: SuperBlock): SuperBlock {
  const { hdr, fmtVers, uuid, totalMetaBlocks, totalDataBlocks, qconf, volopt, seq, nextIno } = sb;
  return {
    ...SuperBlock.read(viewOf(newBlock('small')), 0),
    hdr, fmtVers, uuid, totalMetaBlocks, totalDataBlocks, qconf, volopt, seq, nextIno,
    ...sb.syncLog === true ? { syncLog: true } : {},
  };
}

/**
 * A super block for roots that a scan has found. It covers both devices entirely, because the
 * volume may have grown since the data device's copy was written.
 */
export function scannedSuper(copy: SuperBlock, roots: Roots, meta: Device, data: Device):
    SuperBlock {
  const { fsRoot, logsRoot } = roots;
  return {
    ...withoutTrees(copy), ...fsRoot === null ? {} : { fsRoot }, logsRoot,
    flags: FLAG_IS_META_BDEV, seq: Number.MAX_SAFE_INTEGER, nextIno: Number.MAX_SAFE_INTEGER,
    totalMetaBlocks: deviceBlocks(meta, 'large'),
    totalDataBlocks: Math.max(copy.totalDataBlocks, deviceBlocks(data, 'small')),
  };
}

/** @throws NO_SLOTS, BAD_SLOTS (EINVAL) */
export function quorumFor(sb: SuperBlock, slots: readonly SlotConfig[] | undefined):
    SuperBlock['qconf'] {
  if (slots !== undefined) {
    checkSlots(slots);
    return { version: sb.qconf.version + 1, slots: slotArray(slots) };
  }
  if (configuredSlots(sb.qconf.slots).length > 0) return sb.qconf;
  throw refusal('NO_SLOTS', 'the quorum slots are lost; specify them with -Q NR,ADDR,PORT');
}
