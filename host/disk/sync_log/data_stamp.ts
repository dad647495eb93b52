/**
 * The data stamp: the data device's record of the metadata that it was last used with.
 *
 * A snapshot of a metadata device looks exactly like that device after a crash. Only the data
 * device can show that its extents, and the file data in its sync logs, are outdated.
 *
 *   small block 17 of the data device, which the format does not use
 *  ╒═══════════════════════════════╤════════════╤═════════╤════════════════╤═══════╕
 *  │ block header 32, with the seq │ clone id 4 │ zeros 4 │ repaired seq 8 │ zeros │
 *  ╘═══════════════════════════════╧════════════╧═════════╧════════════════╧═══════╛
 *
 * Invariant: a seq is stamped only once it is stable, so no crash makes metadata look outdated.
 * Spec: sync-log.md 10.
 */
import { SUPER_BLKNO } from '../../core/format.js';
import type { SuperBlock } from '../../core/format.js';
import { LOAD_GAP } from '../../core/load_gap.js';
import type { Device } from '../../env/device.js';
import { asScoutfsError } from '../../observe/errors.js';
import { viewOf } from '../../util/bytes.js';
import { checkBlock, newBlock, readBlock, sealBlock, writeBlock } from '../block.js';
import { cloneIdOf } from '../clone_id.js';
import { OFFLINE_SEQ, readOfflineSuper } from '../super.js';

const BLKNO = SUPER_BLKNO + 1;
const MAGIC = 0x706d7473;
const SEQ_OFFSET = 16;
const CLONE_ID_OFFSET = 32;
const REPAIRED_SEQ_OFFSET = 40;

interface DataStamp {
  seq: number;
  cloneId: number;
  /** In the stamp of a repair, the seq of its input. Otherwise 0. */
  repairedSeq: number;
}

/** Does not flush: any flush that makes newer file data durable also covers the stamp. */
export function writeDataStamp(data: Device, sb: SuperBlock, seq = sb.seq, repairedSeq = 0):
Promise<void> {
  const block = newBlock('small');
  viewOf(block).setUint32(CLONE_ID_OFFSET, cloneIdOf(sb), true);
  viewOf(block).setBigUint64(REPAIRED_SEQ_OFFSET, BigInt(repairedSeq), true);
  sealBlock(block, { magic: MAGIC, fsid: sb.hdr.fsid, seq: BigInt(seq), blkno: BLKNO });
  return writeBlock(data, 'small', BLKNO, block);
}

export function eraseDataStamp(data: Device): Promise<void> {
  return writeBlock(data, 'small', BLKNO, newBlock('small'));
}

/** @returns null if the device has no stamp of this volume @throws EIO */
export async function readDataStamp(data: Device, fsid: bigint): Promise<DataStamp | null> {
  const block = await readBlock(data, 'small', BLKNO);
  if (checkBlock(block, { magic: MAGIC, fsid, blkno: BLKNO }) !== null) return null;

  const view = viewOf(block);
  return {
    seq: Number(view.getBigUint64(SEQ_OFFSET, true)),
    cloneId: view.getUint32(CLONE_ID_OFFSET, true),
    repairedSeq: Number(view.getBigUint64(REPAIRED_SEQ_OFFSET, true)),
  };
}

/** A repair or a restore raises the seq that the data device records by about LOAD_GAP. */
export function wasReplaced(sb: SuperBlock, dataSeq: number): boolean {
  return dataSeq - sb.seq >= LOAD_GAP / 2;
}

/** What the super blocks imply for a data device without a stamp. */
async function impliedStamp(data: Device, sb: SuperBlock): Promise<DataStamp> {
  const seq = await readOfflineSuper(data, sb.hdr.fsid).then((raw) => raw.sb.seq, () => 0);
  // No server has committed since an offline command, so the logs may precede the clone id.
  const cloneId = sb.hdr.seq === OFFLINE_SEQ ? 0 : cloneIdOf(sb);
  return { seq: wasReplaced(sb, seq) ? seq : 0, cloneId, repairedSeq: 0 };
}

/**
 * Why logged file data must not be written to `data`; null if nothing is known against it.
 * @param readSuper is called after the stamp is read, because running mounts advance both
 */
export async function dataMismatch(data: Device, fsid: bigint,
  readSuper: () => Promise<SuperBlock>): Promise<string | null> {
  const stored = await readDataStamp(data, fsid).catch(asScoutfsError);
  if (stored instanceof Error) return `the data stamp is unreadable (${stored.message})`;

  const sb = await readSuper();
  const stamp = stored ?? await impliedStamp(data, sb);
  if (stamp.cloneId !== cloneIdOf(sb)) {
    return `${data.path} was last used with another copy of this metadata`;
  }
  return newerUse(data, stamp, sb);
}

/** As `dataMismatch`, for any use of the metadata. Only a stored, later seq counts. */
export async function newerStamp(data: Device, fsid: bigint,
  readSuper: () => Promise<SuperBlock>): Promise<string | null> {
  const stamp = await readDataStamp(data, fsid).catch(() => null);
  return stamp === null ? null : newerUse(data, stamp, await readSuper());
}

function newerUse(data: Device, stamp: DataStamp, sb: SuperBlock): string | null {
  return stamp.seq > sb.seq ? `${data.path} has since been used with newer metadata` : null;
}
