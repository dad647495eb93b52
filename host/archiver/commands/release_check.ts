/**
 * Asks the targets for a file's data before the low-level `scoutfs release` frees it. One good copy
 * of each segment is enough, and the catalogue need not have the file yet.
 *
 * Invariant: that copy has just been probed, and read if it is doubtful (`release_reads.ts`).
 */
import type { Unread } from '../reclaim/release_reads.js';
import { ReleaseReads } from '../reclaim/release_reads.js';
import { onlineSegments } from '../reclaim/release_units.js';
import { countsForPolicy, readLedger } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { holds } from '../store/inspect.js';
import { readMoves } from '../store/moved_targets.js';
import { confirmedCopies, probeUpload } from '../store/objects.js';
import { trialTenure } from '../store/trial_volume.js';
import type { Range } from '../targets/target.js';
import type { Inode } from '../volume/volume.js';

/** @returns why a segment has no good copy, or else the copies that have to be read */
async function probeAll(ctx: Context, segments: readonly Segment[]): Promise<string | Unread[]> {
  const moves = await readMoves(ctx);
  // The check of an upload can write to the target, which a trial volume must not do.
  const isTrial = await trialTenure(ctx) !== null;
  const unread: Unread[] = [];
  for (const segment of segments) {
    const id = segment.container;
    const ledger = await readLedger(ctx.volume, id);
    const copies = ledger?.copies.filter((c) => countsForPolicy(c) && holds(c, segment)) ?? [];

    const doubts: string[] = [];
    const options = { mustLast: true, onDoubt: (doubt: string): void => { doubts.push(doubt); } };
    const good: string[] = [];
    for (const copy of await confirmedCopies(ctx, id, copies, options)) {
      if (isTrial || await probeUpload(ctx, copy) === 'good') good.push(copy.target);
    }
    if (good.length === 0) {
      return doubts[0] ?? ctx.targets.reports()[0]?.message ?? `container ${id} has no good copy`;
    }

    const doubtful = ReleaseReads.of(ctx).unreadFor(ledger, segment, good, moves);
    if (doubtful !== null) unread.push(doubtful);
  }
  return unread;
}

/** @returns null if the targets have the online data of this range */
export async function whyNoObject(ctx: Context, file: Inode, { record, stat }: FileView,
  range: Range): Promise<string | null> {
  const inRange = record?.segments.filter(({ offset, length }) =>
    offset < range.offset + range.length && range.offset < offset + length) ?? [];
  const segments = await onlineSegments(file, stat, inRange);

  let found = await probeAll(ctx, segments);
  if (typeof found !== 'string' && found.length > 0) {
    await Array.fromAsync(ReleaseReads.of(ctx).readFor(new Map([[file, found]])));
    found = await probeAll(ctx, segments);
  }
  if (typeof found === 'string') return found;

  const [unread] = found;
  return unread === undefined ? null : `its copy on ${unread.copy.target} cannot be read now`;
}
