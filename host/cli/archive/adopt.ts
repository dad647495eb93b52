/**
 * `scoutfs archive adopt [POLICY]`: restores the manager's state from the targets, after an older
 * dump was loaded or the state was lost. The steps are in `archiver/commands/adopt.ts`.
 */
import type { Adopted, Effects, MountedVolume } from '../../archiver.js';
import {
  Context, NOT_INITIALIZED, adoptArchive, catalogueText, restoreIdentity,
} from '../../archiver.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { pathText } from './files.js';
import { checkPolicyFile, readPolicyFile } from './policy_file.js';
import { GAPS_OPTION, catalogueJson, openRecovery } from './recovery.js';
import { archiveCommand, effectsOf, openVolume } from './session.js';

/** The JSON result lists at most this many files. */
const PROBLEMS_MAX = 10_000;

async function openArchive(args: Args, io: CommandIo, volume: MountedVolume, effects: Effects):
Promise<Context> {
  const path = args.optional(0);
  const file = path === undefined ? null : readPolicyFile(path);
  try {
    const ctx = await Context.open(effects);
    if (file !== null && file.text !== ctx.policyText) {
      ctx.log.warn("using the volume's own policy; change it with 'scoutfs archive policy FILE'");
    }
    return ctx;
  } catch (e) {
    if (file === null || asScoutfsError(e).code !== NOT_INITIALIZED) throw e;
  }
  await checkPolicyFile(file, volume, io);
  await using recovery = await openRecovery(args, io, file.policy, null);
  await restoreIdentity(recovery, volume, file.text);
  return await Context.open(effects);
}

function summary({ chain, parts, containers, records }: Adopted): string {
  if (chain !== null) {
    return `Adopted the archive up to ${catalogueText({ chain })}: ${counted(parts, 'newer part')}`
      + `, ${counted(containers, 'newer container')}, `
      + `copies of ${counted(records, 'file')}.`;
  }
  return containers + records === 0 ? 'This volume owns its archive; there is nothing to adopt.'
    : `Restored ${counted(containers, 'ledger')} and ${counted(records, 'record')}.`;
}

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  await using ctx = await openArchive(args, io, volume, effectsOf(volume, io));
  await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
  const problems: object[] = [];
  const result = await adoptArchive(ctx, recovery, {
    allowGaps: args.flag('allow-gaps'),
    onLoss: async (ino, reason) => {
      const [path = Buffer.from(`inode ${ino}`)] = await volume.paths(ino, 1);
      if (problems.length < PROBLEMS_MAX) problems.push({ ...bytesJson('path', path), reason });
      recovery.err(`${pathText(path)}: ${reason}`);
    },
  });
  recovery.progress.stop();

  const { chain, parts, containers, records, missingCopies, withoutData } = result;
  io.out(summary(result));
  if (missingCopies > 0) {
    io.out(`Missing on the targets: ${counted(missingCopies, 'container object')}.`);
  }
  if (withoutData > 0) io.out(`Without data: ${counted(withoutData, 'offline file')}.`);
  if (recovery.mayBeStale) io.out('Possibly outdated: newer catalogue parts may exist.');
  if (chain !== null) {
    io.out("Files that are newer than this volume stay available for the time 'keep':\n"
      + `  scoutfs archive restore PATH --at @${Math.floor(chain.head.timeMs / 1000)}`);
  }
  io.result({
    adopted: chain !== null, ...chain && { catalogue: catalogueJson(recovery, { chain }) }, parts,
    containers, records, missing_copies: missingCopies, problem_count: withoutData, problems,
  });
  return result.status;
}

export const adoptCommand = archiveCommand({
  name: 'adopt',
  args: ['[POLICY-FILE]'],
  description: "Restore the manager's state from the targets, after a loss or an older dump",
  options: [GAPS_OPTION],
  run,
});
