/**
 * Brings the files back on the private mount of `scoutfs recover`, with the commands `rebuild`,
 * `restore`, `adopt` and `takeover`. Each of them can be repeated after a kill.
 *
 * Invariants
 *   - every message of these commands goes to the loss report, and a status other than 0 is a loss
 *   - a volume that survived is rolled forward only on the administrator's word
 */
import type { Standing } from '../../archiver.js';
import { QUARANTINE_DIR, atText, openMountedVolume, pendingTipOf, standingOf }
  from '../../archiver.js';
import { keepingAlive } from '../../env/keep_alive.js';
import { namesSafe } from '../../env/os/proc.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { completeSuggestions } from '../../util/suggestions.js';
import { counted, shellWord } from '../../util/text.js';
import { withSpareAdvice } from '../archive/kit_file.js';
import type { Kit } from '../kit/kit_format.js';
import type { CommandCall, CommandOutput, Setup } from '../setup/plan.js';
import { conflict } from '../setup/plan.js';
import { ROLLBACK_QUESTION } from './decision.js';
import { saveJournal } from './journal.js';
import type { LossReport } from './loss_report.js';
import { reapplyMetadata, repairReports } from './repair_losses.js';
import type { Run } from './session.js';

/** The keys that the JSON results of the commands share. */
interface Outcome {
  problem_count?: number;
  older_count?: number;
  inconsistent_count?: number;
  open_tips?: unknown[];
  rolled_forward?: Outcome;
}

/** A mounted volume that is being recovered from a kit. */
export interface Site {
  s: Setup & { kit: Kit; kitPath: string };
  mount: string;
  report: LossReport;
}

export function standingAt(s: Site['s'], mount: string): Promise<Standing> {
  return keepingAlive(async () => {
    await using recovery = await s.openTargets(s.kit, { ...s.io, err: () => undefined });
    await using volume = await openMountedVolume(mount);
    return await standingOf(volume, recovery);
  });
}

/** Runs `scoutfs archive NAME` on the mount. */
export async function callArchive({ s, mount, report }: Site, name: string,
  positional: readonly string[], options: CommandCall['options']): Promise<CommandOutput> {
  const err = (line: string): void => {
    // The last step says that once, if it still holds.
    if (line.includes('scoutfs recover --discard')) return;
    report.add('detail', completeSuggestions(line.replaceAll(mount, s.dir), { mount: s.dir }));
  };
  const command = { name: `archive ${name}`, positional, options: { ...options, path: mount } };

  return s.runCommand(command, { ...s.io, err }).catch((e: unknown) => {
    const { errno, message } = asScoutfsError(e);
    throw errnoError(errno, withSpareAdvice(s.kit, completeSuggestions(message, { mount })));
  });
}

function noteOutcome({ report }: Site, name: string, { status, result, lines }: CommandOutput):
void {
  // Later steps do what the commands advise.
  for (const line of lines) if (!/scoutfs |no live owner/.test(line)) report.add('note', line);

  const outcome = (result as Outcome).rolled_forward ?? result as Outcome;
  const { older_count: older = 0, inconsistent_count: inconsistent = 0 } = outcome;
  if (older > 0) report.add('loss', `${counted(older, 'file')} came back in an older version`);
  if (inconsistent > 0) {
    report.add('loss', `${counted(inconsistent, 'file')} came from a copy made during a change`);
  }
  if (status !== 0) report.add('loss', `${name} has reported the problems above`);
  report.sync();
}

const allowsGaps = ({ s, journal }: Run): boolean =>
  s.args.flag('allow-gaps') || journal.answers.lostTargets.length > 0;

export async function rebuildFiles(run: Run): Promise<void> {
  const { s, mount, journal: { at, head, hasOpenTips } } = run;
  const standing = await standingAt(s, mount);
  if (standing !== 'empty' && standing !== 'rebuilding') return;

  // With a time, the open tips that the administrator has decided about are no problem.
  const timeMs = at?.ms ?? (hasOpenTips ? head.timeMs : null);
  const options = { 'allow-gaps': s.args.flag('allow-gaps'),
    ...timeMs !== null && { at: atText({ timeMs }) } };
  noteOutcome(run, 'the rebuild', await callArchive(run, 'rebuild', [s.kitPath], options));
}

async function adopt(run: Run, rollsForward: boolean): Promise<void> {
  const options = { 'roll-forward': rollsForward, 'allow-gaps': allowsGaps(run) };
  const call = (): Promise<CommandOutput> => callArchive(run, 'adopt', [run.s.kitPath], options);
  const output = await call().catch(async (e: unknown) => {
    // Only `takeover` overrides the lease of a volume with another fsid.
    if (asScoutfsError(e).errno !== 'EBUSY' || !run.journal.answers.isOriginalGone) throw e;
    await takeOver(run);
    return await call();
  });

  const { open_tips: tips = [], rolled_forward: first } = output.result as Outcome;
  const wantsEarlierTips = run.journal.hasOpenTips && run.journal.answers.rollback === 'catch-up';
  if (!rollsForward || !wantsEarlierTips || tips.length === 0) {
    noteOutcome(run, 'adopt', output);
    return;
  }

  // The first roll-forward leaves out the tips that were open before, and exits with 1 for that.
  noteOutcome(run, 'adopt', { ...output, status: Math.sign(first?.problem_count ?? 0) });
  noteOutcome(run, 'adopt', await call());
}

/** A repaired volume could not be examined before the plan. */
async function examineKept({ s, journal, mount }: Run): Promise<Standing> {
  const standing = await standingAt(s, mount);
  if (standing === 'drill' || standing === 'other_archive') {
    conflict(`${journal.meta} has a drill, or the volume of another archive: use blank devices`);
  }

  if (standing === 'behind' && journal.answers.rollback === null) {
    await s.ask(ROLLBACK_QUESTION, journal.answers);
    saveJournal(s, journal);
  }
  return standing;
}

export async function restoreLosses(run: Run): Promise<void> {
  const { s, mount, report, journal: { head, hasOpenTips } } = run;
  const paths = repairReports(s);
  if (paths.length === 0) return;

  // Without its policy the volume restores nothing, and adopt records the lost files as deleted.
  const isStateless = await examineKept(run) === 'stateless';
  if (isStateless) await adopt(run, false);

  for (const path of paths) {
    const options = { 'from-report': path, 'allow-gaps': s.args.flag('allow-gaps'),
      ...(isStateless || hasOpenTips) && { at: atText(head) } };
    noteOutcome(run, 'the restore', await callArchive(run, 'restore', [], options));

    await keepingAlive(() => reapplyMetadata(mount, path, (loss, e) => {
      report.add('loss', `${loss.paths.join(', ')}: cannot set its last owner, mode and names: ${
        asScoutfsError(e).message}`);
    }));
  }
}

/** The verification must not expect the files that the roll-forward is going to delete. */
async function endAtPendingTip({ s, journal, mount }: Run): Promise<void> {
  const tip = await keepingAlive(async () => {
    await using volume = await openMountedVolume(mount);
    return await pendingTipOf(volume, journal.head.id);
  });
  if (tip === null) return;

  journal.head = tip;
  saveJournal(s, journal);
}

export async function adoptFiles(run: Run): Promise<void> {
  const { s, journal, mount, report } = run;
  const isLoaded = journal.route.volume === 'load';
  const isBehind = !isLoaded && await examineKept(run) === 'behind';
  const catchesUp = journal.answers.rollback === 'catch-up';

  if (isBehind && catchesUp) await endAtPendingTip(run);
  await adopt(run, isLoaded || catchesUp);

  if (namesSafe(`${mount}/${QUARANTINE_DIR}`).length === 0) return;
  const note = `${s.dir}/${QUARANTINE_DIR} has displaced data that no target has. Look through it, `
    + 'and delete it to free the space.';
  report.add('note', note);
  s.notes.push(note);
}

/** @returns whether the volume has open tips */
export async function takeOver(run: Run): Promise<boolean> {
  const options = { 'force': run.journal.answers.isOriginalGone, 'allow-gaps': allowsGaps(run) };
  const { status, result } = await callArchive(run, 'takeover', [], options);
  if (status !== 0) run.report.add('loss', 'the takeover has reported the problems above');

  return ((result as Outcome).open_tips ?? []).length > 0;
}

export function noteOpenTips({ s, journal: { answers, at }, report }: Run): void {
  const isWanted = answers.rollback === 'keep-state' || at !== null;
  const dir = shellWord(s.dir);
  const apply = isWanted ? ''
    : `add them with "scoutfs archive adopt --roll-forward -p ${dir}", or `;
  const text = `the archive has changes that this volume lacks; nothing old expires until you ${
    apply}give them up with "scoutfs recover --discard ${dir}"`;
  report.add(isWanted ? 'note' : 'loss', text);
  s.notes.push(`Note: ${text}.`);
}
