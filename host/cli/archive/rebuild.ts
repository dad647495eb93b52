/**
 * `scoutfs archive rebuild`: fills an empty volume from the targets alone. The steps and their
 * invariants are in `archiver/restore/rebuild.ts`.
 */
import { Directory, catalogueText, checkVolume, rebuild } from '../../archiver.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { checkPolicyFile, readPolicyFile } from './policy_file.js';
import {
  AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION, catalogueJson, countsText, openRecovery, printFindings,
} from './recovery.js';
import { archiveCommand, openVolume } from './session.js';

async function run(args: Args, io: CommandIo): Promise<number> {
  const file = readPolicyFile(args.positional(0));
  const { policy, text } = file;
  await using volume = await openVolume(args);
  const warnings = await checkPolicyFile(file, volume, io);
  // Before any target is contacted, which can take long.
  await checkVolume(volume);
  await using recovery = await openRecovery(args, io, policy, null);
  await using top = await Directory.open(volume.root.self);
  const result = await rebuild(recovery, volume, text, top);
  recovery.progress.stop();

  const { report, strays, missingCopies: missing } = result;
  io.out(`Rebuilt from ${catalogueText(result)}: ${countsText(report)}.`);
  if (strays > 0) io.out(`In lost+found: ${counted(strays, 'inode')} without a valid path.`);
  if (missing > 0) io.out(`Missing on the targets: ${counted(missing, 'container object')}.`);
  printFindings(io, recovery, report);
  io.out("All data is offline. Start 'scoutfs archive run' to read it.");
  io.result({ catalogue: catalogueJson(recovery, result), ...report.toJson(),
    lost_and_found: strays, missing_copies: missing, warnings });
  return result.status;
}

export const rebuildCommand = archiveCommand({
  name: 'rebuild',
  args: ['POLICY-FILE'],
  description: 'Fill an empty volume from the catalogue on the targets of a policy',
  options: [AT_OPTION, CONSISTENT_OPTION, GAPS_OPTION],
  run,
});
