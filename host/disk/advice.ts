/**
 * Warnings about valid configurations that are likely to surprise an administrator. Each is one
 * line, for standard error and logs.
 *
 * Spec: quorum.md 1 (two slots); alloc.md 8 (the reserve).
 */
import { bytesText } from '../util/text.js';
import { UNITS } from './block.js';

/** Prefix of a warning line. Scripts that compare output can filter on it. */
export const WARNING = 'scoutfs: warning: ';

/** Below this the reserves of both pools are a large part of the metadata device. */
export const META_ADVISED_BYTES = 8 * 1024 ** 3;

/** A warning about the number of configured quorum slots, or null. */
export function slotAdvice(slots: number): string | null {
  return slots !== 2 ? null
    : 'two quorum slots: one vote wins an election, so a network partition can elect two ' +
      'leaders (split brain), and fencing decides which survives; use one or three slots';
}

/** A warning about the size of the metadata device, or null. */
export function metaSizeAdvice(totalMetaBlocks: number): string | null {
  const bytes = totalMetaBlocks * UNITS.large.bytes;
  return bytes >= META_ADVISED_BYTES ? null
    : `metadata device of ${bytesText(bytes)}: with less than ${bytesText(META_ADVISED_BYTES)} ` +
      'the reserve for clients makes file creation fail with ENOSPC while most of it is free';
}
