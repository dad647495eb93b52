/**
 * Gives a revision (`policy/revision.ts`) to the policy that an administrator stores or confirms.
 * The targets are asked, because a rebuilt or loaded volume can lack their latest revisions.
 */
import { listOwnerRecords, ownerRecords } from '../catalogue/owner_record.js';
import type { PartStore } from '../catalogue/part_store.js';
import { permitWithoutChange } from '../policy/permit.js';
import type { Policy, TargetSpec } from '../policy/policy.js';
import { chosenRevision, stampOf } from '../policy/revision.js';
import type { Context } from '../store/context.js';

function revisionAfter(ctx: Context, policy: Policy, stores: readonly PartStore[]): number {
  const known = [stampOf(ctx.policy, ctx.policyRevision), ...stores.flatMap(ownerRecords)];
  return chosenRevision(policy, known, ctx.now());
}

/** @param changed the targets of `next` that are new, or have other settings */
export async function revisionOfChange(ctx: Context, next: Policy, changed: readonly TargetSpec[]):
Promise<number> {
  using pool = ctx.openTargets(changed);
  const stores = await Promise.all([ctx.targets, pool].map(({ all }) =>
    listOwnerRecords(all.map(({ io }) => io), ctx.archive.id)));
  return revisionAfter(ctx, next, stores);
}

/** For `takeover`: the volume's policy becomes the newest, also if it came from an old dump. */
export async function confirmPolicy(ctx: Context, store: PartStore): Promise<void> {
  await ctx.checkPolicy();
  const revision = revisionAfter(ctx, ctx.policy, [store]);
  if (revision === ctx.policyRevision) return;

  await ctx.state.setPolicy(permitWithoutChange(ctx.policyText), ctx.keepHold, revision);
}
