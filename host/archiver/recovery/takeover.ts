/**
 * `takeover`: makes a volume the owner of its archive, with the right to delete what it has
 * inherited. It also takes an archive back.
 *
 * Invariants
 *   - the volume first adopts what others have written, so that no object becomes unknown
 *   - a `keep` that is shorter than the former owner's is held before anything may be deleted
 */
import { errnoError } from '../../observe/errors.js';
import { ownerRecords } from '../catalogue/owner_record.js';
import { OWNERSHIP_PARTS } from '../catalogue/ownership.js';
import { StateFiles } from '../catalogue/state.js';
import { confirmPolicy } from '../commands/policy_revision.js';
import { recordOwner } from '../keeper/owner_renewal.js';
import { permitWithoutChange } from '../policy/permit.js';
import type { Recovery } from '../restore/recovery.js';
import { readTenure, setRecovering, writeTenure } from '../state/tenure.js';
import type { Context } from '../store/context.js';
import { isShorter, keepInForce, longerOf, newHold } from '../store/keep.js';
import type { AdoptOptions, Adopted } from './adopt.js';
import { adoptArchive } from './adopt.js';
import { findDivergence } from './branches.js';
import { findFork } from './fork.js';
import { checkSuccession, nextTenure, tenureWithoutOriginal } from './succession.js';

export interface TakenOver {
  /** False if the volume had all rights already. */
  isChanged: boolean;
  /** Null if the volume knew everything on the targets. */
  adopted: Adopted | null;
}

/** Whether the volume certainly knows the newest parts. */
async function isCurrent(ctx: Context, { store }: Recovery): Promise<boolean> {
  await using files = await StateFiles.open(ctx.volume);
  for (const part of store.parts.slice(-OWNERSHIP_PARTS)) {
    if (!await files.knows(part)) return false;
  }
  return store.unreachable.length === 0 && (await files.read()).rebuilding === null;
}

/** @param recovery on the policy of `ctx` @throws before any change while the owner is alive */
export async function takeOverArchive(ctx: Context, recovery: Recovery, o: AdoptOptions):
Promise<TakenOver> {
  const { volume } = ctx;
  const { owned, interim } = await ctx.catalogue.ownership();
  if (!owned) await checkSuccession(ctx.effects, recovery.store, o.force ? 'anybody' : 'nobody');
  // A dump that knows the newest parts can still have reused blocks.
  const isUnchecked = (interim || await tenureWithoutOriginal(volume, recovery.store) !== null) &&
    (await findFork(ctx, recovery.store, null)).fork.isLoaded;
  const isChanged = !owned || interim;
  const needsAdoption = isUnchecked || (!owned && !await isCurrent(ctx, recovery)) || (isChanged &&
    (await findDivergence(volume, recovery.store, recovery.warn)).branches.length > 0);
  const adopted = needsAdoption ? await adoptArchive(ctx, recovery, { ...o, force: true }) : null;
  if (isChanged) {
    const formerMs = longerOf(longerOf(0, ownerRecords(recovery.store)[0]?.keepMs),
      (await readTenure(volume))?.formerKeepMs);
    await ctx.checkPolicy();
    if (isShorter((await keepInForce(ctx)).keepMs, formerMs)) {
      await ctx.state.setPolicy(permitWithoutChange(ctx.policyText), await newHold(ctx, formerMs));
    }
    await ctx.state.remove('swept');
    await writeTenure(volume, await nextTenure(volume, recovery.store));
  }
  await confirmPolicy(ctx, recovery.store);
  const why = await recordOwner(ctx, 'leave');
  await setRecovering(volume, false);
  if (why !== null) throw errnoError('EAGAIN', `${why}; the agent tries again`);
  return { isChanged, adopted };
}
