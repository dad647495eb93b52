/**
 * The rollback marks show that only one of a volume's devices was restored from a snapshot. The
 * extents then refer to blocks with other contents, and nothing in the format tells.
 *
 *   small block 50 of the data device, and 14 of the metadata device; the format uses neither
 *  ╒═══════════════════════════════╤═════════╤═══════╕
 *  │ block header 32, with the seq │ uuid 16 │ zeros │
 *  ╘═══════════════════════════════╧═════════╧═══════╛
 *
 * Invariant, also after any crash: metadata mark <= data mark <= seq of the super block.
 * Spec: super.md 3.1.
 */
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import { viewOf } from '../util/bytes.js';
import { checkBlock, newBlock, readBlock, sealBlock, writeBlock } from './block.js';
import { readOfflineSuper } from './super.js';

const BLKNOS = { metadata: 14, data: 50 } as const;
const MAGIC = 0x6c6c6f72;
const SEQ_OFFSET = 16;
const UUID_OFFSET = 32;

export type DeviceRole = keyof typeof BLKNOS;

/** Does not flush. */
export function writeRollbackMark(device: Device, role: DeviceRole, sb: SuperBlock, seq: number):
Promise<void> {
  const blkno = BLKNOS[role];
  const block = newBlock('small');
  block.set(sb.uuid, UUID_OFFSET);
  sealBlock(block, { magic: MAGIC, fsid: sb.hdr.fsid, seq: BigInt(seq), blkno });
  return writeBlock(device, 'small', blkno, block);
}

/** @returns 0 if the device has no mark of this volume; null for a corrupt one */
async function readMark(device: Device, role: DeviceRole, sb: SuperBlock): Promise<number | null> {
  const blkno = BLKNOS[role];
  const block = await readBlock(device, 'small', blkno);
  if (checkBlock(block, {}) !== null) return block.every((byte) => byte === 0) ? 0 : null;

  const isOwn = checkBlock(block, { magic: MAGIC, fsid: sb.hdr.fsid, blkno }) === null &&
    sb.uuid.every((byte, i) => block[UUID_OFFSET + i] === byte);
  return isOwn ? Number(viewOf(block).getBigUint64(SEQ_OFFSET, true)) : 0;
}

/**
 * Which device is older than the other one; null if nothing shows that. The reads follow the order
 * of the invariant, so a running server can advance all three values meanwhile.
 * @throws EIO
 */
export async function rolledBackDevice(meta: Device, data: Device, sb: SuperBlock):
Promise<DeviceRole | null> {
  const metaSeq = await readMark(meta, 'metadata', sb) ?? 0;
  const dataSeq = await readMark(data, 'data', sb);
  if (dataSeq === null) return null;

  if (dataSeq > sb.seq && dataSeq > (await readOfflineSuper(meta)).sb.seq) return 'metadata';
  if (dataSeq >= metaSeq) return null;

  // A replacement has no mark, but the tool that prepared it has stored the seq in its super block.
  return (await readOfflineSuper(data)).sb.seq >= metaSeq ? null : 'data';
}

export function rollbackText(role: DeviceRole, meta: Device, data: Device): string {
  const [older, newer] = role === 'metadata' ? [meta, data] : [data, meta];
  return `${older.path} is older than ${newer.path} (a snapshot?), so files can have wrong `
    + 'contents; restore both devices to the same time, or unmount and run scoutfs recover';
}
