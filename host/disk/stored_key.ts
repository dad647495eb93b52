/**
 * The cluster key on the metadata device. Whoever can read that device is trusted already, so every
 * mount has this key without configuration, and no other process has.
 *
 *   small block 13 of the metadata device, which the format does not use
 *  ╒═════════════════╤════════╤═══════╕
 *  │ block header 32 │ key 32 │ zeros │
 *  ╘═════════════════╧════════╧═══════╛
 *
 * Invariant: nothing copies the block, so no dump has the key. Spec: cluster-key.md 4.
 */
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import { errnoError } from '../observe/errors.js';
import { viewOf } from '../util/bytes.js';
import { checkBlock, newBlock, readBlock, sealBlock, writeBlock } from './block.js';

export const STORED_KEY_BLKNO = 13;
const MAGIC = 0x79656b76;
const MAGIC_OFFSET = 4;
const FSID_OFFSET = 8;
const KEY_OFFSET = 32;
const KEY_BYTES = 32;

/** Stores a new random key. Does not flush. */
export function writeStoredKey(meta: Device, fsid: bigint, random: Random): Promise<void> {
  const block = newBlock('small');
  block.set(random.bytes(KEY_BYTES), KEY_OFFSET);
  sealBlock(block, { magic: MAGIC, fsid, seq: 1n, blkno: STORED_KEY_BLKNO });
  return writeBlock(meta, 'small', STORED_KEY_BLKNO, block);
}

/**
 * @returns null if the volume has no key
 * @throws EIO if the block is corrupt or unreadable
 */
export async function readStoredKey(meta: Device, fsid: bigint): Promise<Uint8Array | null> {
  const block = await readBlock(meta, 'small', STORED_KEY_BLKNO);
  if (checkBlock(block, { magic: MAGIC, fsid, blkno: STORED_KEY_BLKNO }) === null) {
    return block.slice(KEY_OFFSET, KEY_OFFSET + KEY_BYTES);
  }

  // An older mkfs leaves whatever the device held here, which can be another volume's key.
  const view = viewOf(block);
  const wasKey = view.getUint32(MAGIC_OFFSET, true) === MAGIC ||
    view.getBigUint64(FSID_OFFSET, true) === fsid;
  if (!wasKey || checkBlock(block, {}) === null) return null;
  throw errnoError('EIO',
    `${meta.path}: the stored cluster key (small block ${STORED_KEY_BLKNO}) is corrupt`);
}
