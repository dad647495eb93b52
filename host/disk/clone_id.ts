/**
 * Tells a `--copy` clone from its original. A block-level copy keeps the fsid, which is in every
 * block, so the bits above 32 of the quorum configuration's version get a random number.
 *
 * Invariant: the id is 0 in a volume that was never cloned, and differs from the original's.
 */
import type { SuperBlock } from '../core/format.js';
import type { Random } from '../env/random.js';

const COUNTS = 2 ** 32;
/** The version stays a safe integer. */
const IDS = 2 ** 20 - 1;

export function cloneIdOf({ qconf }: SuperBlock): number {
  return Math.floor(qconf.version / COUNTS);
}

/** The version of the quorum configuration for a clone of this volume. */
export function cloneConfigVersion(sb: SuperBlock, random: Random): number {
  const id = 1 + (cloneIdOf(sb) + random.below(IDS - 1)) % IDS;
  return id * COUNTS + (sb.qconf.version + 1) % COUNTS;
}
