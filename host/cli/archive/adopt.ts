/**
 * `scoutfs archive adopt [POLICY]`: restores the manager's state from the targets, after an older
 * dump was loaded or the state was lost. The steps are in `archiver/recovery/adopt.ts`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { checkPolicyFile } from '../../admin/archive/policy_file.js';
import { installKit, readPolicyOrKit } from '../../admin/kit/kit_file.js';
import { normalized } from '../../admin/kit/kit_format.js';
import type { Effects, MountedVolume, PolicyFile } from '../../archiver.js';
import {
  Context, Directory, NOT_INITIALIZED, adoptArchive, needsGivenPolicy, restoreIdentity, storePolicy,
  targetsOnlyIn,
} from '../../archiver.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import { AdoptOutput } from './adopt_output.js';
import { ADOPT_GAPS_OPTION, INTERIM_ADVICE, openRecovery } from './recovery.js';
import { publishingTargets } from './release_guard.js';
import { archiveCommand, openVolume } from './session.js';

/** @returns whether a target of the given policy is unreachable */
async function choosePolicy(args: Args, io: CommandIo, volume: MountedVolume, own: Context,
  file: PolicyFile): Promise<boolean> {
  const added = targetsOnlyIn(file.policy, own.policy);
  await using given =
    added.length === 0 ? null : await openRecovery(args, io, file.policy, own.archive.id);
  if (given !== null && await needsGivenPolicy(own, given, args.flag('allow-gaps'))) {
    await checkPolicyFile(file, volume, io);
    await publishingTargets(volume, file.policy.targets, () => storePolicy(own, file.text, []));
    const left = targetsOnlyIn(own.policy, file.policy).join(', ');
    own.log.warn(`stored the given policy, because the archive was continued on target ${
      added.join(', ')}${left === '' ? '' : `; the dump's target ${left} is no longer used`}`);
  } else {
    own.log.warn("using the volume's own policy; change it with 'scoutfs archive policy FILE'");
  }
  return given !== null && given.store.unreachable.length > 0;
}

/** Applies the policy or kit of the command line. @returns as `choosePolicy` */
async function applyGiven(args: Args, io: CommandIo, volume: MountedVolume, effects: Effects):
Promise<boolean> {
  const path = args.optional(0);
  if (path === undefined) return false;
  const { kit, ...file } = readPolicyOrKit(path, io);
  const archiveId = kit?.archiveId ?? null;
  await using own = await Context.open(effects).catch((e: unknown) => {
    if (asScoutfsError(e).code !== NOT_INITIALIZED) throw e;
    return null;
  });
  if (own === null) {
    await checkPolicyFile(file, volume, io);
  } else if (archiveId !== null && archiveId !== own.archive.id) {
    throw errnoError('EINVAL', 'the recovery kit belongs to another archive; use the kit of '
      + `archive ${own.archive.id}`);
  }
  if (kit !== null) installKit(kit, io);
  if (own === null) {
    await using recovery = await openRecovery(args, io, file.policy, archiveId);
    await restoreIdentity(recovery, volume, file.text);
    return false;
  }
  if (normalized(file.text) === normalized(own.policyText)) return false;
  return await choosePolicy(args, io, volume, own, file);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  const effects = effectsOf(volume, io);
  const mayBeStale = await applyGiven(args, io, volume, effects);
  await using ctx = await Context.open(effects);
  await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
  recovery.mayBeStale = mayBeStale;
  await using root = await Directory.open(volume.root.self);
  const [output, rollForward] = [new AdoptOutput(io, volume, recovery), args.flag('roll-forward')];
  const result = await adoptArchive(ctx, recovery,
    { ...output.listeners, allowGaps: args.flag('allow-gaps'), root, rollForward });
  recovery.progress.stop();
  const [json, owner] = [output.finish(result, rollForward), await ctx.catalogue.ownership()];
  if (owner.interim) io.out(INTERIM_ADVICE);
  io.result({ ...json, owner });
  return result.status;
}

export const adoptCommand = archiveCommand({
  name: 'adopt',
  args: ['[POLICY-FILE]'],
  description: "Restore the manager's state from the targets, after a loss or an older dump",
  options: [
    { long: 'roll-forward', description: 'Apply the changes that were archived after the dump' },
    ADOPT_GAPS_OPTION,
  ],
  printsAdvice: true,
  run,
});
