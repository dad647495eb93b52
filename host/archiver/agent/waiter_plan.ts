/**
 * Plans the stage for a blocked process, and decides whether it gets a range or the whole file.
 *
 * It gets a range if the policy says `recall: range`, or if the file is streamed anyway. A writer,
 * a copy, tape, cold storage and a copy without piece hashes always need the whole file.
 */
import type { StageResult, StageService } from '../stage/stage.js';
import type { Need } from '../stage/stage_plan.js';
import { needsPieces } from '../state/piece_hashes.js';
import type { Context } from '../store/context.js';
import type { Waiter } from '../volume/volume.js';
import { roundUpToBlock } from '../volume/volume.js';
import { fileWindowSizes } from './read_ahead.js';
import { isWholeFileHint, needsStreaming } from './streaming.js';

export interface WaiterPlan {
  needs: Need[];
  /** The one that the process is blocked on. */
  need?: Need | undefined;
  /** Set if the file cannot be planned. */
  result?: StageResult;
  /** The needs are single pieces, of which the process gets only what it reads. */
  isRanged: boolean;
}

async function planAt(ctx: Context, stager: StageService, { ino, offset }: Waiter,
  isRanged: boolean): Promise<WaiterPlan> {
  const inPiecesBytes = 2 * fileWindowSizes(ctx.tuning).maxBytes;
  const needs = await stager.plan(ino, isRanged ? { offset, inPiecesBytes } : offset);
  if (!Array.isArray(needs)) return { needs: [], result: needs, isRanged: false };

  const need = needs.find(({ segment }) =>
    segment.offset <= offset && offset < roundUpToBlock(segment.offset + segment.length));
  return { needs, need, isRanged };
}

/** @returns null if the process cannot get a range */
async function planRange(ctx: Context, stager: StageService, waiter: Waiter):
Promise<WaiterPlan | null> {
  const plan = await planAt(ctx, stager, waiter, true);
  const { need } = plan;
  if (need === undefined) return plan;

  const isSmall = !needsPieces(need.segment.length, ctx.tuning);
  if (isSmall && need.segment.length === need.fileSize) return { ...plan, isRanged: false };
  if (need.within === undefined && !isSmall) return null;

  return await stager.fetcher.hasRandomAccess(need.segment) ? plan : null;
}

/** @param mayRange the agent serves the mount's applications */
export async function planForWaiter(ctx: Context, stager: StageService, waiter: Waiter,
  mayRange: boolean): Promise<WaiterPlan> {
  const isOwn = ctx.reading.get(waiter.ino)?.some(({ offset, length }) =>
    offset <= waiter.offset && waiter.offset < offset + length) === true;
  const isReader = mayRange && waiter.needsAll !== true && !isOwn;
  const wantsRange = ctx.policy.recall === 'range';
  const ranged = isReader && wantsRange ? await planRange(ctx, stager, waiter) : null;
  if (ranged !== null) return ranged;

  const whole = await planAt(ctx, stager, waiter, false);
  const { need } = whole;
  if (!isReader || wantsRange || need === undefined) return whole;
  if (!needsPieces((need.within ?? need.segment).length, ctx.tuning)) return whole;

  const isStreamed = !isWholeFileHint(waiter, need, ctx) &&
    needsStreaming(need, whole.needs, await ctx.volume.space());
  return isStreamed ? await planRange(ctx, stager, waiter) ?? whole : whole;
}
