/**
 * Requests thaws for data that is fetched later, and determines how far ahead that may be.
 *
 * Invariant: it thaws only the copy that `fetch.ts` would thaw, and transfers no data.
 */
import { forEachLimit } from '../../util/async.js';
import type { TargetSpec } from '../policy/policy.js';
import { DEFAULT_THAW } from '../policy/thaw.js';
import type { Copy } from '../state/ledger.js';
import { isReadable, readLedger } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import { ignoreUnlessFatal } from '../stop.js';
import { unlessMissing } from '../targets/target.js';
import { DAY_MS, SECOND_MS } from '../tuning.js';
import type { Inode } from '../volume/volume.js';
import type { Context } from './context.js';
import type { Fetcher } from './fetch.js';
import { holds } from './inspect.js';

/** A window is transferred in this part of its lifetime. The rest allows for outages. */
const LIFETIME_SHARE = 1 / 3;

/** The most data that may be thawed ahead of transfers with this throughput. */
export function thawWindowBytes({ thaw = DEFAULT_THAW, limit = Infinity }:
Pick<TargetSpec, 'thaw' | 'limit'>, bytesPerSec: number): number {
  return thaw.windowBytes ??
    Math.min(limit, bytesPerSec) * LIFETIME_SHARE * thaw.days * DAY_MS / SECOND_MS;
}

export async function isOnline(file: Inode, segment: Segment): Promise<boolean> {
  const { onlineBlocks, offlineBlocks } = await file.stat();
  if (offlineBlocks === 0 || onlineBlocks === 0) return offlineBlocks === 0;
  return !(await file.extents(segment)).some(({ state, offset, length }) => state === 'offline' &&
    offset < segment.offset + segment.length && offset + length > segment.offset);
}

async function thawSegment(ctx: Context, fetcher: Fetcher, segment: Segment & { ino: bigint }):
Promise<void> {
  await using file = await ctx.volume.open(segment.ino);
  if (file === null || await isOnline(file, segment)) return;
  let cold: Copy | undefined;
  for (const copy of fetcher.ordered(await readLedger(ctx.volume, segment.container))) {
    const target = ctx.targets.get(copy.target);
    const downMs = ctx.now() - (target.problem('read')?.since ?? Infinity);
    if (!isReadable(copy) || !holds(copy, segment) || downMs >= ctx.tuning.thawPollMs) continue;
    // The ledger does not show yet that an object is missing, or cold by a lifecycle rule.
    const stat = await target.io.stat(copy.key).catch(unlessMissing);
    if (stat?.state === 'cold') cold ??= { ...copy, cold: true };
    else if (stat !== null) return;
  }
  if (cold !== undefined) await fetcher.whyUnreadable(ctx.targets.get(cold.target), cold, true);
}

/** Ignores errors: the fetch meets them again, and reports them for its files. */
export function thawAhead(ctx: Context, fetcher: Fetcher,
  segments: readonly (Segment & { ino: bigint })[]): Promise<void> {
  return forEachLimit(segments, ctx.tuning.fileParallel, async (segment) => {
    ctx.stop.check();
    await thawSegment(ctx, fetcher, segment).catch(ignoreUnlessFatal);
  });
}
