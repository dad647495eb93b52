/**
 * `scoutfs archive adopt [POLICY]`: restores the manager's state from the targets, after an older
 * dump was loaded or the state was lost. The steps are in `archiver/recovery/adopt.ts`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { checkPolicyFile } from '../../admin/archive/policy_file.js';
import { installKit, readPolicyOrKit } from '../../admin/archive/kit_file.js';
import { normalized } from '../../admin/kit/kit_format.js';
import type { GivenPolicy, MountedVolume } from '../../archiver.js';
import { Context, Directory, adoptArchive, applyGivenPolicy } from '../../archiver.js';
import type { Args, CommandIo } from '../command.js';
import { AdoptOutput } from './adopt_output.js';
import { ADOPT_GAPS_OPTION, INTERIM_ADVICE, openRecovery } from './recovery.js';
import { publishingTargets } from './release_guard.js';
import { archiveCommand, openVolume } from './session.js';

function readGiven(path: string, args: Args, io: CommandIo, volume: MountedVolume): GivenPolicy {
  const { kit, ...file } = readPolicyOrKit(path, io);
  return {
    ...file,
    archiveId: kit?.archiveId ?? null,
    revision: kit?.revision,
    matches: (text) => normalized(text) === normalized(file.text),
    checkHost: () => checkPolicyFile(file, volume, io),
    installKeys: () => { if (kit !== null) installKit(kit, io); },
    openTargets: (archiveId) => openRecovery(args, io, file.policy, archiveId, null, kit?.revision),
    publishing: (store) => publishingTargets(volume, file.policy.targets, store),
  };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  const effects = effectsOf(volume, io);
  const path = args.optional(0);
  const allowGaps = args.flag('allow-gaps');
  const rollForward = args.flag('roll-forward');
  const given = path === undefined ? null : readGiven(path, args, io, volume);
  const choice = given && await applyGivenPolicy(effects, given, { allowGaps, rollForward });
  const losses = choice?.losses ?? [];

  await using ctx = await Context.open(effects);
  await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
  recovery.mayBeStale = choice?.mayBeStale === true;
  await using root = await Directory.open(volume.root.self);
  const output = new AdoptOutput(io, volume, recovery);
  const result = await adoptArchive(ctx, recovery,
    { ...output.listeners, allowGaps, root, rollForward });
  recovery.progress.stop();
  const [json, owner] = [output.finish(result, rollForward), await ctx.catalogue.ownership()];
  if (owner.interim) io.out(INTERIM_ADVICE);
  io.result({ ...json, owner, losses });
  return losses.length > 0 ? 1 : result.status;
}

export const adoptCommand = archiveCommand({
  name: 'adopt',
  args: ['[POLICY-FILE]'],
  description: "Restore the manager's state from the targets, after a loss or an older dump",
  options: [
    { long: 'roll-forward', description: 'Apply the changes that were archived after the dump' },
    { ...ADOPT_GAPS_OPTION, description:
      `${ADOPT_GAPS_OPTION.description}; let the given policy drop a target with a last copy` },
  ],
  printsAdvice: true,
  run,
});
