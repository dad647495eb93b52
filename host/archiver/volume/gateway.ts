/**
 * The flags through which Versity's S3 gateway talks to an archive agent: the xattr
 * `scoutfs.hide.sam_flags`, a decimal number.
 *
 * The gateway updates the value without a lock. We therefore keep unknown bits, write only when a
 * bit changes, and rely on the meta index to show the file again after any write.
 */
import type { Inode } from './volume.js';

export const SAM_FLAGS = 'scoutfs.hide.sam_flags';
/** Stage the whole file, then clear this bit. */
export const STAGE_REQUESTED = 1n;
/** Staging failed from every copy. */
export const STAGE_FAILED = 2n;
/** Never copy the file. */
export const NO_ARCHIVE = 4n;

/** An absent or malformed value counts as 0. */
export function decodeFlags(value: Buffer | null): bigint {
  if (value === null) return 0n;
  const text = value.toString().trim();
  return /^\d{1,20}$/.test(text) ? BigInt(text) : 0n;
}

/** @returns the new value of the xattr; null if no bit changes */
export function changedFlags(value: Buffer | null, set: bigint, clear: bigint): Buffer | null {
  const before = decodeFlags(value);
  const after = (before | set) & ~clear;
  return after === before ? null : Buffer.from(String(after));
}

export async function changeFlags(file: Inode, set: bigint, clear: bigint): Promise<void> {
  const value = changedFlags(await file.getXattr(SAM_FLAGS), set, clear);
  if (value !== null) await file.setXattr(SAM_FLAGS, value);
}

/** The gateway keeps the parts of multipart uploads below `.sgwtmp`. */
export function isGatewayScratch(path: Buffer): boolean {
  return `/${path.toString('latin1')}`.includes('/.sgwtmp/');
}
