/**
 * The checks of `scoutfs recover --drill`: it runs the steps of a recovery onto two blank devices,
 * and then reads the archive. That can take days, during which the owner archives, dumps, expires,
 * repacks and purges.
 *
 * Invariants
 *   - all effects come from the `DrillRun`, so that a simulation can run these checks
 *   - the targets are reached only through `drill_site.ts`
 *   - a failure is dropped only if a repetition passes, or the newest catalogue explains it
 */
import type { PlanEffects, Recovery, RecoveryEffects } from '../../archiver.js';
import {
  FrozenCatalogue, expiryProblems, listDumps, verifyCachedObjects, verifyCatalogueReadOnly,
  verifyTapeIndexes,
} from '../../archiver.js';
import { openKitTargets } from '../operations/host.js';
import type { Site } from '../operations/site.js';
import {
  verifyRebuild, verifyTargets, verifyTree, withContextAt, withKitTargets,
} from '../operations/verify.js';
import type { ArchiveFacts } from './archive.js';
import { examineArchive } from './archive.js';
import { drillEffects, drillSite } from './drill_site.js';
import type { FileJournal } from './file_steps.js';
import { isOnlyRebuilt, planFileSteps } from './file_steps.js';

const ATTEMPTS_MAX = 3;
/** A drill has its own, larger verification, and never becomes the owner. */
const OMITTED_STEPS = ['verify', 'takeover'];

export interface DrillVolume {
  journal: FileJournal;
  /** That a real recovery would give it. */
  fsid: bigint;
  /** How it was made. */
  text: string;
}

export interface DrillRun extends Site {
  kitPath: string;
  /** Of `--at`. */
  atMs: number | undefined;
  /** Without them, no volume is written offline. */
  planEffects?: PlanEffects;
  /** With the kit's keys. */
  recoveryEffects(): RecoveryEffects;
  /** Removes the volume of an earlier attempt, if there is one. */
  removeVolume(): Promise<void>;
  /** Gives the site the volume that a recovery would create on two blank devices. */
  createVolume(recovery: Recovery, archive: ArchiveFacts): Promise<DrillVolume>;
  print(line: string): void;
  /** Whether a signal has begun to remove the volume. */
  isInterrupted(): boolean;
}

interface Listing {
  dumpNames: string[];
  /** Changes before anything is deleted, because the owner first writes a part or a dump. */
  text: string;
  reachesAll: boolean;
}

function openTargets(run: DrillRun, frozen: FrozenCatalogue | null): Promise<Recovery> {
  return openKitTargets(drillEffects(run.recoveryEffects(), frozen), run.kit,
    { atMs: run.atMs, acceptsKnownTips: true });
}

async function listArchive(run: DrillRun): Promise<Listing> {
  await using recovery = await openTargets(run, null);
  const { parts, unreachable } = recovery.store;
  const dumpNames = (await listDumps(recovery)).dumps.map(({ name }) => name);

  const text = [...parts.map(({ id }) => id), ...dumpNames].join();
  return { dumpNames, text, reachesAll: unreachable.length === 0 };
}

async function examine({ kit, kitPath, planEffects, report }: DrillRun, recovery: Recovery):
Promise<ArchiveFacts> {
  const archive = await examineArchive(recovery,
    { kit, kitPath, planEffects, allowGaps: false, isDrill: true, processes: undefined });
  for (const name of archive.unreachable) report.add('failure', `target ${name} is unreachable`);
  for (const name of archive.empty) report.add('failure', `target ${name} has no catalogue`);
  for (const problem of archive.problems) report.add('failure', problem);

  await recovery.doubts.checkTips(archive);
  if (recovery.doubts.status(0) !== 0) {
    report.add('failure', 'the catalogue has the problems above');
  }

  if (archive.hasOpenTips && recovery.atMs === undefined) {
    report.add('loss', 'the archive has changes that an earlier recovery or rollback has left out '
      + 'of the volume; a recovery would ask whether to apply them');
  }
  return archive;
}

/** @param listing from before the catalogue is frozen, so that no dump knows a later part */
async function createVolume(run: DrillRun, frozen: FrozenCatalogue, listing: Listing):
Promise<DrillVolume> {
  await run.removeVolume();
  await using recovery = await openTargets(run, frozen);
  const archive = await examine(run, recovery);
  const dumps = archive.dumps.filter(({ name }) => listing.dumpNames.includes(name));
  const volume = await run.createVolume(recovery, { ...archive, dumps })
    .finally(() => archive.plan?.close());

  // An unreachable target is a failure already, and the others are still worth testing.
  volume.journal.answers.lostTargets = archive.unreachable;
  return volume;
}

async function recoverFiles(run: DrillRun, listing: Listing): Promise<DrillVolume> {
  const frozen = new FrozenCatalogue();
  const volume = await createVolume(run, frozen, listing);
  const { journal, fsid, text } = volume;
  const site = drillSite(run, fsid, frozen);

  const steps = planFileSteps({
    ...site, journal, allowGaps: false, saveJournal: () => undefined, repairs: () => [],
    ask: ({ fact }) => Promise.reject(new Error(`a drill cannot ask: ${fact}`)),
  }, false).filter(({ name }) => !OMITTED_STEPS.includes(name));
  const route = [text, ...steps.map((step) => step.text)].join('. ');
  run.report.add('note', `Route, tested without writing to a target: ${route}.`);

  for (const step of steps) {
    run.print(step.text);
    await step.run();
  }
  const headId = journal.head.id;
  await (isOnlyRebuilt(journal) ? withContextAt(site, (ctx) => verifyRebuild(site, ctx, headId))
    : verifyTree(site, headId));
  run.report.noteExempt();
  return volume;
}

/** Repeats a recovery that has failed while the archive was changing. */
async function recoverWithRetries(run: DrillRun): Promise<DrillVolume> {
  for (let attempt = 1; ; attempt++) {
    const listing = await listArchive(run);
    const [result] = await Promise.allSettled([recoverFiles(run, listing)]);

    const hasFailed = result.status === 'rejected' || run.report.hasFailures;
    const mayRepeat = attempt < ATTEMPTS_MAX && listing.reachesAll && !run.isInterrupted();
    if (hasFailed && mayRepeat && (await listArchive(run)).text !== listing.text) {
      run.report.clear();
      run.report.add('detail', 'the archive has changed meanwhile, so the drill repeats the '
        + 'recovery; the lines above do not count');
      continue;
    }

    if (result.status === 'rejected') throw result.reason;
    return result.value;
  }
}

/** @param perTarget how many containers to read from each target; null for all */
export async function runDrillChecks(run: DrillRun, perTarget: number | null): Promise<void> {
  const { journal, fsid } = await recoverWithRetries(run);

  run.print('Reading the archived data');
  const site = drillSite(run, fsid, null);
  await withContextAt(site, async (ctx) => {
    const cacheErrors = await verifyCachedObjects(ctx, ctx.targets.all);
    await verifyTargets(site, ctx, perTarget, {
      partNumber: journal.head.number,
      isPast: run.atMs !== undefined,
      withTargets: (use) => withKitTargets(site, {}, (_, newest) => use(newest)),
    });

    // Each target alone must be enough.
    const { errors } = await verifyCatalogueReadOnly(ctx);
    const indexErrors = await verifyTapeIndexes(ctx);
    for (const error of [...cacheErrors, ...errors, ...indexErrors]) {
      run.report.add('failure', error);
    }

    const problems = await Promise.all(ctx.targets.all.map((each) => expiryProblems(ctx, each)));
    for (const { message } of problems.flat()) run.report.add('failure', message);
  });
}
