/**
 * Checks that the targets can return the entries that equal their source. Erasing the source is a
 * release, so it needs the same evidence (`reclaim/release_evidence.ts`).
 *
 * Invariants
 *   - a file is read again after the catalogue was listed, and its present record is checked.
 *     Hashing can take hours, in which a merge can move the data or a user can change it.
 *   - an entry without data is covered only by `writeCatalogue`, which must end a comparison
 */
import { asScoutfsError } from '../../../observe/errors.js';
import { forEachLimit, inBatches } from '../../../util/async.js';
import { catalogueNow } from '../../copy/catalogue_now.js';
import { Evidence } from '../../reclaim/release_evidence.js';
import { BUSY_TEXT } from '../../state/busy.js';
import { BUSY, CONFLICT, hasSameBytes } from '../../state/record.js';
import { isFatal } from '../../stop.js';
import type { Context } from '../../store/context.js';
import type { FileView } from '../../store/inspect.js';
import { protectionOf } from '../../store/inspect.js';
import { readInodes } from './inodes.js';
import type { Result, SourceEntry } from './outcome.js';
import { MISSING, changed, unarchived, unreadable } from './outcome.js';

/** An agent that copies and then releases a file moves it past the catalogue twice. */
const CATALOGUE_ATTEMPTS = 3;

const CHANGED_IN_VOLUME = changed('it changed in the volume during the comparison');
const FLAWED = unarchived("its entry in the catalogue is incomplete; see 'scoutfs archive status'");

/** `needsPart`: another catalogue part can remove the objection. */
type Objection = Result & { needsPart?: boolean };

/** Why the record of a file with data proves nothing, whatever the targets have. */
export function whyUnarchived({ placement, names, record }: FileView): string | null {
  if (placement.copies.length === 0) return 'the policy makes no copy of it';
  if (names.includes(CONFLICT)) {
    return "it has a conflict; see 'scoutfs archive resolve --keep SIDE PATH'";
  }
  if (record === null) return 'it has no copy yet';
  return record.inconsistentMs === undefined ? null : 'it was copied while it was being written';
}

/**
 * Writes all changes so far to the catalogue.
 * @returns null if every target has just listed them, and otherwise the problem
 */
export async function writeCatalogue(ctx: Context): Promise<string | null> {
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

    const { errors } = await catalogue.maintain({ keepMs: null, isForRelease: true });
    const names = await lagging();
    return names.length === 0 ? null : `the catalogue on ${names.join(', ')} is not up to date: ${
      errors[0] ?? "see 'scoutfs archive status'"}`;
  } catch (e) {
    if (isFatal(e)) throw e;
    return `cannot write the catalogue: ${asScoutfsError(e).message}`;
  }
}

/** @param compared the file as it was compared with its source */
async function objectionTo(ctx: Context, evidence: Evidence, view: FileView | null,
  compared: NonNullable<Result['file']>): Promise<Objection | null> {
  if (view === null) return MISSING;
  if (view.stat.size !== compared.size) return CHANGED_IN_VOLUME;
  // The catalogue's cursor may have passed it without a line.
  if (view.names.includes(BUSY)) return unarchived(BUSY_TEXT);

  const record = compared.record && view.record;
  if (compared.record !== null) {
    if (record === null || !hasSameBytes(record, compared.record)) return CHANGED_IN_VOLUME;
    const why = whyUnarchived(view) ?? (await protectionOf(ctx, view, evidence.ledgers)).unusable;
    if (why !== null) return unarchived(why);
  }

  const segments = record?.segments ?? [];
  const objection = await evidence.check({ view, segments, seq: view.stat.metaSeq });
  return objection &&
    { needsPart: objection.outcome === 'uncatalogued', ...unarchived(objection.reason) };
}

/** Reports each of the entries, which are `same` so far. @throws NOT_OWNER */
export async function checkEvidence(ctx: Context, entries: readonly SourceEntry[],
  report: (entry: SourceEntry) => void, attempt = 1): Promise<void> {
  // Only a part shows which entries are incomplete, and the survey shows what a failure affects.
  await writeCatalogue(ctx);
  const evidence = await Evidence.gather(ctx);
  // Unlike a release, it needs the catalogue on a trial volume too, and for every type of inode.
  const survey = await ctx.catalogue.survey();
  const uncatalogued: SourceEntry[] = [];

  for await (const page of inBatches(entries, ctx.tuning.callInodes)) {
    const read = await readInodes(ctx, page.flatMap(({ ino, file }) => (file ? ino : [])));
    const judge = async ({ ino, file }: SourceEntry): Promise<Objection | null> => {
      if (file === undefined) return survey.isFlawed(ino) ? FLAWED : null;
      return objectionTo(ctx, evidence, (await read(ino))?.view ?? null, file);
    };

    await forEachLimit(page, ctx.tuning.fileParallel, async (entry) => {
      const objection: Objection | null = await judge(entry).catch(unreadable);
      if (objection?.needsPart === true && attempt < CATALOGUE_ATTEMPTS) uncatalogued.push(entry);
      else report(objection === null ? entry : { ...entry, ...objection });
    });
  }

  if (uncatalogued.length > 0) await checkEvidence(ctx, uncatalogued, report, attempt + 1);
}
