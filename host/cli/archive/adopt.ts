/**
 * `scoutfs archive adopt [POLICY]`: restores the manager's state from the targets, after an older
 * dump was loaded or the state was lost. The steps are in `archiver/commands/adopt.ts`.
 */
import type { Adopted, Effects, MountedVolume, Newer } from '../../archiver.js';
import {
  Context, Directory, NOT_INITIALIZED, QUARANTINE_DIR, adoptArchive, catalogueText, restoreIdentity,
} from '../../archiver.js';
import { isoText } from '../../env/calendar.js';
import { asScoutfsError } from '../../observe/errors.js';
import { counted } from '../../util/text.js';
import type { Args, CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { pathText } from './files.js';
import { checkPolicyFile, readPolicyFile } from './policy_file.js';
import { GAPS_OPTION, catalogueJson, countsText, openRecovery, printFindings } from './recovery.js';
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

/** Prints all differences, and keeps the first for the JSON result. */
class NewerList {
  readonly counts = { created: 0, changed: 0, renamed: 0, deleted: 0 };
  readonly first: object[] = [];

  constructor(private readonly io: CommandIo) {}

  readonly add = ({ kind, path, from }: Newer): void => {
    if (this.first.length === 0) this.io.out('Newer in the archive than in this volume:');
    this.io.out(`  ${kind}  ${from === undefined ? '' : `${pathText(from)} -> `}${pathText(path)}`);
    this.counts[kind]++;
    if (this.first.length >= PROBLEMS_MAX) return;
    this.first.push({ kind, ...bytesJson('path', path), ...from && bytesJson('from', from) });
  };
}

async function run(args: Args, io: CommandIo): Promise<number> {
  await using volume = await openVolume(args);
  await using ctx = await openArchive(args, io, volume, effectsOf(volume, io));
  await using recovery = await openRecovery(args, io, ctx.policy, ctx.archive.id);
  await using root = await Directory.open(volume.root.self);
  const [problems, suspects, newer] = [[] as object[], [] as object[], new NewerList(io)];
  const rollForward = args.flag('roll-forward');
  let suspectCount = 0;
  const result = await adoptArchive(ctx, recovery, {
    allowGaps: args.flag('allow-gaps'), root, rollForward, onNewer: newer.add,
    onSuspect: ({ path, ...rest }) => {
      if (suspectCount++ < PROBLEMS_MAX) suspects.push({ ...bytesJson('path', path), ...rest });
      recovery.err(`${pathText(path)}: ${rest.reason}`);
    },
    onLoss: async (ino, reason) => {
      const [path = Buffer.from(`inode ${ino}`)] = await volume.paths(ino, 1);
      if (problems.length < PROBLEMS_MAX) problems.push({ ...bytesJson('path', path), reason });
      recovery.err(`${pathText(path)}: ${reason}`);
    },
  });
  recovery.progress.stop();

  const { chain, parts, containers, records, missingCopies, withoutData, rolledForward } = result;
  if (chain !== null || rolledForward === null) io.out(summary(result));
  if (missingCopies > 0) {
    io.out(`Missing on the targets: ${counted(missingCopies, 'container object')}.`);
  }
  if (withoutData > 0) io.out(`Without data: ${counted(withoutData, 'offline file')}.`);
  if (result.quarantined > 0) {
    io.out(`In ${QUARANTINE_DIR}: ${counted(result.quarantined, 'file')}. `
      + 'Delete that directory to free their space.');
  }
  if (rolledForward !== null) {
    const { report } = rolledForward;
    io.out(`Rolled forward to ${catalogueText(rolledForward)}: ${countsText(report)}.`);
    printFindings(io, recovery, report);
  } else {
    if (recovery.mayBeStale) io.out('Possibly outdated: newer catalogue parts may exist.');
    if (rollForward) io.out('Nothing was rolled forward.');
  }
  if (chain !== null && rolledForward === null && newer.first.length > 0) {
    io.out("Files that are newer than this volume stay available for the time 'keep':\n"
      + '  scoutfs archive adopt --roll-forward\n'
      + `  scoutfs archive restore PATH --at ${isoText(chain.head.timeMs)}`);
  }
  io.result({
    adopted: chain !== null, ...chain && { catalogue: catalogueJson(recovery, { chain }) }, parts,
    containers, records, missing_copies: missingCopies, problem_count: withoutData, problems,
    newer_counts: newer.counts, newer: newer.first, suspect_count: suspectCount, suspects,
    quarantined: result.quarantined, ...rolledForward && { rolled_forward: {
      catalogue: catalogueJson(recovery, rolledForward), ...rolledForward.report.toJson() } },
  });
  return result.status;
}

export const adoptCommand = archiveCommand({
  name: 'adopt',
  args: ['[POLICY-FILE]'],
  description: "Restore the manager's state from the targets, after a loss or an older dump",
  options: [
    { long: 'roll-forward', description: 'Apply the changes that were archived after the dump' },
    GAPS_OPTION,
  ],
  run,
});
