/**
 * What `adopt` examines if no revision shows that the given policy is the newer one.
 *
 * Invariants
 *   - a given target is left out only if it has no foreign part that the volume's targets lack
 *   - without revisions, only a dump that has archived nothing since its load changes its policy
 */
import { errnoError } from '../../observe/errors.js';
import { currentRecords, ownerRecords } from '../catalogue/owner_record.js';
import { numberOfId } from '../catalogue/part.js';
import type { ListedPart, PartStore } from '../catalogue/part_store.js';
import { StateFiles } from '../catalogue/state.js';
import { foreignParts } from '../catalogue/volume_origin.js';
import type { Policy, TargetSpec } from '../policy/policy.js';
import { targetsOnlyIn } from '../policy/policy.js';
import { digestOf, newestStamp } from '../policy/revision.js';
import type { Recovery } from '../restore/recovery.js';
import type { Context } from '../store/context.js';
import { isShorter } from '../store/keep.js';

/** The parts that the volume does not know, on the targets that only the given policy has. */
export async function partsOnAddedTargets(ctx: Context, given: Recovery): Promise<ListedPart[]> {
  const added = targetsOnlyIn(given.policy, ctx.policy);
  await using files = await StateFiles.open(ctx.volume);
  const parts = await foreignParts(files, given.store);
  return parts.filter(({ replicas }) => replicas.some(({ target }) => added.includes(target.name)));
}

/**
 * Whether these parts follow the volume's own, and the given targets lack nothing that is newer.
 * @param own the listing of the volume's targets
 */
export async function continueArchive(ctx: Context, parts: readonly ListedPart[], given: PartStore,
  own: PartStore): Promise<boolean> {
  const newest = parts.at(-1);
  const { head } = await ctx.catalogue.state();
  if (newest === undefined || parts.some(({ number }) => number <= numberOfId(head ?? '0'))) {
    return false;
  }

  const ownNewest = own.parts.at(-1);
  if (ownNewest === undefined || given.find(ownNewest.id) !== undefined) return true;

  // A retired target can end with a part that has expired on the others.
  return ownNewest.number < newest.number &&
    !given.parts.some(({ number }) => number === ownNewest.number);
}

/** @throws EINVAL unless the volume's own targets have these parts too */
export function checkNoneHidden(parts: readonly ListedPart[], own: PartStore): void {
  const hidden = parts.filter(({ id }) => own.find(id) === undefined);
  if (hidden.length === 0) return;

  const names = new Set(hidden.flatMap(({ replicas }) => replicas.map((r) => r.target.name)));
  throw errnoError('EINVAL', `target ${[...names].join(', ')} of the given policy has catalogue `
    + "parts that the volume's targets lack: add it to the policy that 'scoutfs archive policy' "
    + "prints, store that with 'scoutfs archive policy FILE', and run this command again");
}

function keysOf(spec: TargetSpec | undefined): string[] {
  return spec?.encrypt === undefined ? [] : [...spec.encrypt.recipients, ...spec.encrypt.trusted];
}

/** What the volume would lose by keeping its policy, if the given one is the newer. */
function riskyDifference(volume: Policy, given: Policy, own: PartStore): string | null {
  for (const spec of volume.targets) {
    const givenKeys = keysOf(given.targets.find(({ name }) => name === spec.name));
    const isKnown = givenKeys.every((key) => keysOf(spec).includes(key));
    if (!isKnown) return `a key for target ${spec.name} that the volume's lacks`;
  }

  const [record] = ownerRecords(own);
  const mayBeInForce = record === undefined || isShorter(volume.keepMs, record.keepMs);
  const isLonger = isShorter(volume.keepMs, given.keepMs);
  return mayBeInForce && isLonger ? "a longer 'keep' than the volume's" : null;
}

/** @throws EINVAL if keeping the volume's policy could lose files */
export function checkNeedsNoChoice(ctx: Context, given: Policy, own: PartStore): void {
  const isInForce = newestStamp(currentRecords(own)).policyDigest === digestOf(ctx.policy);
  const difference = isInForce ? null : riskyDifference(ctx.policy, given, own);
  if (difference === null) return;

  throw errnoError('EINVAL', `the given policy has ${difference}, and no revision shows `
    + 'which of them is newer: to use the given one, store it with '
    + "'scoutfs archive policy FILE' and run this command again; to keep the volume's, run "
    + "'scoutfs archive adopt' without a policy");
}
