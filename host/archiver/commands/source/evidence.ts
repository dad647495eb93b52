/**
 * Checks that the targets can return the entries that equal their source or manifest. Erasing the
 * source is a release, so it needs the same evidence (`reclaim/release_evidence.ts`).
 *
 * Invariants
 *   - a file is read again after the catalogue was listed, and its present record is checked.
 *     Hashing can take hours, in which a merge can move the data or a user can change it.
 *   - a copy on a moved target counts only if it has been read there
 *   - an entry without data is covered only by `writeCatalogue`, which must end a comparison
 */
import { asScoutfsError, errnoError } from '../../../observe/errors.js';
import { forEachLimit } from '../../../util/async.js';
import { catalogueNow } from '../../copy/catalogue_now.js';
import type { Claim } from '../../reclaim/release_evidence.js';
import { Evidence } from '../../reclaim/release_evidence.js';
import { BUSY_TEXT } from '../../state/busy.js';
import { countsForPolicy } from '../../state/ledger.js';
import { BUSY, CONFLICT, hasSameBytes } from '../../state/record.js';
import { UNVERIFIED_TEXT } from '../../state/unverified.js';
import { ignoreUnlessFatal, isFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import { missingDrives } from '../../store/drives.js';
import type { FileView, Ledgers } from '../../store/inspect.js';
import { VIEW_PARTS, holds, inspectRow, protectionIn } from '../../store/inspect.js';
import type { Moves } from '../../store/moved_targets.js';
import { isUnreadSinceMove, readMoves } from '../../store/moved_targets.js';
import type { Read } from '../../volume/row_pages.js';
import { byIno, rowPages } from '../../volume/row_pages.js';
import type { Result, SourceEntry } from './outcome.js';
import { CHANGED_IN_VOLUME, MISSING, unarchived, unreadable } from './outcome.js';

/** An agent that copies and then releases a file moves it past the catalogue twice. */
const CATALOGUE_ATTEMPTS = 3;

const FLAWED = unarchived("its entry in the catalogue is incomplete; see 'scoutfs archive status'");

/** `needsPart`: another catalogue part can remove the objection. */
type Objection = Result & { needsPart?: boolean };

/** Why the record of a file with data proves nothing, whatever the targets have. */
export function whyUnarchived({ placement, names, record, isUnverified }: FileView):
string | null {
  if (placement.copies.length === 0) return 'the policy makes no copy of it';
  if (names.includes(CONFLICT)) {
    return "it has a conflict; see 'scoutfs archive resolve --keep SIDE PATH'";
  }
  if (isUnverified) return UNVERIFIED_TEXT;
  if (record === null) return 'it has no copy yet';
  return record.inconsistentMs === undefined ? null : 'it was copied while it was being written';
}

/**
 * Writes all changes so far to the catalogue.
 * @returns null if every target has just listed them, and otherwise the problem
 */
export async function writeCatalogue(ctx: Context, attempt = 1): Promise<string | null> {
  const { catalogue } = ctx;
  try {
    await ctx.checkPolicy();
    await ctx.state.settle(ctx.clock);
    await catalogueNow(ctx);

    const { seq: coveredSeq, unscannedSeq } = await catalogue.coverage();
    if (unscannedSeq > 0n) {
      return "the catalogue still lacks files that are older than the archive; wait "
        + "for the agent, or run 'scoutfs archive run --once'";
    }

    const lagging = async (): Promise<string[]> => [...(await catalogue.survey()).targets]
      .filter(([, { seq, base }]) => base === 0 || seq < coveredSeq)
      .map(([name]) => name);
    if ((await lagging()).length === 0) return null;

    const { errors, lost } = await catalogue.maintain({ keepMs: null, isForRelease: true });
    const names = await lagging();
    if (names.length === 0) return null;

    // Maintenance may have started a new base, or the agent may have been uploading a part.
    const mayPass = lost.length > 0 || errors.length === 0;
    if (mayPass && attempt < CATALOGUE_ATTEMPTS) return await writeCatalogue(ctx, attempt + 1);
    return `the catalogue on ${names.join(', ')} is not up to date: ${
      errors[0] ?? "see 'scoutfs archive status'"}`;
  } catch (e) {
    if (isFatal(e)) throw e;
    return `cannot write the catalogue: ${asScoutfsError(e).message}`;
  }
}

/** A half-copied target can have objects with the right names and sizes. */
function whyUnread({ placement, record }: FileView, ledgers: Ledgers, moves: Moves): string | null {
  for (const segment of record?.segments ?? []) {
    const unread = ledgers(segment.container)?.copies.find((copy) =>
      isUnreadSinceMove(moves, copy) && placement.copies.includes(copy.target) &&
      countsForPolicy(copy) && holds(copy, segment));
    if (unread === undefined) continue;
    return `its copy on ${unread.target} has not been read since that target moved; run `
      + `'scoutfs archive verify ${unread.target}'`;
  }
  return null;
}

/** @returns what the targets must show, unless the volume's own state is an objection */
function claimOf(ctx: Context, { file }: SourceEntry, view: FileView | null, ledgers: Ledgers,
  moves: Moves): Claim | Result {
  if (view === null) return MISSING;
  if (view.stat.size !== file?.size) return CHANGED_IN_VOLUME;
  // The catalogue's cursor may have passed it without a line.
  if (view.names.includes(BUSY)) return unarchived(BUSY_TEXT);

  const { record, stat: { metaSeq: seq } } = view;
  if (file.record === null) return { view, segments: [], seq };
  if (record === null || !hasSameBytes(record, file.record)) return CHANGED_IN_VOLUME;

  const why = whyUnarchived(view) ?? protectionIn(ctx, view, ledgers).unusable ??
    whyUnread(view, ledgers, moves);
  return why === null ? { view, segments: record.segments, seq } : unarchived(why);
}

async function checkPage(ctx: Context, evidence: Evidence, page: readonly Read<SourceEntry>[],
  report: (entry: SourceEntry, objection: Objection | null) => void): Promise<void> {
  const views = new Map<SourceEntry, FileView | null>();
  for (const read of page) {
    try {
      views.set(read.item, inspectRow(ctx, read.row));
    } catch (e) {
      report(read.item, unreadable(e));
    }
  }

  const ledgers = await evidence.ledgers.load(views.values());
  const moves = await readMoves(ctx);
  const claims = new Map<SourceEntry, Claim>();
  for (const [entry, view] of views) {
    try {
      const claim = claimOf(ctx, entry, view, ledgers, moves);
      if ('outcome' in claim) report(entry, claim);
      else claims.set(entry, claim);
    } catch (e) {
      report(entry, unreadable(e));
    }
  }

  // After an error, each claim is checked alone, so that only the affected ones fail.
  const facts = await evidence.load([...claims.values()]).catch(ignoreUnlessFatal);
  await forEachLimit([...claims], ctx.tuning.fileParallel, async ([entry, claim]) => {
    try {
      const objection = facts && evidence.isFresh(claim, facts)
        ? evidence.objectionTo(claim, facts) : await evidence.check(claim);
      report(entry, objection &&
        { needsPart: objection.outcome === 'uncatalogued', ...unarchived(objection.reason) });
    } catch (e) {
      report(entry, unreadable(e));
    }
  });
}

/** Reports each of the entries, which are `same` so far. @throws NOT_OWNER */
async function checkEvidence(ctx: Context, entries: readonly SourceEntry[],
  report: (entry: SourceEntry) => void, attempt = 1): Promise<void> {
  // Only a part shows which entries are incomplete, and the survey shows what a failure affects.
  await writeCatalogue(ctx);
  const evidence = await Evidence.gather(ctx);
  // Unlike a release, it needs the catalogue on a trial volume too, and for every type of inode.
  const survey = await ctx.catalogue.survey();

  const files: SourceEntry[] = [];
  for (const entry of entries) {
    if (entry.file !== undefined) files.push(entry);
    else report(survey.isFlawed(entry.ino) ? { ...entry, ...FLAWED } : entry);
  }

  // A row has all paths of its inode, so the names that share a result share one check.
  const names = Map.groupBy(files.sort(byIno), ({ file }) => file);
  const firstNames = [...names.values()].map(([first]) => first as SourceEntry);

  const uncatalogued: SourceEntry[] = [];
  for await (const page of rowPages(ctx, firstNames, VIEW_PARTS)) {
    await checkPage(ctx, evidence, page, ({ file }, objection) => {
      for (const entry of names.get(file) as SourceEntry[]) {
        if (objection?.needsPart === true && attempt < CATALOGUE_ATTEMPTS) uncatalogued.push(entry);
        else report(objection === null ? entry : { ...entry, ...objection });
      }
    });
  }

  if (uncatalogued.length > 0) await checkEvidence(ctx, uncatalogued, report, attempt + 1);
}

/** Finds at once what would otherwise show only after hours of reading. */
async function checkTargets(ctx: Context): Promise<void> {
  if (ctx.targets.all.length === 0) throw errnoError('ENOENT', 'the policy has no targets');

  const missing = (await missingDrives(ctx.targets, ctx)).find(({ isCertain }) => isCertain);
  if (missing !== undefined) throw errnoError('EIO', missing.message);

  await ctx.checkOwner();
  const problem = await writeCatalogue(ctx);
  if (problem === null) return;
  ctx.log.warn(`the comparison continues, but fails unless this is fixed: ${problem}`);
}

/**
 * Reports each entry. Those that are `same` so far are checked first, in batches.
 * @param pace waits until the reader of the reports has caught up
 * @returns null if the catalogue on every target has the entries, and otherwise the problem
 * @throws NOT_OWNER
 */
export async function confirmPages(ctx: Context, pages: AsyncIterable<readonly SourceEntry[]>,
  report: (entry: SourceEntry) => void, pace?: () => Promise<void>): Promise<string | null> {
  await checkTargets(ctx);

  let equal: SourceEntry[] = [];
  let segments = 0;
  for await (const page of pages) {
    for (const entry of page) {
      if (entry.outcome !== 'same') {
        report(entry);
        continue;
      }

      equal.push(entry);
      segments += Math.max(1, entry.file?.record?.segments.length ?? 0);
    }
    await pace?.();
    if (segments < ctx.tuning.batchFiles) continue;

    await checkEvidence(ctx, equal, report);
    equal = [];
    segments = 0;
  }

  await checkEvidence(ctx, equal, report);
  return await writeCatalogue(ctx);
}
