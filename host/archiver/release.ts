/**
 * Releases the blocks of one file.
 *
 * Invariant: blocks are released only if
 *   - every target of the file's rule has a confirmed, good copy of them
 *   - the targets have just shown that, and have the file in their catalogue, so that any one of
 *     them can bring it back (`release_evidence.ts`)
 *   - their SHA-256, computed now, equals that of the copy. The data version is not enough
 *     (`conflict.ts`).
 */
import { asScoutfsError } from '../observe/errors.js';
import { BUSY_TEXT, isBusy } from './busy.js';
import { DIFFERS, hasDataOutside, matches, reportConflict } from './conflict.js';
import type { Context } from './context.js';
import { STAGE_REQUESTED } from './gateway.js';
import type { FileView, LedgerCache } from './inspect.js';
import { inspect, markFailed, protectionOf } from './inspect.js';
import type { FileRecord, Segment } from './record.js';
import type { Evidence, Objection } from './release_evidence.js';
import type { Stager } from './stage.js';
import { clip } from './stage_plan.js';
import type { Inode } from './volume.js';
import { BLOCK_BYTES, roundUpToBlock } from './volume.js';

export type ReleaseResult = { outcome: 'released'; bytes: number } | Objection;

/** Why a file must stay online; null if only hash and targets remain to be checked. */
export async function whyNotReleasable(ctx: Context, view: FileView, ledgers: LedgerCache):
Promise<string | null> {
  if (view.placement.copies.length === 0) return 'the policy makes no copy of it';
  if (!view.placement.release) return "its rule has 'release: never'";
  if ((view.flags & STAGE_REQUESTED) !== 0n) return 'a stage request is pending';
  if (view.record?.version !== view.stat.dataVersion) return 'it has no copy yet';
  const { unusable, lacking } = await protectionOf(ctx, view, ledgers);
  const missing = new Set(lacking.flatMap((l) => l.targets));
  return unusable ?? (missing.size === 0 ? null : `it has no copy on ${[...missing].join(', ')}`);
}

/** @returns the online segments, or null when the file differs from its record */
async function checkedSegments(ctx: Context, stager: Stager, file: Inode, view: FileView,
  record: FileRecord): Promise<Segment[] | null> {
  const isPlain = view.stat.offlineBlocks === 0 && record.segments[0]?.length === record.size;
  const extents = isPlain ? [] : await file.extents();
  if (await hasDataOutside(ctx, file, record, extents)) return null;
  const online: Segment[] = [];
  for (const segment of record.segments) {
    if (!isPlain && clip(extents, 'online', segment).length === 0) continue;
    // An interrupted stage or release leaves part of a segment, which cannot be hashed.
    if (clip(extents, 'offline', segment).length > 0) {
      const staged = await stager.stageFiles([file.ino], { container: segment.container });
      if (staged.get(file.ino)?.outcome !== 'done') continue;
    }
    if (!await matches(ctx, file, segment)) return null;
    online.push(segment);
  }
  return online;
}

async function releaseOpen(ctx: Context, stager: Stager, file: Inode, evidence: Evidence):
Promise<ReleaseResult> {
  const view = await inspect(ctx, file);
  if (view === null) return { outcome: 'refused', reason: 'it is not a regular file with a name' };
  if (view.stat.onlineBlocks === 0) return { outcome: 'released', bytes: 0 };
  // A mark moves the file in the index, so it must not be tried again at once.
  if (view.failure?.step === 'release') return { outcome: 'refused', reason: view.failure.reason };
  const reason = await whyNotReleasable(ctx, view, evidence.ledgers);
  if (reason !== null) return { outcome: 'refused', reason };
  const record = view.record as FileRecord;
  const early = await evidence.check(view, record.segments);
  if (early !== null) return early;
  const segments = await checkedSegments(ctx, stager, file, view, record);
  if (segments === null) {
    await reportConflict(ctx, stager, file, record, 'release');
    return { outcome: 'refused', reason: DIFFERS };
  }
  // This asks the targets again only if hashing has taken long.
  const late = await evidence.check(view, segments);
  if (late !== null) return late;
  let bytes = 0;
  for (const { offset, length } of segments) {
    await file.release(offset, roundUpToBlock(length), record.version);
    bytes += roundUpToBlock(length);
  }
  bytes = Math.min(bytes, view.stat.onlineBlocks * BLOCK_BYTES);
  ctx.stats.counters.releasedFiles += Math.sign(bytes);
  ctx.stats.counters.releasedBytes += bytes;
  return { outcome: 'released', bytes };
}

/** A file that fails is marked. */
export async function releaseFile(ctx: Context, stager: Stager, ino: bigint, evidence: Evidence):
Promise<ReleaseResult> {
  try {
    await using file = await ctx.volume.open(ino);
    if (file === null) return { outcome: 'refused', reason: 'it was deleted' };
    return await releaseOpen(ctx, stager, file, evidence);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return { outcome: 'refused', reason: 'it was changed meanwhile' };
    await markFailed(ctx, ino, 'release', e);
    return { outcome: 'refused', reason: isBusy(e) ? BUSY_TEXT : message };
  }
}
