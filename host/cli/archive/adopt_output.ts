/**
 * What `adopt` and `takeover` print about an adoption, as text and as JSON.
 */
import type { AdoptOptions, Adopted, MountedVolume, Newer, Recovery } from '../../archiver.js';
import { QUARANTINE_DIR, catalogueText } from '../../archiver.js';
import { isoText } from '../../env/calendar.js';
import { counted } from '../../util/text.js';
import type { CommandIo } from '../command.js';
import { bytesJson } from '../mounted.js';
import { pathText } from './files.js';
import { catalogueJson, countsText, printFindings } from './recovery.js';

/** The JSON result lists at most this many files. */
const PROBLEMS_MAX = 10_000;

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
      printFindings(io, recovery, report);
    } else {
      if (recovery.mayBeStale) io.out('Possibly outdated: newer catalogue parts may exist.');
      if (rollForward) io.out('Nothing was rolled forward.');
    }
    if (chain !== null && rolledForward === null && result.isBehind) {
      io.out("Files that are newer than this volume stay available for the time 'keep':\n"
        + '  scoutfs archive adopt --roll-forward    # also applies deletions; not after a trial\n'
        + `  scoutfs archive restore PATH --at ${isoText(chain.head.timeMs)}`);
    }
    for (const { head } of result.diverged) {
      recovery.warn(`the histories have diverged: another volume wrote up to catalogue part ${
        head.number} without this volume's changes. Its files are listed, but not rolled forward; `
        + "restore those that you need before 'keep' ends, with "
        + `'scoutfs archive restore PATH --at @${(head.timeMs / 1000).toFixed(3)} --to NEW_PATH'`);
    }
    return {
      adopted: chain !== null, ...chain && { catalogue: catalogueJson(recovery, { chain }) }, parts,
      containers, records, missing_copies: missingCopies, problem_count: withoutData, problems,
      newer_counts: newer.counts, newer: newer.first, suspect_count: suspectCount, suspects,
      diverged: result.diverged.map(({ head }) => ({ part: head.number, time_ms: head.timeMs })),
      quarantined: result.quarantined, ...rolledForward && { rolled_forward: {
        catalogue: catalogueJson(recovery, rolledForward), ...rolledForward.report.toJson() } },
    };
  }
}
