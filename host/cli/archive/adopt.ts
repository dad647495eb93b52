/**
 * `scoutfs archive adopt [POLICY]`: restores the manager's state from the targets, after an older
 * dump was loaded or the state was lost. The steps are in `archiver/commands/adopt.ts`.
 */
import type { Effects, MountedVolume } from '../../archiver.js';
import { Context, Directory, NOT_INITIALIZED, adoptArchive, restoreIdentity }
  from '../../archiver.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import type { Args, CommandIo } from '../command.js';
import { AdoptOutput } from './adopt_output.js';
import { installKit, readPolicyOrKit } from './kit_file.js';
import { normalized } from './kit_format.js';
import { checkPolicyFile } from './policy_file.js';
import { ADOPT_GAPS_OPTION, INTERIM_ADVICE, openRecovery } from './recovery.js';
import { archiveCommand, effectsOf, openVolume } from './session.js';

async function openArchive(args: Args, io: CommandIo, volume: MountedVolume, effects: Effects):
Promise<Context> {
  const path = args.optional(0);
  if (path === undefined) return Context.open(effects);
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
  } else if (normalized(file.text) !== normalized(own.policyText)) {
    own.log.warn("using the volume's own policy; change it with 'scoutfs archive policy FILE'");
  }
  if (kit !== null) installKit(kit, io);
  if (own === null) {
    await using recovery = await openRecovery(args, io, file.policy, archiveId);
    await restoreIdentity(recovery, volume, file.text);
  }
  return await Context.open(effects);
}

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  await using ctx = await openArchive(args, io, volume, effectsOf(volume, io));
  await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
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
