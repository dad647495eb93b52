/**
 * The rules of a release, and the release of an open file. `release_all.ts` applies the same rules
 * to pages of small files.
 *
 * Invariant: blocks are released only if
 *   - every target of the file's rule has a confirmed, good copy of them
 *   - the targets have just shown that, and have the file in their catalogue, so that any one of
 *     them can bring it back (`release_evidence.ts`, which has the rule for a trial volume)
 *   - a doubtful copy has been read, unless a process waits for space or the file is streaming
 *     (`release_reads.ts`)
 *   - their SHA-256, computed now, equals that of the copy. The data version is not enough
 *     (`stage/conflict.ts`).
 * Blocks that hold no data are freed with them (`prealloc.ts`).
 *
 * A large file is hashed, freed and committed in steps of `tuning.segmentBytes`. The invariant
 * holds for each step, so a release can end after any of them: the record describes what is
 * offline, and the rest is untouched.
 *
 * The invariant has two exceptions: `releaseForKept`, for `archive resolve --keep copy`, and
 * `releaseReused`, for `archive adopt`.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { mapAhead } from '../../util/async.js';
import { totalLength } from '../format/segments.js';
import type { Pins } from '../restore/copy_references.js';
import { DIFFERS, hasDataOutside, matches, reportConflict } from '../stage/conflict.js';
import { readArchived } from '../stage/read_archived.js';
import type { StageService } from '../stage/stage.js';
import { BEING_EXECUTED } from '../stage/stage.js';
import { isNoSpace, unlessNoSpace } from '../stage/stage_plan.js';
import { BUSY_TEXT, isBusy } from '../state/busy.js';
import { readPins, whyPinned } from '../state/file_pins.js';
import { needsPieces, storePieces } from '../state/piece_hashes.js';
import type { FileRecord, Segment } from '../state/record.js';
import { BUSY, CONFLICT, createRecord, recordName } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import type { FileView, LedgerCache, Ledgers } from '../store/inspect.js';
import { VIEW_PARTS, inspect, inspectRow, markFailed, protectionIn } from '../store/inspect.js';
import { MINUTE_MS } from '../tuning.js';
import { STAGE_REQUESTED } from '../volume/gateway.js';
import { rowOf } from '../volume/row.js';
import { withOpen } from '../volume/row_pages.js';
import type { Inode } from '../volume/volume.js';
import { BLOCK_BYTES, dataBytesOf, roundUpToBlock } from '../volume/volume.js';
import { allocatedIn, hidesAllocated, releasePreallocated } from './prealloc.js';
import type { Objection } from './release_evidence.js';
import { Evidence, objectionToUnread } from './release_evidence.js';
import type { SegmentFilter, Unit } from './release_units.js';
import { onlineSegments, unitsOf } from './release_units.js';

export type ReleaseResult = { outcome: 'released'; bytes: number } | Objection;

export const DELETED: Objection = { outcome: 'refused', reason: 'it was deleted' };
const NOT_A_FILE: Objection =
  { outcome: 'refused', reason: 'it is not a regular file with a name' };
export const OPEN_FOR_WRITING: Objection =
  { outcome: 'refused', reason: 'a process has it open for writing' };
const LEASED: Objection = { outcome: 'refused', reason: BUSY_TEXT, cause: 'leased' };
export const BEING_STAGED: Objection =
  { outcome: 'unreachable', reason: 'it is waiting to be staged' };
const CHANGED: Objection = { outcome: 'refused', reason: 'it was changed meanwhile' };
const USED: Objection =
  { outcome: 'refused', reason: 'a process began to use it, so only a part was released' };

/** The targets are asked for so many segments at once. The first step waits for one such round. */
const PROBES_PARALLEL = 8;
/** A long release checks policy, ownership and all ledgers again at this interval. */
const REVIEW_MS = MINUTE_MS;

export const RELEASE_PARTS = { ...VIEW_PARTS, extents: hidesAllocated };

/** A request can wait for room indefinitely, so it must not keep the room that others need. */
function isKeptForRequest({ flags, stat }: FileView, makesRoom: boolean): boolean {
  return (flags & STAGE_REQUESTED) !== 0n && !(makesRoom && stat.offlineBlocks > 0);
}

/** The facts that the rules need for these files. Call it after reading their rows. */
export async function loadFacts(ctx: Context, views: readonly FileView[], ledgers: LedgerCache):
Promise<Ledgers> {
  await ctx.targetFiles.refresh();
  return ledgers.load(views.filter(({ placement, record, stat }) =>
    placement.release && record?.version === stat.dataVersion));
}

/**
 * Why a file must stay online; null if only hash and targets remain to be checked.
 * @param makesRoom the blocks of a partly online file go even if its stage request is pending
 */
export function whyKept(ctx: Context, view: FileView, ledgers: Ledgers, makesRoom: boolean):
string | null {
  if (view.placement.copies.length === 0) return 'the policy makes no copy of it';
  if (!view.placement.release) return "its rule has 'release: never'";
  const pinned = whyPinned(view.pins, ctx.now());
  if (pinned !== null) return pinned;
  if (ctx.targetFiles.includes(view.ino)) return 'a target needs it for staging';
  if (isKeptForRequest(view, makesRoom)) return 'a stage request is pending';
  if (view.record?.version !== view.stat.dataVersion) return 'it has no copy yet';
  const { unusable, lacking } = protectionIn(ctx, view, ledgers);
  const missing = new Set(lacking.flatMap((l) => l.targets));
  return unusable ?? (missing.size === 0 ? null : `it has no copy on ${[...missing].join(', ')}`);
}

/** `whyKept` for a single file. */
export async function whyNotReleasable(ctx: Context, view: FileView, ledgers: LedgerCache,
  makesRoom = false): Promise<string | null> {
  return whyKept(ctx, view, await loadFacts(ctx, [view], ledgers), makesRoom);
}

/** @param bytes what the release can free @returns null if the file is to be compared and freed */
export function judge(ctx: Context, view: FileView, bytes: number, ledgers: Ledgers,
  makesRoom: boolean): ReleaseResult | null {
  if (bytes === 0) return { outcome: 'released', bytes: 0 };
  // A mark moves the file in the index, so it must not be tried again at once.
  if (view.failure?.step === 'release') return { outcome: 'refused', reason: view.failure.reason };
  // The catalogue's cursor may have passed it without a line. Removing the mark moves it again.
  if (view.names.includes(BUSY)) return LEASED;
  const reason = whyKept(ctx, view, ledgers, makesRoom);
  return reason === null ? null : { outcome: 'refused', reason };
}

/** A release of part of a file. It ends once it has freed `goalBytes`. */
export interface Selection {
  filter: SegmentFilter;
  goalBytes: number;
}

interface Scope {
  selection: Selection | null;
  /** See `whyNotReleasable`. */
  makesRoom: boolean;
  /** The file has a known conflict. The pieces that differ stay, and the others are released. */
  skipsDiffering?: true;
}

const ALL_UNITS: Selection = { filter: () => true, goalBytes: Infinity };

/**
 * The bytes on disk are archived only when the whole file is online. A file that exceeds the data
 * device never is, so its readers would fill the device for good.
 */
async function hasUncopyableConflict({ volume }: Context, { failure, names, stat }: FileView):
Promise<boolean> {
  // A release that has failed for another reason must not be tried again at once.
  if (failure?.step === 'release' && failure.reason !== DIFFERS) return false;

  return failure?.invalid !== undefined && names.includes(CONFLICT) &&
    dataBytesOf(stat) > (await volume.space()).totalBytes;
}

interface Subject extends Scope {
  file: Inode;
  view: FileView;
  record: FileRecord;
  ledgers: Ledgers;
  /** The file's last change that the catalogue must have. The steps change nothing in its line. */
  seq: bigint;
}

/** @returns null unless one hash covers the file, and one step frees it */
export function wholeUnit({ tuning }: Context, { record, stat }: FileView, allocatedBytes: number):
Unit | null {
  const first = record?.segments[0];
  if (first === undefined || first.length !== record?.size) return null;
  if (stat.offlineBlocks > 0 || needsPieces(record.size, tuning)) return null;
  return { ...first, allocatedBytes: Math.min(allocatedBytes, roundUpToBlock(record.size)) };
}

/** Staging moves a file in the index, and so does a release behind a streaming reader. */
export function mayHaveMoved({ lines }: StageService, { ino, stat }: FileView): boolean {
  return stat.offlineBlocks > 0 || lines.has(ino);
}

/** The steps of one release. */
class Release {
  private freedBytes = 0;
  /** These have matched their SHA-256, and are freed by the next step. */
  private readonly matched: Unit[] = [];
  /** Their part of `ReleaseTurns.hashedBytes`. */
  private hashedBytes = 0;
  /** After the last step. Less shows that a process on some mount is staging the file. */
  private offlineBytes = 0;
  private readonly unprobed: Segment[];
  private reviewedMs: number;

  constructor(private readonly ctx: Context, private readonly stager: StageService,
    private evidence: Evidence, private readonly subject: Subject) {
    // Asking for every segment at each step behind a reader would take quadratic time.
    this.unprobed = subject.selection === null ? [...subject.record.segments] : [];
    this.reviewedMs = ctx.clock.monotonicMs();
  }

  /** @param allocatedBytes exact for a file of one step */
  async run(allocatedBytes: number): Promise<ReleaseResult> {
    // These failures leave no mark and can recur indefinitely, so their hashing is no progress.
    const discount = (): void => { this.stager.releases.hashedBytes -= this.hashedBytes; };
    const result = await this.runSteps(allocatedBytes).catch((e: unknown) => {
      if (isNoSpace(e)) discount();
      throw e;
    });
    if (result.outcome === 'uncatalogued' || result.outcome === 'unreachable') discount();
    return result;
  }

  private async runSteps(allocatedBytes: number): Promise<ReleaseResult> {
    const { ctx, stager, subject: { file, record, selection, view: { stat } } } = this;
    const whole = selection === null ? wholeUnit(ctx, this.subject.view, allocatedBytes) : null;
    const early = await this.probe(this.unprobed.splice(0, PROBES_PARALLEL)) ??
      await this.checkUnread() ??
      await this.compare(whole !== null ? [whole]
        : unitsOf(ctx, stager, file, record, selection?.filter, this.subject.skipsDiffering));
    if (early !== null) return early;
    const extents = whole !== null || selection !== null ? [] : await file.extents();
    if (await hasDataOutside(ctx, file, record, extents)) return this.conflict();
    const late = await this.free();
    if (late !== null) return late;
    if (selection === null) {
      const bytes = await releasePreallocated(file, record, extents);
      // As in `allocatedIn`, the blocks past the EOF of a dense file do not count.
      if (stat.onlineBlocks * BLOCK_BYTES < stat.size) this.count(bytes);
      ctx.stats.counters.releasedFiles += Math.sign(this.freedBytes);
    }
    return { outcome: 'released', bytes: this.freedBytes };
  }

  private async checkUnread(): Promise<Objection | null> {
    const { evidence, subject: { file, ledgers, record, selection, view } } = this;
    if (selection !== null) return null;

    const doubtful = record.segments.filter((segment) =>
      evidence.unreadOf(view, [segment], ledgers).length > 0);
    const online = await onlineSegments(file, view.stat, doubtful);
    return objectionToUnread(evidence.unreadOf(view, online, ledgers)) ?? evidence.checkMoved(view);
  }

  /** Hashes the units, and runs all steps but the last. */
  private async compare(units: AsyncIterable<Unit> | Unit[]): Promise<Objection | null> {
    const { ctx: { tuning: { segmentBytes } }, subject: { selection, view } } = this;
    let bytes = 0;
    for await (const unit of units) {
      this.offlineBytes -= unit.stagedBytes ?? 0;
      const before = totalLength([...this.matched, unit]) > segmentBytes ? await this.step() : null;
      if (before !== null) return before;
      if (!await this.hash(unit)) {
        if (this.subject.skipsDiffering === true) continue;
        return this.conflict();
      }
      this.matched.push(unit);
      bytes += unit.allocatedBytes;
      if (bytes >= (selection?.goalBytes ?? Infinity)) break;
      // Finding the next unit can wait for a target.
      const isDue = totalLength(this.matched) >= segmentBytes &&
        bytes < view.stat.onlineBlocks * BLOCK_BYTES;
      const after = isDue ? await this.step() : null;
      if (after !== null) return after;
    }
    return null;
  }

  private hash(unit: Unit): Promise<boolean> {
    const { ctx, stager: { releases }, subject: { file, selection } } = this;
    // Holes give a writer no space, and neither does a release behind a reader.
    const weight = selection === null ? Math.min(1, unit.allocatedBytes / unit.length) : 0;
    return matches(ctx, file, unit, (bytes, chunk) => {
      this.hashedBytes += Math.floor(weight * bytes);
      releases.hashedBytes += Math.floor(weight * bytes);
      unit.hasher?.update(chunk);
      return unit.hasher?.ready();
    });
  }

  private async conflict(): Promise<Objection> {
    await reportConflict(this.ctx, this.stager, this.subject.file, this.subject.record, 'release');
    return { outcome: 'refused', reason: DIFFERS };
  }

  private async step(): Promise<Objection | null> {
    if (this.matched.length === 0) return null;
    const objection = await this.free();
    if (objection !== null) return objection;
    this.offlineBytes = (await this.subject.file.stat()).offlineBlocks * BLOCK_BYTES;
    // Freed blocks can be used again only after a commit.
    await this.ctx.volume.sync();
    return this.probe(this.unprobed.splice(0));
  }

  private async free(): Promise<Objection | null> {
    const { ctx, subject: { file, record } } = this;
    const units = this.matched.splice(0);
    const objection = (units.length > 0 && this.freedBytes > 0 ? await this.review() : null) ??
      await this.probe(units) ?? await this.checkPins() ?? await this.checkRequest();
    if (objection !== null) return objection;
    for (const unit of units) {
      await file.release(unit.offset, roundUpToBlock(unit.length), record.version);
      this.count(unit.allocatedBytes);
      if (unit.hasher) await storePieces(ctx.volume, unit, unit.hasher).catch(unlessNoSpace);
    }
    this.hashedBytes = 0;
    return null;
  }

  /** The file may have been pinned during the hashing. */
  private async checkPins(): Promise<Objection | null> {
    const { ctx, subject: { file } } = this;
    const reason = whyPinned(await readPins(file), ctx.now());
    return reason === null ? null : { outcome: 'refused', reason };
  }

  /** The file's request may have got its room during the hashing, and may have ended by now. */
  private async checkRequest(): Promise<Objection | null> {
    const { ctx, subject: { file, view: before } } = this;
    if ((before.flags & STAGE_REQUESTED) === 0n) return null;

    const now = await inspect(ctx, file);
    const isWaiting = now !== null && (now.flags & STAGE_REQUESTED) !== 0n &&
      now.stat.offlineBlocks >= before.stat.offlineBlocks;
    return isWaiting ? null : BEING_STAGED;
  }

  private count(bytes: number): void {
    this.freedBytes += bytes;
    this.ctx.stats.counters.releasedBytes += bytes;
  }

  /** The targets are asked again only if their last answer is old. */
  private async probe(segments: readonly Segment[]): Promise<Objection | null> {
    const { evidence, subject: { seq, view } } = this;
    if (segments.length <= 1) return evidence.check({ view, segments, seq });
    const all = mapAhead(segments, PROBES_PARALLEL, (each) =>
      evidence.check({ view, segments: [each], seq }));
    for await (const objection of all) if (objection !== null) return objection;
    return null;
  }

  /** Whether the release should continue after a step. The whole of it can take hours. */
  private async review(): Promise<Objection | null> {
    const { ctx, subject, subject: { file } } = this;
    const view = await inspect(ctx, file);
    if (view === null) return DELETED;
    if (view.record === null || recordName(view.record) !== recordName(subject.record) ||
      view.placement.copies.join() !== subject.view.placement.copies.join() ||
      !view.placement.release) return CHANGED;
    if (await this.isInUse(view)) return USED;
    if (ctx.clock.monotonicMs() - this.reviewedMs < REVIEW_MS) return null;
    try {
      this.evidence = await Evidence.gather(ctx);
    } catch (e) {
      // That is no failure of this file.
      if (isFatal(e)) throw e;
      return { outcome: 'unreachable', reason: asScoutfsError(e).message };
    }
    if (subject.skipsDiffering === true) view.failure = null;
    const reason = await whyNotReleasable(ctx, view, this.evidence.ledgers, subject.makesRoom);
    this.reviewedMs = ctx.clock.monotonicMs();
    return reason === null ? null : { outcome: 'refused', reason };
  }

  /** A writer waits for the whole file, and so for every further step to be undone. */
  private async isInUse(view: FileView): Promise<boolean> {
    const [{ volume }, { makesRoom, selection }, { ino, stat }] = [this.ctx, this.subject, view];
    if ((await volume.waiters()).some((w) => w.ino === ino && w.needsAll === true)) return true;
    return selection === null && (isKeptForRequest(view, makesRoom) ||
      stat.offlineBlocks * BLOCK_BYTES < this.offlineBytes ||
      await volume.openFor?.(ino) === 'writing');
  }
}

export async function releaseOpen(ctx: Context, stager: StageService, file: Inode,
  evidence: Evidence, asked: Scope): Promise<ReleaseResult> {
  const row = await rowOf(ctx.volume, file, asked.selection === null ? RELEASE_PARTS : VIEW_PARTS);
  const view = inspectRow(ctx, row);
  if (view === null) return NOT_A_FILE;

  let scope = asked;
  if (asked.makesRoom && await hasUncopyableConflict(ctx, view)) {
    scope = { ...asked, selection: asked.selection ?? ALL_UNITS, skipsDiffering: true };
    view.failure = null;
  }

  const { makesRoom, selection } = scope;
  const bytes = selection === null ? allocatedIn(row) : view.stat.onlineBlocks * BLOCK_BYTES;
  const ledgers = await loadFacts(ctx, bytes === 0 ? [] : [view], evidence.ledgers);
  const result = judge(ctx, view, bytes, ledgers, makesRoom);
  if (result !== null) return result;

  // The mount decides atomically, but only after the hashing, and only for a wholly online file.
  if (selection === null && await ctx.volume.openFor?.(file.ino) === 'writing') {
    return OPEN_FOR_WRITING;
  }
  const record = view.record as FileRecord;
  const seq = mayHaveMoved(stager, view) ? await stager.lines.seqOf(file.ino) : view.stat.metaSeq;
  const subject = { file, view, record, ledgers, seq, ...scope };
  return new Release(ctx, stager, evidence, subject).run(bytes);
}

/** Marks a file that fails. @param release returns null if the file does not exist */
export async function orMark(ctx: Context, ino: bigint, release: Promise<ReleaseResult | null>):
Promise<ReleaseResult> {
  try {
    return await release ?? DELETED;
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return CHANGED;
    if (errno === 'EBUSY') return OPEN_FOR_WRITING;
    if (errno === 'ETXTBSY') return { outcome: 'refused', reason: BEING_EXECUTED };
    await markFailed(ctx, ino, 'release', e);
    return isBusy(e) ? LEASED : { outcome: 'refused', reason: message };
  }
}

/** Releases part of a file. @throws NOT_OWNER */
export function releaseSegments(ctx: Context, stager: StageService, ino: bigint,
  selection: Selection): Promise<ReleaseResult> {
  return stager.releases.run(ino, async () => {
    const evidence = await Evidence.gather(ctx);
    const scope = { selection, makesRoom: true };
    return orMark(ctx, ino,
      withOpen(ctx.volume, ino, (file) => releaseOpen(ctx, stager, file, evidence, scope)));
  });
}

/**
 * Frees blocks that differ from their copy, because an administrator has chosen the
 * copy. The caller has archived the blocks first, if their rule asks for that.
 * @param record the copy's, with a new generation; all its data is read and checked here
 * @returns false if the file has such a record already
 */
export async function releaseForKept(ctx: Context, stager: StageService, file: Inode,
  record: FileRecord): Promise<boolean> {
  await readArchived(ctx, stager, record, () => undefined);
  if (!await createRecord(file, record)) return false;
  const { size } = await file.stat();
  await file.release(0, roundUpToBlock(size), record.version, { evenIfOpen: true });
  return true;
}

/**
 * Frees the blocks of a file in a loaded dump, which other files may have used since. The caller
 * has saved those that differ from the record.
 * @param isSaved all of its online data, so that the release destroys nothing
 * @returns false unless that holds, or a target has just shown a copy that stays
 */
export async function releaseReused(pins: Pins, file: Inode, record: FileRecord, version: bigint,
  isSaved: boolean): Promise<boolean> {
  if (!await pins.pin(record) && !isSaved) return false;
  await file.release(0, roundUpToBlock(file.posix.size), version, { evenIfOpen: true });
  return true;
}
