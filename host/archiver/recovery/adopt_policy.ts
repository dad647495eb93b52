/**
 * Decides which policy `adopt` uses: the volume's, or the one that it was given. Either can be the
 * older one, so the catalogue parts on their targets decide.
 *
 * Invariants
 *   - a given target is left out only if it has no foreign part that the volume's targets lack
 *   - only a dump that has archived nothing since its load gives up a target
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { PartStore } from '../catalogue/part_store.js';
import { StateFiles } from '../catalogue/state.js';
import { foreignParts } from '../catalogue/volume_origin.js';
import { lossesOfRestoredPolicy, permitAdoption } from '../commands/losses/survey.js';
import { checkAgentsFollow } from '../commands/older_agents.js';
import type { PolicyFile } from '../commands/setup.js';
import { storePolicy } from '../commands/setup.js';
import { targetsLeaving, targetsOnlyIn } from '../policy/policy.js';
import type { Recovery } from '../restore/recovery.js';
import { NOT_INITIALIZED } from '../state/state.js';
import type { Effects } from '../store/context.js';
import { Context } from '../store/context.js';
import type { AdoptOptions } from './adopt.js';
import { restoreIdentity } from './adopt.js';
import { examine, forkTo, presentForkPoint, provesDeletions } from './fork.js';
import { checkSuccession } from './succession.js';

/** A policy file or a recovery kit, with the steps that concern this host. */
export interface GivenPolicy extends PolicyFile {
  /** Only a kit has one. */
  archiveId: string | null;
  /** Whether a policy differs from it only in white space. */
  matches(text: string): boolean;
  /** @throws if this host cannot use the policy safely */
  checkHost(): Promise<unknown>;
  installKeys(): void;
  /** @param archiveId null to take it from the targets */
  openTargets(archiveId: string | null): Promise<Recovery>;
  /** Runs `store`, and lets unprivileged programs see whether the volume has targets. */
  publishing(store: () => Promise<void>): Promise<void>;
}

export interface PolicyChoice {
  /** A target of the given policy is unreachable. */
  mayBeStale: boolean;
  /** Describes the last copies that are, or may be, on a target that has left. */
  losses: readonly string[];
}

type Options = Required<Pick<AdoptOptions, 'allowGaps' | 'rollForward'>>;

const NO_FINDINGS: PolicyChoice = { mayBeStale: false, losses: [] };

/**
 * Whether the archive was continued on a target that only the given policy has.
 * @param given on that policy
 * @throws if a target cannot show that, or if neither policy reaches all of the history
 */
export async function needsGivenPolicy(ctx: Context, given: Recovery, allowGaps: boolean):
Promise<boolean> {
  const { store, policy } = given;
  const { volume } = ctx;
  if (store.unreachable.length > 0 && !allowGaps) {
    throw errnoError('EAGAIN', 'an unreachable target of the given policy may have the newest '
      + 'catalogue parts: make it available, or continue without it with --allow-gaps');
  }
  const added = targetsOnlyIn(policy, ctx.policy);
  await using files = await StateFiles.open(volume);
  const parts = (await foreignParts(files, store))
    .filter(({ replicas }) => replicas.some(({ target }) => added.includes(target.name)));
  const newest = parts.at(-1);
  if (newest === undefined) return false;
  const own = await PartStore.list(ctx.targets.all.map(({ io }) => io), ctx.archive.id);
  const ownNewest = own.parts.at(-1);
  // A retired target can end with a part that has expired on the others.
  const isCovered = ownNewest === undefined || store.find(ownNewest.id) !== undefined ||
    (ownNewest.number < newest.number && !store.parts.some((p) => p.number === ownNewest.number));
  const { origin, exact, state } = await examine(ctx, given, null);
  const isContinued = origin.open.length === 0 || exact.includes(newest.id);
  if (isCovered && isContinued && state.fork.isLoaded) {
    await checkSuccession(ctx.effects, store, 'original');
    await checkAgentsFollow(ctx, policy, false);
    return true;
  }
  if (parts.every(({ id }) => own.find(id) !== undefined)) return false;
  throw errnoError('EINVAL', `target ${added.join(', ')} of the given policy has catalogue parts `
    + "that the volume's targets lack: add it to the policy that 'scoutfs archive policy' prints, "
    + "store that with 'scoutfs archive policy FILE', and run this command again");
}

async function choosePolicy(ctx: Context, given: GivenPolicy, { allowGaps, rollForward }: Options):
Promise<PolicyChoice> {
  const added = targetsOnlyIn(given.policy, ctx.policy);
  await using recovery = added.length === 0 ? null : await given.openTargets(ctx.archive.id);
  const mayBeStale = recovery !== null && recovery.store.unreachable.length > 0;
  if (recovery === null || !await needsGivenPolicy(ctx, recovery, allowGaps)) {
    ctx.log.warn("using the volume's own policy; change it with 'scoutfs archive policy FILE'");
    return { mayBeStale, losses: [] };
  }

  await given.checkHost();
  const leaving = targetsLeaving(ctx.policy, given.policy);
  const permit = await permitAdoption(ctx, given.text, recovery, allowGaps, async (newest) => {
    if (!rollForward) return false;
    const fork = await forkTo(ctx.volume, await presentForkPoint(ctx), newest);
    return !fork.isRenumbered && provesDeletions(newest, fork);
  });
  recovery.progress.stop();
  for (const warning of permit.warnings) ctx.log.warn(warning);
  await given.publishing(() => storePolicy(ctx, permit, []));

  const unused = `; the dump's target ${leaving.join(', ')} is no longer used`;
  ctx.log.warn('stored the given policy, because the archive was continued on target '
    + added.join(', ') + (leaving.length > 0 ? unused : ''));
  return { mayBeStale, losses: permit.warnings };
}

/** Stores the given policy if the volume has none, or an outdated one. */
export async function applyGivenPolicy(effects: Effects, given: GivenPolicy, options: Options):
Promise<PolicyChoice> {
  await using ctx = await Context.open(effects).catch((e: unknown) => {
    if (asScoutfsError(e).code !== NOT_INITIALIZED) throw e;
    return null;
  });
  if (ctx === null) {
    await given.checkHost();
    given.installKeys();
    await using recovery = await given.openTargets(given.archiveId);
    await restoreIdentity(recovery, effects.volume, given.text);
    recovery.progress.stop();

    await using restored = await Context.open(effects);
    const losses = await lossesOfRestoredPolicy(restored);
    for (const loss of losses) restored.log.warn(loss);
    return { mayBeStale: false, losses };
  }

  if (given.archiveId !== null && given.archiveId !== ctx.archive.id) {
    throw errnoError('EINVAL', 'the recovery kit belongs to another archive; use the kit of '
      + `archive ${ctx.archive.id}`);
  }
  given.installKeys();
  if (given.matches(ctx.policyText)) return NO_FINDINGS;
  return await choosePolicy(ctx, given, options);
}
