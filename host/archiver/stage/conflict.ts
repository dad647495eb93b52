/**
 * Compares online data with its record, and keeps both sides when they differ.
 *
 * Bytes can change without a new data version: by corruption on the data device, by an overwrite
 * that a crash cut short, and by STAGE. Nothing shows which side is right, so the bytes on disk are
 * archived as the next generation, and the earlier record stays until an administrator decides
 * (`commands/resolve.ts`).
 *
 * Invariant: the mark `CONFLICT` names a record before a later one with other bytes is created.
 */
import { recycle } from '../../env/pipeline.js';
import { encodeJson } from '../../observe/archive/stored.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { isZero } from '../format/tasks.js';
import { BUSY_TEXT, isBusy } from '../state/busy.js';
import { hashFor, runsOf, storedPieces, storedRun } from '../state/piece_hashes.js';
import type { FileRecord, Segment } from '../state/record.js';
import { CONFLICT, readConflict, readRecords, recordFor, recordName } from '../state/record.js';
import type { Context } from '../store/context.js';
import { describeFile, inspect, markFailed, readRange } from '../store/inspect.js';
import type { Extent, Inode } from '../volume/volume.js';
import type { StageService } from './stage.js';
import { clip, zeroRanges } from './stage_plan.js';

export const DIFFERS = 'its contents differ from its archived copy; both are kept until '
  + "'scoutfs archive resolve --keep SIDE PATH'";

/** Called for each chunk that was read; it can slow the reader down. */
export type Pace = (bytes: number, chunk: Uint8Array) => Promise<void> | void;

export async function matches(ctx: Context, file: Inode, segment: Segment, pace?: Pace):
Promise<boolean> {
  const hash = hashFor(ctx.pipeline, segment);
  for await (const chunk of readRange(ctx, file, segment.offset, segment.length)) {
    hash.update(chunk);
    await pace?.(chunk.length, chunk);
    recycle(chunk);
    await hash.ready();
  }
  return await hash.digest() === segment.sha256;
}

/** The record states that everything outside its segments is zero. */
export async function hasDataOutside(ctx: Context, file: Inode, record: FileRecord,
  extents: readonly Extent[]): Promise<boolean> {
  for (const range of zeroRanges(record, file.posix.size)) {
    for (const { offset, length } of clip(extents, 'online', range)) {
      for await (const chunk of readRange(ctx, file, offset, length)) {
        if (!await isZero(ctx.pipeline, chunk)) return true;
        recycle(chunk);
      }
    }
  }
  return false;
}

/** Whether the segments and pieces that are wholly online differ from a record. Never stages. */
export async function differsFrom(ctx: Context, file: Inode, record: FileRecord, pace?: Pace):
Promise<boolean> {
  const extents = await file.extents();
  if (await hasDataOutside(ctx, file, record, extents)) return true;
  const isOnline = (unit: Segment): boolean => clip(extents, 'offline', unit).length === 0;
  for (const segment of record.segments) {
    if (clip(extents, 'online', segment).length === 0 && !isOnline(segment)) continue;
    const pieces = isOnline(segment) ? [segment] : await storedPieces(ctx, segment);
    for (const unit of runsOf(pieces.filter(isOnline), Infinity)) {
      const run = await storedRun(ctx, unit);
      if (run !== null && await matches(ctx, file, run, pace)) continue;
      if (!await matches(ctx, file, unit, pace)) return true;
    }
  }
  return false;
}

/** Keeps a record whose bytes the file no longer has. @throws ESTALE if a write explains that */
export async function markConflict(ctx: Context, file: Inode, record: FileRecord): Promise<void> {
  await file.sync();
  const current = recordFor(await readRecords(file), await file.stat());
  const name = recordName(record);
  if (current === null || recordName(current) !== name) throw errnoError('ESTALE');
  const { since, kept } = await readConflict(file) ?? { since: ctx.now(), kept: [] as string[] };
  if (kept.includes(name)) return;
  await file.setXattr(CONFLICT, encodeJson({ since, kept: [...kept, name] }));
  ctx.log.error(`${await describeFile(ctx.volume, file.ino)}: ${DIFFERS}`);
}

/** Marks the conflict, and has the copy pass archive the bytes on disk. @throws ESTALE */
export async function reportConflict(ctx: Context, stager: StageService, file: Inode,
  record: FileRecord, step: 'release' | 'verify'): Promise<void> {
  await markConflict(ctx, file, record);
  await markFailed(ctx, file.ino, step, errnoError('EUCLEAN', DIFFERS),
    { invalid: record, isLogged: true });
  // A copy is made of the whole file.
  await stager.recall(file.ino);
}

export type OnlineVerdict =
  /** `unchecked`: it has no online data, or no copy of its contents */
  | { outcome: 'good' | 'unchecked' }
  | { outcome: 'conflict' | 'failed'; reason: string };

/** Reads a file's online data from the data device and compares it with its record. */
export async function verifyOnline(ctx: Context, stager: StageService, ino: bigint, pace?: Pace):
Promise<OnlineVerdict> {
  try {
    await using file = await ctx.volume.open(ino);
    const view = file === null ? null : await inspect(ctx, file);
    if (file === null || view === null) return { outcome: 'unchecked' };
    const { record, stat } = view;
    if (record !== null && stat.onlineBlocks > 0) {
      await file.dropCache();
      if (await differsFrom(ctx, file, record, pace)) {
        await reportConflict(ctx, stager, file, record, 'verify');
        return { outcome: 'conflict', reason: DIFFERS };
      }
    }
    if (view.names.includes(CONFLICT)) return { outcome: 'conflict', reason: DIFFERS };
    return { outcome: record !== null && stat.onlineBlocks > 0 ? 'good' : 'unchecked' };
  } catch (e) {
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return { outcome: 'unchecked' };
    if (isBusy(e)) return { outcome: 'failed', reason: BUSY_TEXT };
    await markFailed(ctx, ino, 'verify', e);
    return { outcome: 'failed', reason: message };
  }
}
