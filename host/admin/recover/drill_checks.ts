/**
 * The checks of `scoutfs recover --drill`. They can take days, during which the owner expires,
 * repacks and purges what the drill has listed.
 *
 * Invariants
 *   - all effects come from the `DrillRun`, so that a simulation can run these checks
 *   - a failure is dropped only if a repetition passes, or the newest catalogue explains it
 */
import type { Recovery } from '../../archiver.js';
import { listDumps, rebuild, utcText, verifyCatalogue } from '../../archiver.js';
import { counted } from '../../util/text.js';
import type { Site } from '../operations/site.js';
import { NO_OUTPUT } from '../operations/site.js';
import { verifyTargets, verifyTree, withContextAt, withKitTargets } from '../operations/verify.js';
import type { ArchiveFacts } from './archive.js';
import { examineArchive } from './archive.js';

const ATTEMPTS_MAX = 3;

export interface DrillRun extends Site {
  kitPath: string;
  /** Lists the targets again, with the kit's keys and the time of `--at`. */
  openTargets(): Promise<Recovery>;
  /** @returns the failures */
  testDump(recovery: Recovery, archive: ArchiveFacts): Promise<string[]>;
  /** Replaces the site's volume with an empty one. */
  createVolume(recovery: Recovery): Promise<void>;
  print(line: string): void;
  /** Whether a signal has begun to remove the volume. */
  isInterrupted(): boolean;
}

interface Checked {
  /** The number of the catalogue part that the check has used. */
  partNumber: number;
  failures: string[];
}

type Check = (run: DrillRun, recovery: Recovery) => Promise<Checked>;

/** The owner writes a part or a dump before it deletes anything. */
async function listingOf(recovery: Recovery): Promise<string> {
  const { dumps } = await listDumps(recovery);
  return [...recovery.store.parts.map(({ id }) => id), ...dumps.map(({ name }) => name)].join();
}

async function hasChanged(run: DrillRun, listing: string): Promise<boolean> {
  await using recovery = await run.openTargets();
  return await listingOf(recovery) !== listing;
}

/** Repeats a check that has failed while the archive was changing. */
async function runCheck(run: DrillRun, check: Check): Promise<Checked> {
  for (let attempt = 1; ; attempt++) {
    await using recovery = await run.openTargets();
    const listing = await listingOf(recovery);
    const [result] = await Promise.allSettled([check(run, recovery)]);
    if (result.status === 'fulfilled' && result.value.failures.length === 0) return result.value;

    const mayRepeat = attempt < ATTEMPTS_MAX && !run.report.hasFailures && !run.isInterrupted();
    if (mayRepeat && await hasChanged(run, listing)) {
      run.report.add('detail', 'the archive has changed during this step, so the drill repeats it');
      continue;
    }

    if (result.status === 'rejected') throw result.reason;
    for (const failure of result.value.failures) run.report.add('failure', failure);
    return result.value;
  }
}

async function checkAccessAndDump(run: DrillRun, recovery: Recovery): Promise<Checked> {
  const { kit, kitPath, report } = run;
  const archive = await examineArchive(recovery,
    { kit, kitPath, allowGaps: false, isDrill: true, processes: undefined });
  for (const name of archive.unreachable) report.add('failure', `target ${name} is unreachable`);
  for (const name of archive.empty) report.add('failure', `target ${name} has no catalogue`);

  const failures = [...archive.problems, ...await run.testDump(recovery, archive)];
  return { partNumber: archive.head.number, failures };
}

async function checkRebuild(run: DrillRun, recovery: Recovery): Promise<Checked> {
  const { kit, report } = run;
  await run.createVolume(recovery);

  recovery.acceptsKnownTips = true;
  const { chain: { head }, openTips, report: files } =
    await run.withHost(NO_OUTPUT, async (host) => {
      await using top = await host.openRoot();
      return await rebuild(recovery, host.volume, kit.text, top, { drill: true });
    });
  recovery.progress.stop();

  const { counts, problemCount, unarchivedCount, olderCount, inconsistentCount } = files;
  if (problemCount > unarchivedCount || recovery.status(0) !== 0) {
    return { partNumber: head.number, failures: ['the rebuild has reported the problems above'] };
  }

  report.add('note',
    `Rebuilt ${counted(counts.files, 'file')} from the catalogue of ${utcText(head.timeMs)}.`);
  await verifyTree(run, head.id);

  // A volume in use always has files that wait for their copy.
  const inexact = unarchivedCount + olderCount + inconsistentCount;
  if (inexact > 0) report.add('loss', `${counted(inexact, 'file')} would lack the latest contents`);

  if (openTips.length > 0 && recovery.atMs === undefined) {
    report.add('loss', 'the archive has changes that an earlier recovery or rollback has left out '
      + 'of the volume; a recovery would ask whether to apply them');
  }
  return { partNumber: head.number, failures: [] };
}

/** @param perTarget how many containers to read from each target; null for all */
export async function runDrillChecks(run: DrillRun, perTarget: number | null): Promise<void> {
  await runCheck(run, checkAccessAndDump);
  const { partNumber } = await runCheck(run, checkRebuild);

  run.print('Reading the archived data');
  await using recovery = await run.openTargets();
  const { effects, effects: { codec }, atMs } = recovery;

  await withContextAt(run, async (ctx) => {
    await verifyTargets(run, ctx, perTarget, {
      partNumber,
      isPast: atMs !== undefined,
      withTargets: (use) => withKitTargets(run, {}, (_, newest) => use(newest)),
    });
    // Each target alone must be enough.
    for (const error of (await verifyCatalogue(ctx)).errors) run.report.add('failure', error);
  }, { openTarget: (spec) => effects.openTarget(spec), ...codec && { codec } });
}
