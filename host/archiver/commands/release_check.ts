/**
 * Asks the targets for a file's data before the low-level `scoutfs release` frees it.
 *
 * Invariant: the file passes the checks of `reclaim/release_evidence.ts`, with two exceptions
 *   - one target with a good copy of each segment is enough
 *   - the catalogue may lag: the release of one range would otherwise prevent that of the next
 */
import type { Objection } from '../reclaim/release_evidence.js';
import { Evidence, objectionToUnread } from '../reclaim/release_evidence.js';
import { ReleaseReads } from '../reclaim/release_reads.js';
import { onlineSegments } from '../reclaim/release_units.js';
import { countsForPolicy } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { FileView } from '../store/inspect.js';
import { holds } from '../store/inspect.js';
import type { Range } from '../targets/target.js';
import type { Inode } from '../volume/volume.js';

const withCopies = (view: FileView, copies: string[]): FileView =>
  ({ ...view, placement: { ...view.placement, copies } });

/** @returns the targets that pass with this segment, or why none does */
async function goodTargets(ctx: Context, evidence: Evidence, view: FileView, segment: Segment):
Promise<string[] | Objection> {
  const id = segment.container;
  const copies = (await evidence.ledgers.get(id))?.copies ?? [];
  const good: string[] = [];
  let first: Objection | undefined;
  for (const { target } of copies.filter((c) => countsForPolicy(c) && holds(c, segment))) {
    if (ctx.targets.find(target) === undefined) continue;

    const claim = { view: withCopies(view, [target]), segments: [segment], seq: 0n };
    const objection = await evidence.check(claim);
    if (objection === null || objection.outcome === 'uncatalogued') good.push(target);
    else first ??= objection;
  }
  return good.length > 0 ? [...new Set(good)]
    : first ?? { outcome: 'refused', reason: `container ${id} has no good copy` };
}

async function objectionTo(ctx: Context, file: FileView, segments: readonly Segment[]):
Promise<Objection | null> {
  const evidence = await Evidence.gather(ctx);
  const ledgers = await evidence.ledgers.load([file]);
  const unread = [];
  for (const segment of segments) {
    const good = await goodTargets(ctx, evidence, file, segment);
    if (!Array.isArray(good)) return good;

    const view = withCopies(file, good);
    const objection = evidence.checkMoved(view);
    if (objection !== null) return objection;
    unread.push(...evidence.unreadOf(view, [segment], ledgers));
  }
  return objectionToUnread(unread);
}

/** @returns null if the targets have the online data of this range @throws NOT_OWNER */
export async function whyNoObject(ctx: Context, file: Inode, view: FileView, range: Range):
Promise<string | null> {
  const inRange = view.record?.segments.filter(({ offset, length }) =>
    offset < range.offset + range.length && range.offset < offset + length) ?? [];
  const segments = await onlineSegments(file, view.stat, inRange);

  const objection = await objectionTo(ctx, view, segments);
  if (objection?.unread === undefined) return objection?.reason ?? null;

  await Array.fromAsync(ReleaseReads.of(ctx).readFor(new Map([[file, objection.unread]])));
  return (await objectionTo(ctx, view, segments))?.reason ?? null;
}
