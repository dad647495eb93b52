/**
 * Releases the blocks of one file.
 *
 * Invariant: blocks are released only if
 *   - every target of the file's rule has a confirmed, good copy of them
 *   - the targets have just shown that, and have the file in their catalogue, so that any one of
 *     them can bring it back (`release_evidence.ts`)
 *   - their SHA-256, computed now, equals that of the copy. The data version is not enough
 *     (`stage/conflict.ts`).
 * Blocks that hold no data are freed with them (`prealloc.ts`).
 *
 * The invariant has two exceptions: `releaseForKept`, for `archive resolve --keep copy`, and
 * `releaseReused`, for `archive adopt`.
 */
import { asScoutfsError } from '../../observe/errors.js';
import type { Pins } from '../restore/pins.js';
import { DIFFERS, hasDataOutside, matches, reportConflict } from '../stage/conflict.js';
import { readArchived } from '../stage/read_archived.js';
import type { StageService } from '../stage/stage.js';
import { BEING_EXECUTED } from '../stage/stage.js';
import { clip } from '../stage/stage_plan.js';
import { BUSY_TEXT, isBusy } from '../state/busy.js';
import type { FileRecord, Segment } from '../state/record.js';
import { BUSY, createRecord } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { FileView, LedgerCache } from '../store/inspect.js';
import { inspect, markFailed, protectionOf } from '../store/inspect.js';
import { STAGE_REQUESTED } from '../volume/gateway.js';
import { withOpen } from '../volume/inode_batch.js';
import { InodeSnapshot } from '../volume/inode_snapshot.js';
import type { Extent, Inode } from '../volume/volume.js';
import { BLOCK_BYTES, roundUpToBlock } from '../volume/volume.js';
import { allocatedBytes, releasePreallocated } from './prealloc.js';
import type { Objection } from './release_evidence.js';
import { Evidence } from './release_evidence.js';

export type ReleaseResult = { outcome: 'released'; bytes: number } | Objection;

const DELETED: Objection = { outcome: 'refused', reason: 'it was deleted' };
export const OPEN_FOR_WRITING: Objection =
  { outcome: 'refused', reason: 'a process has it open for writing' };
const LEASED: Objection = { outcome: 'refused', reason: BUSY_TEXT, cause: 'leased' };
const BEING_WRITTEN: Objection = { outcome: 'unreachable', reason: 'it is being written' };
const BEING_STAGED: Objection = { outcome: 'unreachable', reason: 'it is waiting to be staged' };

/** Why a file must stay online; null if only hash and targets remain to be checked. */
export async function whyNotReleasable(ctx: Context, view: FileView, ledgers: LedgerCache):
Promise<string | null> {
  if (view.placement.copies.length === 0) return 'the policy makes no copy of it';
  if (!view.placement.release) return "its rule has 'release: never'";
  if (await ctx.targetFiles.has(view.ino)) return 'a target needs it for staging';
  if ((view.flags & STAGE_REQUESTED) !== 0n) return 'a stage request is pending';
  if (view.record?.version !== view.stat.dataVersion) return 'it has no copy yet';
  const { unusable, lacking } = await protectionOf(ctx, view, ledgers);
  const missing = new Set(lacking.flatMap((l) => l.targets));
  return unusable ?? (missing.size === 0 ? null : `it has no copy on ${[...missing].join(', ')}`);
}

/** Chooses the segments or pieces to release. */
export type SegmentFilter = (segment: Segment) => boolean;

/**
 * What can be hashed of a segment that has online blocks. Part of one is left by an interrupted
 * stage or release, which is completed here, and by streaming it in pieces.
 */
async function wholeUnits(ctx: Context, stager: StageService, file: Inode, segment: Segment,
  extents: readonly Extent[], filter: SegmentFilter | null): Promise<Segment[]> {
  const offline = clip(extents, 'offline', segment).reduce((sum, range) => sum + range.length, 0);
  if (offline === 0 && (filter?.(segment) ?? true)) return [segment];
  let pieces = stager.pieces.known(segment);
  if (pieces === undefined && filter?.(segment) === false) return [];
  if (pieces === undefined && offline > (await ctx.volume.space()).freeBytes) {
    const split = await stager.pieces.split(file.ino, segment);
    if (!Array.isArray(split)) return [];
    if (split.length > 1) pieces = split;
  }
  if (pieces !== undefined) {
    return pieces.filter((piece) => clip(extents, 'offline', piece).length === 0 &&
      clip(extents, 'online', piece).length > 0 && (filter?.(piece) ?? true));
  }
  const staged = await stager.stageFiles([file.ino], { container: segment.container });
  return staged.get(file.ino)?.outcome === 'done' ? [segment] : [];
}

/**
 * @returns the online segments, and the extents unless one segment is the whole file; null when
 * the file differs from its record
 */
async function checkedSegments(ctx: Context, stager: StageService, file: Inode, view: FileView,
  filter: SegmentFilter | null): Promise<{ segments: Segment[]; extents: Extent[] } | null> {
  const record = view.record as FileRecord;
  const isPlain = view.stat.offlineBlocks === 0 && record.segments[0]?.length === record.size &&
    filter === null;
  const extents = isPlain ? [] : await file.extents();
  if (await hasDataOutside(ctx, file, record, extents)) return null;
  const online: Segment[] = [];
  for (const segment of record.segments) {
    if (!isPlain && clip(extents, 'online', segment).length === 0) continue;
    for (const unit of await wholeUnits(ctx, stager, file, segment, extents, filter)) {
      if (!await matches(ctx, file, unit)) return null;
      online.push(unit);
    }
  }
  return { segments: online, extents };
}

async function releaseOpen(ctx: Context, stager: StageService, file: Inode, evidence: Evidence,
  filter: SegmentFilter | null): Promise<ReleaseResult> {
  const view = await inspect(ctx, file);
  if (view === null) return { outcome: 'refused', reason: 'it is not a regular file with a name' };
  const bytesMax = filter === null ? await allocatedBytes(file, view.stat)
    : view.stat.onlineBlocks * BLOCK_BYTES;
  if (bytesMax === 0) return { outcome: 'released', bytes: 0 };
  // A mark moves the file in the index, so it must not be tried again at once.
  if (view.failure?.step === 'release') return { outcome: 'refused', reason: view.failure.reason };
  // The catalogue's cursor may have passed it without a line. Removing the mark moves it again.
  if (view.names.includes(BUSY)) return LEASED;
  const reason = await whyNotReleasable(ctx, view, evidence.ledgers);
  if (reason !== null) return { outcome: 'refused', reason };
  // The mount decides atomically, but only after the hashing, and only for a wholly online file.
  if (filter === null && !(file instanceof InodeSnapshot) &&
    await ctx.volume.openFor?.(file.ino) === 'writing') return OPEN_FOR_WRITING;
  const record = view.record as FileRecord;
  // Staging moves a file in the index, and so does a release behind a streaming reader.
  const seq = view.stat.offlineBlocks > 0 || stager.lines.has(file.ino)
    ? await stager.lines.seqOf(file.ino) : view.stat.metaSeq;
  // Asking for every segment at each step behind a reader would take quadratic time.
  const early = await evidence.check(view, filter === null ? record.segments : [], seq);
  if (early !== null) return early;
  const checked = await checkedSegments(ctx, stager, file, view, filter);
  if (checked === null) {
    await reportConflict(ctx, stager, file, record, 'release');
    return { outcome: 'refused', reason: DIFFERS };
  }
  const { segments, extents } = checked;
  // This asks the targets again only if hashing has taken long.
  const late = await evidence.check(view, segments, seq);
  if (late !== null) return late;
  let bytes = 0;
  for (const { offset, length } of segments) {
    await file.release(offset, roundUpToBlock(length), record.version);
    bytes += roundUpToBlock(length);
  }
  if (filter === null) bytes += await releasePreallocated(file, record, extents);
  bytes = Math.min(bytes, bytesMax);
  ctx.stats.counters.releasedFiles += filter === null ? Math.sign(bytes) : 0;
  ctx.stats.counters.releasedBytes += bytes;
  return { outcome: 'released', bytes };
}

/** Marks a file that fails. @param release returns null if the file does not exist */
async function orMark(ctx: Context, ino: bigint, release: Promise<ReleaseResult | null>):
Promise<ReleaseResult> {
  try {
    return await release ?? DELETED;
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return { outcome: 'refused', reason: 'it was changed meanwhile' };
    if (errno === 'EBUSY') return OPEN_FOR_WRITING;
    if (errno === 'ETXTBSY') return { outcome: 'refused', reason: BEING_EXECUTED };
    await markFailed(ctx, ino, 'release', e);
    return isBusy(e) ? LEASED : { outcome: 'refused', reason: message };
  }
}

/** For a caller that has other files to release. */
export interface Impatient {
  /** The files whose writers wait for space. */
  readonly waitedFor: { has(ino: bigint): boolean };
}

/** A file that fails is marked. @param impatient does not wait for a stage of the file */
export function releaseFile(ctx: Context, stager: StageService, ino: bigint, evidence: Evidence,
  impatient?: Impatient): Promise<ReleaseResult> {
  const { releases } = stager;
  const task = (file: Inode): Promise<ReleaseResult> => (impatient?.waitedFor.has(ino) === true
    ? Promise.resolve(BEING_WRITTEN) : releaseOpen(ctx, stager, file, evidence, null));
  const open = async (): Promise<ReleaseResult> => await withOpen(ctx.volume, ino, task) ?? DELETED;
  // A snapshot neither stages nor blocks, so it needs no turn.
  const use = async (): Promise<ReleaseResult> => (impatient === undefined
    ? await releases.run(ino, open) : await releases.unlessBlocked(ino, open) ?? BEING_STAGED);
  return orMark(ctx, ino, evidence.inodes.use(ino, task, { readsData: true, opener: { use } }));
}

/** Releases part of a file. @throws NOT_OWNER */
export function releaseSegments(ctx: Context, stager: StageService, ino: bigint,
  filter: SegmentFilter): Promise<ReleaseResult> {
  return stager.releases.run(ino, async () => {
    const evidence = await Evidence.gather(ctx);
    return orMark(ctx, ino,
      withOpen(ctx.volume, ino, (file) => releaseOpen(ctx, stager, file, evidence, filter)));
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
 * @returns false unless a target has just shown a copy that stays
 */
export async function releaseReused(pins: Pins, file: Inode, record: FileRecord, version: bigint):
Promise<boolean> {
  if (!await pins.pin(record)) return false;
  await file.release(0, roundUpToBlock(file.posix.size), version, { evenIfOpen: true });
  return true;
}
