/**
 * Chooses between the volume's policy and the one that was given to `adopt`. Either can be the
 * older one, so the catalogue parts on their targets decide.
 *
 * Invariants
 *   - it changes neither the policy nor a target
 *   - a given target is left out only if it has no foreign part that the volume's targets lack
 *   - only a dump that has archived nothing since its load gives up a target
 */
import { errnoError } from '../../observe/errors.js';
import { PartStore } from '../catalogue/part_store.js';
import { locationOf } from '../commands/moved_targets.js';
import { checkAgentsFollow } from '../commands/older_agents.js';
import type { Policy } from '../policy/policy.js';
import type { Recovery } from '../restore/recovery.js';
import type { Context } from '../store/context.js';
import { findDivergence, foreignParts } from './branches.js';
import { findFork } from './fork.js';
import { checkSuccession } from './succession.js';

/** The names of the targets of `policy` whose locations `other` lacks. */
export function targetsOnlyIn(policy: Policy, other: Policy): string[] {
  const known = new Set(other.targets.map(locationOf));
  return policy.targets.filter((spec) => !known.has(locationOf(spec))).map(({ name }) => name);
}

/**
 * Whether the archive was continued on a target that only the given policy has.
 * @param given on that policy
 * @throws if a target cannot show that, or if neither policy reaches all of the history
 */
export async function needsGivenPolicy(ctx: Context, given: Recovery, allowGaps: boolean):
Promise<boolean> {
  const [{ store, policy }, { volume }] = [given, ctx];
  if (store.unreachable.length > 0 && !allowGaps) {
    throw errnoError('EAGAIN', 'an unreachable target of the given policy may have the newest '
      + 'catalogue parts: make it available, or continue without it with --allow-gaps');
  }
  const added = targetsOnlyIn(policy, ctx.policy);
  const parts = (await foreignParts(volume, store))
    .filter(({ replicas }) => replicas.some(({ target }) => added.includes(target.name)));
  const newest = parts.at(-1);
  if (newest === undefined) return false;
  const own = await PartStore.list(ctx.targets.all.map(({ io }) => io), ctx.archive.id);
  const ownNewest = own.parts.at(-1);
  // A retired target can end with a part that has expired on the others.
  const isCovered = ownNewest === undefined || store.find(ownNewest.id) !== undefined ||
    (ownNewest.number < newest.number && !store.parts.some((p) => p.number === ownNewest.number));
  const { branches, successors } = await findDivergence(volume, store, given.warn);
  const isContinued = branches.length === 0 || successors.has(newest.id);
  if (isCovered && isContinued && (await findFork(ctx, store, null)).fork.isLoaded) {
    await checkSuccession(ctx.effects, store, 'original');
    await checkAgentsFollow(ctx, policy, false);
    return true;
  }
  if (parts.every(({ id }) => own.find(id) !== undefined)) return false;
  throw errnoError('EINVAL', `target ${added.join(', ')} of the given policy has catalogue parts `
    + "that the volume's targets lack: add it to the policy that 'scoutfs archive policy' prints, "
    + "store that with 'scoutfs archive policy FILE', and run this command again");
}
