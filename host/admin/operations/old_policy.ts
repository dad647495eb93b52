/**
 * An old kit or dump has a policy that the site has since replaced, perhaps to withdraw a key or to
 * keep versions longer. A volume that continues the archive with it would undo that change.
 *
 * Invariant: an operation checks this before it lets the volume write to a target.
 */
import type { Policy, Recovery } from '../../archiver.js';
import { laterRevision } from '../../archiver.js';
import { errnoError } from '../../observe/errors.js';
import type { Kit } from '../kit/kit_format.js';

export const OLD_POLICY = { long: 'old-policy',
  description: "Continue the archive with an outdated policy, and so with its keys and 'keep'" };

const RISK = "which can have a withdrawn key or a shorter 'keep'";
export const OLD_KIT_FACT = `the kit has an outdated policy, ${RISK}`;
const OLD_VOLUME_FACT = `the volume has an outdated policy, ${RISK}`;
const ACCEPT_ADVICE = `or accept that policy with --${OLD_POLICY.long}`;
export const OLD_KIT_ADVICE = `use the newest recovery kit, ${ACCEPT_ADVICE}`;

export interface OldPolicyOptions {
  /** Accepts an outdated policy, unless it throws. Without it, the operation refuses. */
  onOldPolicy?: (() => Promise<void>) | undefined;
}

export const ACCEPT_OLD_POLICY: OldPolicyOptions = { onOldPolicy: () => Promise.resolve() };

/** A kit without a revision was written before all policies that have one. */
export function revisionAfterKit({ store }: Recovery, { policy, revision = 1 }: Kit):
number | null {
  return laterRevision(store, policy, revision);
}

async function decide(recovery: Recovery, { onOldPolicy }: OldPolicyOptions, refusal: string):
Promise<void> {
  if (onOldPolicy === undefined) throw errnoError('EINVAL', refusal);
  recovery.progress.stop();
  await onOldPolicy();
}

export async function checkKitPolicy(recovery: Recovery, kit: Kit, o: OldPolicyOptions):
Promise<void> {
  if (revisionAfterKit(recovery, kit) === null) return;
  await decide(recovery, o, `${OLD_KIT_FACT}: ${OLD_KIT_ADVICE}`);
}

export async function checkVolumePolicy(recovery: Recovery,
  { policy, policyRevision }: { policy: Policy; policyRevision: number }, o: OldPolicyOptions):
Promise<void> {
  if (laterRevision(recovery.store, policy, policyRevision) === null) return;
  await decide(recovery, o, `${OLD_VOLUME_FACT}: run 'scoutfs archive adopt KIT' with the newest `
    + "recovery kit (while the original has a lease: 'scoutfs recover --original-gone KIT "
    + `MOUNT-POINT'), ${ACCEPT_ADVICE}`);
}
