/**
 * `scoutfs archive rebuild`: the options and the output of `admin/operations/rebuild.ts`.
 */
import { readPolicyOrKit } from '../../admin/archive/kit_file.js';
import { OLD_POLICY } from '../../admin/operations/old_policy.js';
import { rebuildVolume } from '../../admin/operations/rebuild.js';
import { openTipAdvice, rebuildSummary } from '../../admin/operations/summaries.js';
import { printable } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { hostOf } from './host.js';
import {
  AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, INTERIM_ADVICE, catalogueJson, oldPolicyOptions,
  recoveryOptions, tipsJson,
} from './recovery.js';
import { archiveCommand, openVolume } from './session.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  const file = readPolicyOrKit(args.positional(0), io);
  await using volume = await openVolume(args);
  const options =
    { ...recoveryOptions(args, io), ...oldPolicyOptions(args), drill: args.flag('drill') };

  const rebuilt = await rebuildVolume(hostOf(volume, io), file, options);

  const { report, strays, missingCopies, openTips, owner, warnings } = rebuilt;
  for (const line of rebuildSummary(rebuilt)) io.out(line);
  for (const tip of openTips) io.out(`Note: ${openTipAdvice(tip)}.`);
  io.out("All data is offline. Start 'scoutfs archive run' to read it.");
  io.out(owner.owned ? 'The archive has no live owner, so that agent takes it; for a trial, '
    + `rebuild with --drill instead.\n${INTERIM_ADVICE}` : `Note: ${printable(owner.reason)}.`);

  io.result({ catalogue: catalogueJson(rebuilt, rebuilt), ...report.toJson(),
    lost_and_found: strays, missing_copies: missingCopies, open_tips: tipsJson(openTips),
    returned_count: report.returnedCount, owner, warnings });
  return rebuilt.status;
}

export const rebuildCommand = archiveCommand({
  name: 'rebuild',
  args: ['POLICY-FILE'],
  description: 'Fill an empty volume from the targets of a policy or recovery kit',
  options: [AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, OLD_POLICY,
    { long: 'drill', description: 'Make a trial volume, which never writes to a target' }],
  printsAdvice: true,
  run,
});
