/**
 * Recognizes a *trial volume*: a drill, or a rebuilt volume that has written no catalogue part and
 * is not the owner. Its copied files came from the archive. It may release what it has staged,
 * because it thereby only returns to its state after the rebuild.
 *
 * Invariant: a former owner, a clone and a loaded dump are not trial volumes. Their online data can
 * be the last of a version that the present owner expires.
 */
import { isNotOwner } from '../catalogue/catalogue.js';
import { firstSeqOf, hasJumped } from '../state/counters.js';
import type { Tenure } from '../state/tenure.js';
import { isInherited, readTenure, volumeName } from '../state/tenure.js';
import { isFatal } from '../stop.js';
import type { Context } from './context.js';

/** @returns null unless the volume is a trial volume */
export async function trialTenure({ catalogue, state, volume }: Context): Promise<Tenure | null> {
  const tenure = await readTenure(volume);
  if (tenure === null || (tenure.isDrill !== true && tenure.after === undefined)) return null;

  const { head, rebuilding } = await catalogue.state();
  if (head !== null || rebuilding !== null) return null;

  const isClone = tenure.volume !== await volumeName(volume, tenure.volume);
  const isLoaded = hasJumped(await firstSeqOf(state), (await volume.stat()).committedSeq);
  if (isClone || isLoaded) return null;

  const isOwner = tenure.isDrill !== true && (await catalogue.ownership()).owned;
  return isOwner ? null : tenure;
}

/**
 * Whether the volume is the owner or a trial volume. Any other never gets back the space of a
 * staged file. It lists the targets, and is no evidence for a release.
 */
export async function mayRelease(ctx: Context): Promise<boolean> {
  try {
    await ctx.catalogue.checkOwner({ isRoutine: true });
    return true;
  } catch (e) {
    if (isFatal(e)) throw e;
    return isNotOwner(e) && await trialTenure(ctx) !== null;
  }
}

/** An interim owner can lose the archive between its first copy and its first catalogue part. */
export function cameFromArchive(tenure: Tenure, container: bigint): boolean {
  return tenure.isDrill === true || isInherited(tenure, container);
}
