/**
 * The rollback marks show that only one of a volume's devices was restored from a snapshot. The
 * extents then refer to blocks with other contents, and nothing in the format tells.
 *
 *   small block 50 of the data device, and 14 of the metadata device; the format uses neither
 *  ╒═══════════════════════════════╤═════════╤═══════════╤═══════╕
 *  │ block header 32, with the seq │ uuid 16 │ pending 1 │ zeros │
 *  ╘═══════════════════════════════╧═════════╧═══════════╧═══════╛
 *
 * Any use of the volume advances the seqs, which erases that evidence. So the metadata mark first
 * records the rollback as pending, until `recover` has checked the files or it is accepted.
 *
 * Invariant, also after any crash: metadata mark <= data mark <= seq of the super block.
 * Spec: super.md 3.1.
 */
import type { SuperBlock } from '../core/format.js';
import type { Device } from '../env/device.js';
import { viewOf } from '../util/bytes.js';
import { shellWord } from '../util/text.js';
import { checkBlock, newBlock, readBlock, sealBlock, writeBlock } from './block.js';
import { readOfflineSuper } from './super.js';

const BLKNOS = { metadata: 14, data: 50 } as const;
const MAGIC = 0x6c6c6f72;
const SEQ_OFFSET = 16;
const UUID_OFFSET = 32;
const PENDING_OFFSET = 48;
/** By their stored values. */
const PENDING = [null, 'metadata', 'data'] as const;

export type DeviceRole = keyof typeof BLKNOS;

interface Mark {
  seq: number;
  /** The device that was found to be older. */
  pending: DeviceRole | null;
}

export interface Rollback {
  older: DeviceRole;
  /** The seqs still show it, so the volume's counters may not have been advanced. */
  isNew: boolean;
}

const NO_MARK: Mark = { seq: 0, pending: null };

/** Does not flush. */
export function writeRollbackMark(device: Device, role: DeviceRole, sb: SuperBlock,
  { seq, pending }: Mark): Promise<void> {
  const blkno = BLKNOS[role];
  const block = newBlock('small');
  block.set(sb.uuid, UUID_OFFSET);
  block[PENDING_OFFSET] = PENDING.indexOf(pending);
  sealBlock(block, { magic: MAGIC, fsid: sb.hdr.fsid, seq: BigInt(seq), blkno });
  return writeBlock(device, 'small', blkno, block);
}

/** @returns null for a corrupt mark */
async function readMark(device: Device, role: DeviceRole, sb: SuperBlock): Promise<Mark | null> {
  const blkno = BLKNOS[role];
  const block = await readBlock(device, 'small', blkno);
  if (checkBlock(block, {}) !== null) return block.every((byte) => byte === 0) ? NO_MARK : null;

  const isOwn = checkBlock(block, { magic: MAGIC, fsid: sb.hdr.fsid, blkno }) === null &&
    sb.uuid.every((byte, i) => block[UUID_OFFSET + i] === byte);
  if (!isOwn) return NO_MARK;

  const view = viewOf(block);
  return {
    seq: Number(view.getBigUint64(SEQ_OFFSET, true)),
    pending: PENDING[view.getUint8(PENDING_OFFSET)] ?? null,
  };
}

async function olderBySeqs(meta: Device, data: Device, sb: SuperBlock | null, metaSeq: number,
  dataSeq: number): Promise<DeviceRole | null> {
  if (sb !== null && dataSeq > sb.seq && dataSeq > (await readOfflineSuper(meta)).sb.seq) {
    return 'metadata';
  }
  if (dataSeq >= metaSeq) return null;

  // A replacement has no mark, but the tool that prepared it has stored the seq in its super block.
  return (await readOfflineSuper(data)).sb.seq >= metaSeq ? null : 'data';
}

/**
 * The reads follow the order of the invariant, so a running server can advance all three values
 * meanwhile.
 * @param isCurrent false if `sb` only identifies the volume, because the last one is lost
 * @returns null if nothing shows a rollback
 * @throws EIO
 */
export async function findRollback(meta: Device, data: Device, sb: SuperBlock, isCurrent = true):
Promise<Rollback | null> {
  const { seq, pending } = await readMark(meta, 'metadata', sb) ?? NO_MARK;
  const dataMark = await readMark(data, 'data', sb);
  const older = dataMark && await olderBySeqs(meta, data, isCurrent ? sb : null, seq, dataMark.seq);

  if (older !== null) return { older, isNew: true };
  return pending && { older: pending, isNew: false };
}

/** Keeps the mark's seq, so that a server still advances the counters after a crash. */
export async function recordRollback(meta: Device, sb: SuperBlock, older: DeviceRole):
Promise<void> {
  const { seq } = await readMark(meta, 'metadata', sb) ?? NO_MARK;
  await writeRollbackMark(meta, 'metadata', sb, { seq, pending: older });
  await meta.flush();
}

/**
 * Makes the marks of an unmounted volume readable, and agree with its super block. It writes only
 * if they do not.
 */
export async function clearRollback(meta: Device, data: Device, sb: SuperBlock): Promise<void> {
  if (await findRollback(meta, data, sb).then((found) => found === null, () => false)) return;

  const dataMark = await readMark(data, 'data', sb).catch(() => null);
  if (dataMark === null || dataMark.seq > sb.seq) {
    await writeRollbackMark(data, 'data', sb, { seq: sb.seq, pending: null });
    await data.flush();
  }
  await writeRollbackMark(meta, 'metadata', sb, NO_MARK);
  await meta.flush();
}

export function rollbackText(role: DeviceRole, meta: Device, data: Device): string {
  const [older, newer] = role === 'metadata' ? [meta, data] : [data, meta];
  return `${older.path} is older than ${newer.path} (a snapshot?), so files can show other files' `
    + 'data';
}

export function acceptCommand(meta: Device, data: Device): string {
  return `scoutfs repair --crashed --accept-rollback ${shellWord(meta.path)} ${
    shellWord(data.path)}`;
}

export function rollbackAdvice(meta: Device, data: Device): string {
  return 'restore both devices to the same time, or run scoutfs recover; without an archive, copy '
    + `files out with -o norecovery, or accept the wrong data with ${acceptCommand(meta, data)}`;
}

/** The cause and the ways out, in one line. */
export function explainRollback({ older }: Rollback, meta: Device, data: Device): string {
  return `${rollbackText(older, meta, data)}; ${rollbackAdvice(meta, data)}`;
}
