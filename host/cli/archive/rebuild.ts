/**
 * `scoutfs archive rebuild`: fills an empty volume from the targets alone. The steps and their
 * invariants are in `archiver/recovery/rebuild.ts`.
 */
import { effectsOf } from '../../admin/archive/effects.js';
import { checkPolicyFile } from '../../admin/archive/policy_file.js';
import { installKit, readPolicyOrKit, recordKit } from '../../admin/archive/kit_file.js';
import { Context, Directory, catalogueText, checkVolume, rebuild } from '../../archiver.js';
import { silentLog } from '../../observe/log.js';
import { counted, printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import {
  AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, INTERIM_ADVICE, catalogueJson, countsText,
  openRecovery, openTipText, printFindings, tipsJson,
} from './recovery.js';
import { archiveCommand, openVolume } from './session.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  const file = readPolicyOrKit(args.positional(0), io);
  const { policy, text, kit } = file;
  await using volume = await openVolume(args);
  const warnings = await checkPolicyFile(file, volume, io);
  // Before any target is contacted, which can take long.
  await checkVolume(volume);
  // The rebuild uses the installed files, which shows that they also work for the agent.
  if (kit !== null) installKit(kit, io);
  await using recovery =
    await openRecovery(args, io, policy, kit?.archiveId ?? null, null, kit?.revision);
  await using top = await Directory.open(volume.root.self);
  const result = await rebuild(recovery, volume, text, top, { drill: args.flag('drill') });
  recovery.progress.stop();

  const { report, strays, missingCopies: missing } = result;
  io.out(`Rebuilt from ${catalogueText(result)}: ${countsText(report)}.`);
  if (strays > 0) io.out(`In lost+found: ${counted(strays, 'inode')} without a valid path.`);
  if (missing > 0) io.out(`Missing on the targets: ${counted(missing, 'container object')}.`);
  printFindings(io, recovery, report);
  for (const tip of result.openTips) io.out(`Note: ${openTipText(tip)}.`);
  await using ctx = await Context.open(effectsOf(volume, io, silentLog), { mode: 'probe' });
  if (kit !== null) await recordKit(ctx, kit);
  const owner = await ctx.catalogue.ownership();
  io.out("All data is offline. Start 'scoutfs archive run' to read it.");
  io.out(owner.owned ? 'The archive has no live owner, so that agent takes it; for a trial, '
    + `rebuild with --drill instead.\n${INTERIM_ADVICE}` : `Note: ${printable(owner.reason)}.`);
  io.result({ catalogue: catalogueJson(recovery, result), ...report.toJson(),
    lost_and_found: strays, missing_copies: missing, open_tips: tipsJson(result.openTips),
    owner, warnings });
  return result.status;
}

export const rebuildCommand = archiveCommand({
  name: 'rebuild',
  args: ['POLICY-FILE'],
  description: 'Fill an empty volume from the targets of a policy or recovery kit',
  options: [AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION,
    { long: 'drill', description: 'Make a trial volume, which never writes to a target' }],
  printsAdvice: true,
  run,
});
