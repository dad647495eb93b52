/**
 * Chooses between the dump and the catalogue when both devices are lost, and explains the route.
 *
 * Invariant: the catalogue is preferred only if it shows that it has all that the dump would give,
 * apart from what `side_effects.ts` says in the plan. In any doubt, the dump is loaded.
 */
import type { Recovery } from '../../archiver.js';
import { hasCaughtUpAfter } from '../../archiver.js';
import { ageText, counted } from '../../util/text.js';
import type { ArchiveFacts, FoundDump } from './archive.js';
import type { Journal } from './journal.js';
import type { Request } from './session.js';

/** A part is stamped after its changes were committed and collected, maybe by another host. */
const DUMP_MARGIN_MS = 60_000;

/** The CPU time of a whole recovery (docs/sizing.md). */
const FIXED_MS = 10_000;
const FILE_MS = { offline: 0.22, mounted: 0.59, dump: 0.69 };

/** @returns why the recovery loads the dump; null if it writes the catalogue offline instead */
export async function reasonForDump(recovery: Recovery, archive: ArchiveFacts,
  { timeMs }: Pick<FoundDump, 'timeMs'>): Promise<string | null> {
  const { plan, head, unreachable, empty, problems, scratchProblem } = archive;
  if (timeMs === null) return '--dump names it';
  if (unreachable.length + empty.length + problems.length > 0) {
    return 'the catalogue of a target cannot be read';
  }
  if (scratchProblem !== null) return `the offline rebuild lacks space (${scratchProblem})`;
  if (plan === null) return 'the catalogue is unfinished, or has gaps or invalid lines';
  if (plan.incompleteCount > 0) return 'the catalogue lacks xattrs or names of some files';
  if (archive.hasOtherAgentsFiles) return 'another archive agent may have the data of some files';
  if (!archive.isPolicyInForce) return "the kit's policy is not known to be the latest";
  if (archive.volumeFormat === null) return "the archive does not record the volume's format";
  if (archive.unrecordedRules !== null) return 'the catalogue does not record the quota rules';

  const isOlder = await hasCaughtUpAfter(recovery, head.id, timeMs + DUMP_MARGIN_MS);
  return isOlder ? null : 'it may have changes that the catalogue lacks';
}

function reasonForCatalogue({ args }: Request, { at, hasOpenTips }: Journal,
  { plan }: ArchiveFacts, dump: FoundDump | null): string {
  if (at !== null) return '--at selects an earlier state';
  if (hasOpenTips) return 'the archive has changes that were left out earlier';
  if (dump !== null) return `that is faster than loading the older dump ${dump.source}`;

  const cause = args.flag('no-dump') ? '--no-dump was given' : 'no usable dump was found';
  return plan === null ? `${cause}, and the catalogue is unfinished or flawed` : cause;
}

/**
 * @param dump the newest one, whether it is loaded or not
 * @param dumpReason from `reasonForDump`
 */
export function routeText(s: Request, journal: Journal, archive: ArchiveFacts,
  dump: FoundDump | null, dumpReason: string | null): string {
  if (journal.route.volume === 'load') return `Route: from the dump, because ${dumpReason}`;

  const how = archive.plan === null ? 'on the mount' : 'offline';
  return `Route: from the catalogue, ${how}, because ${
    reasonForCatalogue(s, journal, archive, dump)}`;
}

/** For a recovery that formats or loads the metadata device. */
export function durationText({ route }: Journal, { files, plan }: ArchiveFacts): string {
  const offlineFiles = plan === null ? 0 : Math.max(0, files - plan.omitted.size);
  const filesMs = route.volume === 'load' ? files * FILE_MS.dump
    : offlineFiles * FILE_MS.offline + (files - offlineFiles) * FILE_MS.mounted;

  return `Estimated duration: ${ageText(FIXED_MS + filesMs)} of CPU time for ${
    counted(files, 'file')}; slow devices and targets add to that`;
}
