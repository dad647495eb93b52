/**
 * What `adopt` and `takeover` print about an adoption, as text and as JSON.
 */
import type { AdoptOptions, Adopted, MountedVolume, Newer, Recovery } from '../../archiver.js';
import { QUARANTINE_DIR, catalogueText } from '../../archiver.js';
import { counted } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { pathText } from './files.js';
import { catalogueJson, countsText, openTipText, printFindings, tipsJson } from './recovery.js';

/** The JSON result lists at most this many files. */
const PROBLEMS_MAX = 10_000;

function summary({ chain, parts, containers, records, openTips }: Adopted): string {
  if (chain !== null) {
    return `Adopted the archive up to ${catalogueText({ chain })}: ${counted(parts, 'newer part')}`
      + `, ${counted(containers, 'newer container')}, `
      + `copies of ${counted(records, 'file')}.`;
  }
  if (containers + records > 0) {
    return `Restored ${counted(containers, 'ledger')} and ${counted(records, 'record')}.`;
  }
  return `This volume owns its archive${openTips.length > 0 ? '' : '; there is nothing to adopt'}.`;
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

export class AdoptOutput {
  readonly listeners: Pick<AdoptOptions, 'onNewer' | 'onSuspect' | 'onLoss'>;
  private readonly problems: object[] = [];
  private readonly suspects: object[] = [];
  private suspectCount = 0;
  private readonly newer: NewerList;

  constructor(private readonly io: CommandIo, volume: MountedVolume,
    private readonly recovery: Recovery) {
    const { problems, suspects } = this;
    this.newer = new NewerList(io);
    this.listeners = {
      onNewer: this.newer.add,
      onSuspect: ({ path, ...rest }) => {
        this.suspectCount++;
        if (suspects.length < PROBLEMS_MAX) suspects.push({ ...bytesJson('path', path), ...rest });
        recovery.err(`${pathText(path)}: ${rest.reason}`);
      },
      onLoss: async (ino, reason) => {
        const [path = Buffer.from(`inode ${ino}`)] = await volume.paths(ino, 1);
        if (problems.length < PROBLEMS_MAX) problems.push({ ...bytesJson('path', path), reason });
        recovery.err(`${pathText(path)}: ${reason}`);
      },
    };
  }

  /** Prints the summary. @returns the JSON result */
  finish(result: Adopted, rollForward: boolean): object {
    const { io, newer, problems, recovery, suspectCount, suspects } = this;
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
      if (rolledForward.isLate) {
        io.out('This volume has a history of its own, so nothing was deleted or renamed.');
      }
      printFindings(io, recovery, report);
    } else {
      if (recovery.mayBeStale) io.out('Possibly outdated: newer catalogue parts may exist.');
      if (rollForward) io.out('Nothing was rolled forward.');
    }
    for (const { number } of result.diverged) {
      recovery.warn(`the histories have diverged: another volume wrote up to catalogue part ${
        number} without this volume's changes`);
    }
    for (const tip of result.openTips) recovery.warn(openTipText(tip));
    return {
      adopted: chain !== null, ...chain && { catalogue: catalogueJson(recovery, { chain }) }, parts,
      containers, records, missing_copies: missingCopies, problem_count: withoutData, problems,
      newer_counts: newer.counts, newer: newer.first, suspect_count: suspectCount, suspects,
      diverged: tipsJson(result.diverged), open_tips: tipsJson(result.openTips),
      quarantined: result.quarantined, ...rolledForward && { rolled_forward: {
        catalogue: catalogueJson(recovery, rolledForward), ...rolledForward.report.toJson() } },
    };
  }
}
