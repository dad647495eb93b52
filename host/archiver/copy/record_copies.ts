/**
 * Gives files the records of their confirmed copies.
 *
 * Order of the steps
 *   1. enter the files in the journal
 *   2. for each, set the references and then the record
 *   3. remove that file's earlier records, if the new one has all its copies
 *
 * Invariant: a record with other bytes never replaces one of the same data; that is a conflict.
 */
import { forEachLimit } from '../../util/async.js';
import { totalLength } from '../format/segments.js';
import { differsFrom, markConflict } from '../stage/conflict.js';
import type { FileRecord, Segment } from '../state/record.js';
import {
  FAILED, createRecord, hasSameBytes, readRecords, removeRecordsBefore, removeReferences,
  xattrsBeforeIn, xattrsOfRecord,
} from '../state/record.js';
import type { Context } from '../store/context.js';
import { markFailed } from '../store/inspect.js';
import { changeAll } from '../volume/change_all.js';
import type { Row } from '../volume/row.js';
import { rowPages } from '../volume/row_pages.js';
import type { Inode, XattrChange } from '../volume/volume.js';
import type { Queued } from './candidate.js';
import type { Copied, CopyLines } from './copy_lines.js';
import { noteCopy } from './repeats.js';
import { trimAutomatic } from './trim.js';

/** All segments of a file. */
export interface Confirmed {
  file: Queued;
  segments: Segment[];
  /** Every target of the rule has them. */
  isComplete: boolean;
}

interface Recording extends Copied {
  ino: bigint;
  isComplete: boolean;
  /** Null if it takes single calls. */
  change: XattrChange | null;
  isCreated: boolean;
}

function recordingOf({ file, segments, isComplete }: Confirmed, startMs: number): Recording {
  const { ino, version, generation, size, dataSeq, mtimeNs, earlier } = file;
  const record = { version, generation, size, dataSeq, mtimeNs, segments,
    inconsistentMs: file.isChanging ? startMs : earlier?.inconsistentMs };
  const xattrs = xattrsOfRecord(record);
  // A first record replaces nothing, so it needs no row.
  const isFirst = earlier === null && !file.hasLeftovers && !file.isChanging;
  const change = isFirst ? { ino, dataVersion: version, set: xattrs } : null;
  return { ino, file, record, xattrs, isComplete, change, isCreated: false };
}

/** Steps 2 and 3 in one transaction. @returns null if only single calls can do them */
function replacementOf(row: Row, { file, record, xattrs, isComplete }: Recording):
XattrChange | null {
  const { earlier, hasLeftovers } = file;
  if (earlier !== null && !hasSameBytes(earlier, record)) return null;

  const remove = hasLeftovers ? xattrsBeforeIn(row, record, isComplete, [record]) : [];
  if (hasLeftovers && row.xattrs.has(FAILED)) remove.push(FAILED);
  return { set: xattrs, remove, ...row.expected };
}

async function disagrees(ctx: Context, file: Inode, record: FileRecord, earlier: FileRecord):
Promise<boolean> {
  const textOf = ({ segments }: FileRecord, key: 'length' | 'sha256'): string =>
    segments.map((s) => `${s.offset} ${s[key]}`).join();
  if (textOf(record, 'length') !== textOf(earlier, 'length')) {
    return differsFrom(ctx, file, earlier);
  }
  return textOf(record, 'sha256') !== textOf(earlier, 'sha256');
}

function count({ stats: { counters } }: Context, recording: Recording): void {
  recording.isCreated = true;
  counters.copiedFiles++;
  counters.copiedBytes += totalLength(recording.record.segments);
}

/** Steps 2 and 3 with single calls. */
async function recordOpen(ctx: Context, recording: Recording): Promise<void> {
  const { ino, file: { earlier, hasLeftovers }, record, isComplete } = recording;
  await using file = await ctx.volume.open(ino);
  if (file === null) return;

  if (earlier !== null && await disagrees(ctx, file, record, earlier)) {
    await markConflict(ctx, file, earlier);
  }
  if (!await createRecord(file, record)) {
    // Another agent was faster. Its record can name the segments that both have resumed.
    await removeReferences(file, record, await readRecords(file));
    return;
  }
  count(ctx, recording);

  if (!hasLeftovers) return;
  await removeRecordsBefore(file, record, isComplete);
  await file.removeXattr(FAILED);
}

/** @param startMs when the copies began */
export async function recordAll(ctx: Context, lines: CopyLines, startMs: number,
  copies: readonly Confirmed[]): Promise<void> {
  const all = copies.map((copy) => recordingOf(copy, startMs));
  await lines.store(all);
  for (const { file } of copies) file.isRecorded = true;

  const { volume, tuning: { fileParallel } } = ctx;
  await forEachLimit(all.filter(({ file }) => file.hasTail), fileParallel,
    ({ ino, file }) => trimAutomatic(volume, ino, file.version));

  const replacing = all.filter(({ change }) => change === null);
  for await (const page of rowPages(ctx, replacing, { batchOnly: true })) {
    // The single calls show an error.
    for (const read of page) read.item.change = read.tryJudge(replacementOf);
  }

  await changeAll(ctx, all.filter(({ change }) => change !== null), {
    batch: (calls, some) => calls.record(some.map(({ change }) => change as XattrChange)),
    onBatched: (recording) => { count(ctx, recording); },
  });
  // One queue for all single calls, so that a file with a held inode lock delays no other.
  await forEachLimit(all.filter(({ isCreated }) => !isCreated), fileParallel, (recording) =>
    recordOpen(ctx, recording).catch((e: unknown) => markFailed(ctx, recording.ino, 'copy', e)));

  for (const { file, record, isCreated } of replacing) {
    if (isCreated) await noteCopy(ctx, file, totalLength(record.segments));
  }
}
