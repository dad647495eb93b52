/**
 * Releases the blocks of one file.
 *
 * Invariant: blocks are released only if
 *   - every target of the file's rule has a confirmed, good copy of them
 *   - their SHA-256, computed now, equals that of the copy. The data version is not enough: an
 *     overwrite before a crash, and STAGE by the file's owner, change bytes and keep the version.
 *   - the catalogue has the file as it is now, so that the targets alone can bring it back
 */
import { createHash } from 'node:crypto';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { Context } from './context.js';
import { STAGE_REQUESTED } from './gateway.js';
import type { FileView, LedgerCache } from './inspect.js';
import { inspect, markFailed, protectionOf, readRange } from './inspect.js';
import type { FileRecord, Segment } from './record.js';
import type { Stager } from './stage.js';
import { clip, uncovered } from './stage_plan.js';
import type { Extent, Inode } from './volume.js';
import { BLOCK_BYTES, roundUpToBlock } from './volume.js';

export interface Coverage {
  covers(ino: bigint, metaSeq: bigint): boolean;
}

export type ReleaseResult =
  | { outcome: 'released'; bytes: number }
  /** `uncatalogued` goes away with the next catalogue part. */
  | { outcome: 'refused' | 'uncatalogued'; reason: string };

/** Why a file must stay online; null if only hash and catalogue remain to be checked. */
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

async function matches(ctx: Context, file: Inode, segment: Segment): Promise<boolean> {
  const hash = createHash('sha256');
  for await (const chunk of readRange(ctx, file, segment.offset, segment.length)) {
    hash.update(chunk);
  }
  return hash.digest('hex') === segment.sha256;
}

/** The record states that everything outside its segments is zero. */
async function hasDataOutside(ctx: Context, file: Inode, record: FileRecord,
  extents: readonly Extent[]): Promise<boolean> {
  for (const range of uncovered(record.segments, record.size)) {
    for (const { offset, length } of clip(extents, 'online', range)) {
      for await (const chunk of readRange(ctx, file, offset, length)) {
        if (chunk.some((byte) => byte !== 0)) return true;
      }
    }
  }
  return false;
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

async function releaseOpen(ctx: Context, stager: Stager, file: Inode, ledgers: LedgerCache,
  coverage: Coverage): Promise<ReleaseResult> {
  const view = await inspect(ctx, file);
  if (view === null) return { outcome: 'refused', reason: 'it is not a regular file with a name' };
  if (view.stat.onlineBlocks === 0) return { outcome: 'released', bytes: 0 };
  // A mark moves the file in the index, so it must not be tried again at once.
  if (view.failure?.step === 'release') return { outcome: 'refused', reason: view.failure.reason };
  const reason = await whyNotReleasable(ctx, view, ledgers);
  if (reason !== null) return { outcome: 'refused', reason };
  if (!coverage.covers(view.ino, view.stat.metaSeq)) {
    return { outcome: 'uncatalogued', reason: 'the catalogue does not have its last change yet' };
  }
  const record = view.record as FileRecord;
  const segments = await checkedSegments(ctx, stager, file, view, record);
  if (segments === null) {
    if ((await file.stat()).dataVersion !== record.version) throw errnoError('ESTALE');
    const differs = errnoError('EUCLEAN', 'its contents differ from its copy; copying it again');
    await markFailed(ctx, view.ino, 'release', differs, { invalid: record });
    await stager.stageFiles([view.ino]);
    return { outcome: 'refused', reason: differs.message };
  }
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

/** The caller has checked ownership and policy. A file that fails is marked. */
export async function releaseFile(ctx: Context, stager: Stager, ino: bigint, ledgers: LedgerCache,
  coverage: Coverage): Promise<ReleaseResult> {
  try {
    await using file = await ctx.volume.open(ino);
    if (file === null) return { outcome: 'refused', reason: 'it was deleted' };
    return await releaseOpen(ctx, stager, file, ledgers, coverage);
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return { outcome: 'refused', reason: 'it was changed meanwhile' };
    await markFailed(ctx, ino, 'release', e);
    return { outcome: 'refused', reason: message };
  }
}
