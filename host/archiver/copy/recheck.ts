/**
 * Finds the copies whose file a crash has changed since it was read.
 *
 * Until a version has a record, a mount overwrites it without making the next version durable
 * first. If that mount dies, the file has other bytes and the same version. A record of the bytes
 * from before would make every mount refuse the file.
 *
 * Invariant: a segment gets into a record only if no mount has come or gone since it was read, or
 * if the file has just matched it again.
 */
import { errnoError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { firstOfGroup, groupOf } from '../catalogue/ino_set.js';
import { matches } from '../stage/conflict.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import { markFailed } from '../store/inspect.js';
import type { Inode } from '../volume/volume.js';
import type { Queued } from './candidate.js';
import type { Confirmed } from './record_copies.js';

const CHANGED = 'its data has changed during the copy without a new version, as after the crash of '
  + "a writer's mount; the agent or 'scoutfs archive copy PATH' copies it again";

/** @param before `Volume.membership` from before the files were read */
async function mayHaveCrashed(ctx: Context, before: string | null, copies: readonly Confirmed[]):
Promise<boolean> {
  // A dead mount is removed only after it was fenced. Taking the files' locks waits for that.
  const groups = new Set(copies.map(({ file }) => groupOf(Number(file.ino))));
  await forEachLimit([...groups], ctx.tuning.fileParallel, async (group) => {
    const lastIno = firstOfGroup(group + 1) - 1;
    await ctx.volume.allocatedInos(BigInt(lastIno));
  });
  return before === null || before !== await ctx.volume.membership();
}

/** No mount checks an earlier version, and a file that was released has a record already. */
async function isCurrent(file: Inode, { version }: Queued): Promise<boolean> {
  const { dataVersion, offlineBlocks } = await file.stat();
  return dataVersion === version && offlineBlocks === 0;
}

/** @throws EUCLEAN if the file differs from one of the segments */
async function compare(ctx: Context, c: Queued, segments: readonly Segment[]): Promise<void> {
  await using file = await ctx.volume.open(c.ino);
  for (const segment of segments) {
    if (file === null || !await isCurrent(file, c)) return;
    if (await matches(ctx, file, segment)) continue;
    if (await isCurrent(file, c)) throw errnoError('EUCLEAN', CHANGED);
  }
}

/**
 * Marks the files that differ from their copies as failed.
 * @param before `Volume.membership` from before the files were read
 * @param resumed the segments that an earlier attempt has read
 * @returns the other copies
 */
export async function recheck(ctx: Context, before: string | null, copies: readonly Confirmed[],
  resumed: ReadonlySet<Segment> = new Set()): Promise<Confirmed[]> {
  if (copies.length === 0) return [];
  const checksAll = await mayHaveCrashed(ctx, before, copies);
  if (!checksAll && resumed.size === 0) return [...copies];

  const good = new Set(copies);
  await forEachLimit(copies, ctx.tuning.fileParallel, async (copy) => {
    try {
      await compare(ctx, copy.file, copy.segments.filter((s) => checksAll || resumed.has(s)));
    } catch (e) {
      good.delete(copy);
      await markFailed(ctx, copy.file.ino, 'copy', e);
    }
  });
  return [...good];
}
