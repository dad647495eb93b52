/**
 * Ends a conflict (`stage/conflict.ts`) in favour of the bytes on disk or of the kept copy.
 * It also accepts the bytes of a file that `adopt` could not verify (`state/unverified.ts`).
 *
 * Invariants
 *   - the bytes on disk are archived and in the catalogue first, if their rule asks for a copy
 *   - blocks are given up for the kept copy only after all of it was read with the right SHA-256
 *   - the conflict is in the catalogue before it ends, so the losing copy can be found for `keep`
 *   - the mark goes last, so an interrupted run can be repeated
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { findEarlier } from '../catalogue/earlier.js';
import { Lineage } from '../catalogue/lineage.js';
import { recordsOf, xattrMap } from '../catalogue/records.js';
import { copyNow } from '../copy/copy_now.js';
import { releaseForKept } from '../reclaim/release.js';
import { differsFrom, verifyOnline } from '../stage/conflict.js';
import type { StageService } from '../stage/stage.js';
import type { Conflict, FileRecord } from '../state/record.js';
import {
  CONFLICT, FAILED, decodeConflict, readConflict, readRecords, recordName, removeRecordsBefore,
} from '../state/record.js';
import { UNVERIFIED } from '../state/unverified.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { LedgerCache, inspect, protectionOf, readFailure } from '../store/inspect.js';
import { QUARANTINED_TEXT, isQuarantined } from '../volume/state_paths.js';
import type { Inode } from '../volume/volume.js';

export type Side = 'disk' | 'copy';

/** @param records latest first */
function keptAmong(records: readonly FileRecord[], conflict: Conflict): FileRecord | undefined {
  const kept = records.filter((record) => conflict.kept.includes(recordName(record)));
  return kept.findLast(({ version }) => version === kept[0]?.version);
}

/** The archived bytes from before the latest conflict. @throws ENOENT if there is no conflict */
export async function keptRecord(ctx: Context, file: Inode): Promise<FileRecord> {
  const conflict = await readConflict(file);
  if (conflict === null && await file.getXattr(UNVERIFIED) !== null) {
    throw errnoError('ENODATA', "its present version has no copy; use '--keep disk', or get an "
      + "archived version with 'scoutfs archive restore PATH --to NEW_PATH'");
  }
  if (conflict === null) throw errnoError('ENOENT', 'it has no conflict');
  let record = keptAmong(await readRecords(file), conflict);
  if (record === undefined) {
    await ctx.mender.restoreRecords([file.ino]);
    record = keptAmong(await readRecords(file), conflict);
  }
  if (record !== undefined) return record;
  throw errnoError('ENODATA', "the record of its kept copy is lost; use '--keep disk'");
}

/**
 * `keptRecord` for a conflict that has been resolved. Its container has had a reference until then,
 * so its `keep` has begun only at the resolution.
 * @throws ENOENT or EAGAIN
 */
export async function formerKeptRecord(ctx: Context, file: Inode): Promise<FileRecord> {
  const { store, parts } = await ctx.catalogue.retainedParts();
  const inode = { ino: Number(file.ino), crtime: (await file.stat()).crtimeNs, links: [] };
  let record = undefined as FileRecord | undefined;
  const { isCertain } = await findEarlier(Lineage.eachOnce(store, parts), [{ inode, path: null }],
    { warn: (text) => { ctx.log.warn(text); } }, (_, { inode: line }) => {
      const mark = xattrMap(line).get(CONFLICT);
      record = mark && keptAmong(recordsOf(line), decodeConflict(mark));
      return record !== undefined;
    });
  if (record !== undefined) return record;

  if (isCertain) throw errnoError('ENOENT', "it has no conflict, and has had none within 'keep'");
  throw errnoError('EAGAIN', 'it has no conflict, and the catalogue cannot be searched for a '
    + 'resolved one; try again when all targets are reachable');
}

function isNeverCopied({ placement, stat }: FileView): boolean {
  return placement.copies.length === 0 && stat.offlineBlocks === 0;
}

/** Archives the bytes on disk, unless their rule asks for no copy. */
async function archiveDisk(ctx: Context, file: Inode): Promise<FileView> {
  await ctx.state.settle(ctx.clock);
  await copyNow(ctx, [file.ino]);
  await ctx.state.settle(ctx.clock);
  await ctx.catalogue.write({ drain: true });
  const view = await inspect(ctx, file);
  if (view === null) throw errnoError('ENOENT', 'it was deleted');
  if (isNeverCopied(view) || view.stat.size === 0) return view;
  const { unusable } = await protectionOf(ctx, view, new LedgerCache(ctx));
  if (unusable === null || view.stat.onlineBlocks === 0) return view;

  const cause = view.stat.offlineBlocks === 0 ? unusable : 'the file is partly offline; stage it, '
    + "or discard those contents with 'scoutfs archive restore PATH --overwrite --released'";
  throw errnoError('EAGAIN', 'the contents on disk must be archived first, which has failed: '
    + (ctx.targets.problems()[0]?.message ?? cause));
}

/** The administrator has not decided about corruption that this command has only just found. */
async function checkNoNewConflict(file: Inode, known: Conflict): Promise<void> {
  const kept = (await readConflict(file))?.kept ?? [];
  if (kept.every((name) => known.kept.includes(name))) return;
  throw errnoError('EAGAIN', 'it has a new conflict, because its present contents do not match '
    + "their copy; save that copy with '--to FILE', compare, and resolve it again");
}

async function replaceWithKept(ctx: Context, stager: StageService, file: Inode, view: FileView,
  kept: FileRecord): Promise<void> {
  const record = { ...kept, generation: (view.record ?? kept).generation + 1 };
  const changed = errnoError('EAGAIN', 'it was changed meanwhile; run the command again');
  if (!await releaseForKept(ctx, stager, file, record)) throw changed;
  await ctx.volume.sync();
  // If this has to wait for space, the file stays released, with the right record.
  if (view.stat.onlineBlocks > 0) await stager.stageFiles([file.ino]);
  const [latest] = await readRecords(file);
  if (encodeJson(latest?.segments).compare(encodeJson(kept.segments)) !== 0 ||
    await differsFrom(ctx, file, record)) throw changed;
}

/** Removes the records that the conflict has kept, and the failure mark that names one. */
async function removeLoser(ctx: Context, file: Inode): Promise<void> {
  const view = await inspect(ctx, file);
  if (view === null) return;
  const { record } = view;
  const invalid = view.failure?.invalid;
  if (record === null) {
    // The file was emptied or needs no copy. The copy pass removes its records.
    if (invalid !== undefined) await file.removeXattr(FAILED);
    return;
  }
  if (invalid === recordName(record) && isNeverCopied(view)) {
    // No copy will replace this record, so the next comparison would find the conflict again.
    await removeRecordsBefore(file, { ...record, generation: record.generation + 1 });
  } else {
    const { unusable, lacking } = await protectionOf(ctx, view, new LedgerCache(ctx));
    if (unusable === null && lacking.length === 0) await removeRecordsBefore(file, record);
  }
  if (invalid !== undefined && await file.getXattr(invalid) === null) {
    await file.removeXattr(FAILED);
  }
}

/**
 * Removes the mark, except for kept copies of versions before the one that has won: the winner can
 * have the corruption of an earlier conflict.
 * @returns whether the mark is gone
 */
async function unmark(file: Inode, winner: FileRecord | null): Promise<boolean> {
  const conflict = await readConflict(file);
  const kept = (await readRecords(file)).filter(({ version }) => version < (winner?.version ?? 0n))
    .map(recordName).filter((name) => conflict?.kept.includes(name)).reverse();
  if (kept.length === 0) await file.removeXattr(CONFLICT);
  else await file.setXattr(CONFLICT, encodeJson({ ...conflict, kept }));
  return kept.length === 0;
}

/** @returns whether the file was unverified */
async function acceptUnverified(ctx: Context, file: Inode, side: Side): Promise<boolean> {
  if (await file.getXattr(UNVERIFIED) === null) return false;
  if (side === 'copy') await keptRecord(ctx, file);

  await file.removeXattr(UNVERIFIED);
  if ((await readFailure(file))?.step === 'copy') await file.removeXattr(FAILED);
  await ctx.volume.sync();
  return true;
}

/**
 * The caller serves this process's waiters.
 * @returns false if an earlier conflict of the file remains
 * @throws with the cause and the way out
 */
export async function resolveConflict(ctx: Context, stager: StageService, ino: bigint, side: Side):
Promise<boolean> {
  await using file = await ctx.volume.open(ino);
  const known = file && await readConflict(file);
  if (file !== null && known === null && await acceptUnverified(ctx, file, side)) return true;
  if (file === null || known === null) throw errnoError('ENOENT', 'it has no conflict');
  const paths = await ctx.volume.paths(ino);
  if (paths.length > 0 && paths.every(isQuarantined)) throw errnoError('EINVAL', QUARANTINED_TEXT);
  // The mark would keep the bytes on disk from being archived.
  if (side === 'disk') await acceptUnverified(ctx, file, side);
  const kept = side === 'copy' ? await keptRecord(ctx, file) : null;
  const checkUnwritten = async (): Promise<void> => {
    if (kept === null || kept.version === (await file.stat()).dataVersion) return;
    throw errnoError('EINVAL', 'it was written after the conflict: save the kept copy with '
      + "'--to FILE', merge the two, then use '--keep disk'");
  };
  await checkUnwritten();
  // The bytes on disk can be another user's, so they must not become a version of this file.
  if (kept !== null && await file.getXattr(UNVERIFIED) !== null) {
    throw errnoError('EINVAL', 'its contents on disk are unverified, so they cannot be archived '
      + "first; save its copy with 'scoutfs archive resolve --to FILE PATH', move FILE over it, "
      + 'and set its owner and mode');
  }
  const verdict = await verifyOnline(ctx, stager, ino);
  if (verdict.outcome === 'failed') throw errnoError('EIO', verdict.reason);
  // Also before the copy: if that fails, the next run treats the new conflict as known.
  if (kept === null) await checkNoNewConflict(file, known);
  const view = await archiveDisk(ctx, file);
  await checkUnwritten();
  if (kept === null) await checkNoNewConflict(file, known);
  if (kept !== null) await replaceWithKept(ctx, stager, file, view, kept);
  const isEnded = await unmark(file, kept);
  await removeLoser(ctx, file);
  await ctx.volume.sync();
  return isEnded;
}
