/**
 * Super blocks on their devices: small block 16 of both.
 *
 * Each copy is checked on its own (magic, checksum, block number, version, sizes
 * against the devices), then the two are compared, because the two devices of a
 * volume can be given in the wrong order or not belong together. An error names
 * the device and what is wrong with it.
 *
 * The offline tools change single fields of a block that upstream may have
 * written, so a super is kept with its raw bytes (`RawSuper`): bytes that we do
 * not interpret stay as they are.
 *
 * Spec: super.md 3; format.md 4, 5; mkfs.md 8.
 */
import {
  BLOCK_MAGIC_SUPER, FLAG_IS_META_BDEV, FORMAT_VERSION_MAX, FORMAT_VERSION_MIN, SUPER_BLKNO,
  SuperBlock, storedVersion,
} from '../core/format.js';
import type { Device } from '../env/device.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { blockCrc, checkBlock, deviceBlocks, readBlock, sealBlock, writeBlock } from './block.js';
import { LOCKED_TEXT, removeLock } from './lock_mark.js';
import { shortDeviceError } from './short_device.js';

/** A super block together with the bytes it was read from. */
export interface RawSuper {
  block: Uint8Array;
  sb: SuperBlock;
  /** An offline command has locked the volume. `block` and `sb` are without its mark. */
  isLocked: boolean;
}

/** `hdr.seq` of every super block that an offline tool writes. */
export const OFFLINE_SEQ = 1n;
export const SYNC_LOG_MISMATCH =
  'the sync log is on for only one of the two devices; repeat ' +
  'scoutfs sync-log on META-DEVICE DATA-DEVICE, or the same with off';
const MAGIC_OFFSET = 4;

function bad(dev: Device, cause: string, errno: 'EINVAL' | 'EIO' = 'EINVAL'): ScoutfsError {
  return new ScoutfsError('BAD_SUPER', errno, { message: `${dev.path}: ${cause}` });
}

/** Whether small block 16 carries the super magic, whatever the rest of it holds. */
export async function hasSuperMagic(dev: Device): Promise<boolean> {
  if (deviceBlocks(dev, 'small') <= SUPER_BLKNO) return false;
  const block = await readBlock(dev, 'small', SUPER_BLKNO);
  return viewOf(block).getUint32(MAGIC_OFFSET, true) === BLOCK_MAGIC_SUPER;
}

/**
 * Reads one copy: magic, checksum, block number, in this order. An invalid super block fails with
 * `errno`: EINVAL for a mount, EIO for the offline tools.
 *
 * @throws BAD_SUPER naming the device and the cause, DEVICE_IO (EIO)
 */
async function readRawSuper(dev: Device, errno: 'EINVAL' | 'EIO'): Promise<RawSuper> {
  if (deviceBlocks(dev, 'small') <= SUPER_BLKNO) {
    throw bad(dev, `too small for a super block (${dev.sizeBytes} bytes)`, errno);
  }
  return decodeRawSuper(dev, await readBlock(dev, 'small', SUPER_BLKNO), errno);
}

function decodeRawSuper(dev: Device, block: Uint8Array, errno: 'EINVAL' | 'EIO'): RawSuper {
  const magic = viewOf(block).getUint32(MAGIC_OFFSET, true);
  if (magic !== BLOCK_MAGIC_SUPER) {
    throw bad(dev,
      `no scoutfs super block: magic is 0x${magic.toString(16).padStart(8, '0')}`, errno);
  }
  const problem = checkBlock(block, { blkno: SUPER_BLKNO });
  if (problem !== null) throw bad(dev, `super block: ${problem}`, errno);
  try {
    const isLocked = removeLock(block);
    return { block, sb: SuperBlock.read(viewOf(block), 0), isLocked };
  } catch (e) {
    throw bad(dev, `super block: ${asScoutfsError(e).message}`, errno);
  }
}

/**
 * Reads one copy for an offline tool, which may have to repair a volume that a mount refuses.
 * `fsid`: the volume that it has to belong to.
 *
 * @throws BAD_SUPER (EIO) naming the device and the cause, DEVICE_IO (EIO)
 */
export async function readOfflineSuper(dev: Device, fsid?: bigint): Promise<RawSuper> {
  const raw = await readRawSuper(dev, 'EIO');
  if (fsid !== undefined && raw.sb.hdr.fsid !== fsid) {
    throw bad(dev, `belongs to the volume with fsid ${raw.sb.hdr.fsid.toString(16)}, ` +
      `not ${fsid.toString(16)}`, 'EIO');
  }
  return raw;
}

function checkVersion(dev: Device, sb: SuperBlock): void {
  if (sb.fmtVers < FORMAT_VERSION_MIN || sb.fmtVers > FORMAT_VERSION_MAX) {
    throw bad(dev, `format version ${sb.fmtVers} is not supported ` +
      `(${FORMAT_VERSION_MIN} to ${FORMAT_VERSION_MAX})`);
  }
}

/** The recorded totals must fit the devices; they may be smaller. */
function checkSizes(dev: Device, sb: SuperBlock, meta: Device, data: Device): void {
  // Another mount may have grown the volume and its devices, so refresh the cached sizes.
  meta.refreshSize?.();
  data.refreshSize?.();
  const metaBlocks = deviceBlocks(meta, 'large');
  const dataBlocks = deviceBlocks(data, 'small');
  if (sb.totalMetaBlocks > metaBlocks) {
    throw shortDeviceError(meta, `${dev.path}: super block: total_meta_blocks ${
      sb.totalMetaBlocks} is more than ${meta.path} has (${metaBlocks})`);
  }
  if (sb.totalDataBlocks > dataBlocks) {
    throw shortDeviceError(data, `${dev.path}: super block: total_data_blocks ${
      sb.totalDataBlocks} is more than ${data.path} has (${dataBlocks})`);
  }
}

/** Whether a super block is flagged as that of a metadata device. */
export function isMetaSuper(sb: SuperBlock): boolean {
  return sb.flags % 2 === FLAG_IS_META_BDEV;
}

/** @throws BAD_SUPER (EINVAL) for the super block of a data device */
export function checkIsMeta(meta: Device, sb: SuperBlock): void {
  if (!isMetaSuper(sb)) throw bad(meta, 'is a data device, not a metadata device');
}

/** The devices must be given in the right order. @throws BAD_SUPER (EINVAL) */
export function checkRoles(meta: Device, metaSuper: SuperBlock, data: Device,
  dataSuper: SuperBlock): void {
  checkIsMeta(meta, metaSuper);
  if (isMetaSuper(dataSuper)) throw bad(data, 'is a metadata device, not a data device');
}

/**
 * Reads the super block of the metadata device again while mounted, with the format
 * version and sync log setting of `known`.
 * @throws BAD_SUPER (EINVAL), DEVICE_IO (EIO)
 */
export async function readMetaSuper(meta: Device, data: Device,
  known: Pick<SuperBlock, 'fmtVers' | 'syncLog'>): Promise<SuperBlock> {
  const sb = decodeMetaSuper(meta, known, await readBlock(meta, 'small', SUPER_BLKNO));
  checkSizes(meta, sb, meta, data);
  return sb;
}

/**
 * The same for a block that was already read, without the comparison of sizes. It removes a lock
 * mark from `block`.
 */
export function decodeMetaSuper(meta: Device,
  known: Pick<SuperBlock, 'fmtVers' | 'syncLog'>, block: Uint8Array): SuperBlock {
  const { sb } = decodeRawSuper(meta, block, 'EINVAL');
  checkVersion(meta, sb);
  if (storedVersion(sb) !== storedVersion(known)) {
    throw bad(meta, `format version changed from ${storedVersion(known)} to ${storedVersion(sb)}`);
  }
  return sb;
}

/**
 * Reads both super blocks and verifies that they belong to the same supported volume.
 *
 * @param isReadOnly the caller writes nothing, so the volume may be locked
 * @throws BAD_SUPER (EINVAL) naming the device and the cause, IN_USE (EBUSY), DEVICE_IO (EIO)
 */
export async function readSupers(meta: Device, data: Device, isReadOnly = false):
Promise<{ meta: SuperBlock; data: SuperBlock }> {
  const { sb: metaSuper, isLocked: isMetaLocked } = await readRawSuper(meta, 'EINVAL');
  checkVersion(meta, metaSuper);
  const { sb: dataSuper, isLocked } = await readRawSuper(data, 'EINVAL');
  checkVersion(data, dataSuper);
  // Check roles before sizes: swapped devices rarely fit, and a size error would be misleading.
  checkRoles(meta, metaSuper, data, dataSuper);
  checkSizes(meta, metaSuper, meta, data);
  checkSizes(data, dataSuper, meta, data);
  if (Buffer.compare(metaSuper.uuid, dataSuper.uuid) !== 0) {
    throw bad(data, `uuid ${uuidText(dataSuper.uuid)} does not match ${meta.path} ` +
      `(${uuidText(metaSuper.uuid)})`);
  }
  if ((isLocked || isMetaLocked) && !isReadOnly) {
    throw new ScoutfsError('IN_USE', 'EBUSY', { message: `${data.path}: ${LOCKED_TEXT}` });
  }
  if (metaSuper.fmtVers !== dataSuper.fmtVers) {
    throw bad(data, `format version ${dataSuper.fmtVers} does not match ${meta.path} ` +
      `(${metaSuper.fmtVers}); repeat change-format-version`);
  }
  if (metaSuper.syncLog !== dataSuper.syncLog) throw bad(data, SYNC_LOG_MISMATCH);
  return { meta: metaSuper, data: dataSuper };
}

/** The super block of one device, if it has the right role and the other device has none. */
export async function readSoleSuper(meta: Device, data: Device): Promise<SuperBlock | null> {
  const read = (dev: Device): Promise<SuperBlock | null> =>
    readOfflineSuper(dev).then(({ sb }) => sb, () => null);
  const [ofMeta, ofData] = [await read(meta), await read(data)];
  const sole = ofMeta === null ? ofData : ofData === null ? ofMeta : null;
  return sole !== null && isMetaSuper(sole) === (sole === ofMeta) ? sole : null;
}

/** Writes a super block as it is, header included, and makes it durable. */
export async function writeSuper(dev: Device, block: Uint8Array, sb: SuperBlock): Promise<void> {
  SuperBlock.write(viewOf(block), 0, sb);
  sealBlock(block, { ...sb.hdr, magic: BLOCK_MAGIC_SUPER, blkno: SUPER_BLKNO });
  await writeBlock(dev, 'small', SUPER_BLKNO, block);
  await dev.flush();
}

/**
 * Writes back the bytes of a super block that an offline tool has changed in place: `hdr.seq`
 * becomes 1, the checksum is recomputed.
 */
export async function rewriteSuper(dev: Device, block: Uint8Array): Promise<void> {
  const v = viewOf(block);
  v.setBigUint64(16, OFFLINE_SEQ, true);
  v.setUint32(0, blockCrc(block), true);
  await writeBlock(dev, 'small', SUPER_BLKNO, block);
  await dev.flush();
}

/** A uuid as text: 8-4-4-4-12 hexadecimal digits. */
export function uuidText(uuid: Uint8Array): string {
  const h = Buffer.from(uuid).toString('hex');
  return [h.slice(0, 8), h.slice(8, 12), h.slice(12, 16), h.slice(16, 20), h.slice(20)].join('-');
}
