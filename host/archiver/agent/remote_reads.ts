/**
 * The agent's side of `stage/remote.ts`.
 *
 * Invariants
 *   - a call names only ranges of files; what is staged there comes from their present records
 *   - the agent never passes a stage on to a third host
 */
import type { Fields } from '../../observe/archive/stored.js';
import { countOf, encodeJson, fieldsOf, listOf, u64Of } from '../../observe/archive/stored.js';
import { forEachLimit } from '../../util/async.js';
import { decodePurpose } from '../stage/purpose.js';
import type { StageResult, StageService } from '../stage/stage.js';
import { DONE } from '../stage/stage.js';
import type { Need } from '../stage/stage_plan.js';
import { overlaps } from '../stage/stage_plan.js';
import { piecesOfRun, runsOf } from '../state/piece_hashes.js';
import type { Segment } from '../state/record.js';
import type { Stop } from '../stop.js';
import type { Context } from '../store/context.js';
import type { Range } from '../targets/target.js';

interface Item extends Range {
  ino: bigint;
  /** Of a file that is too large to be planned as a whole. */
  isWindow: boolean;
}

const UNLINKED: StageResult = { outcome: 'retry', cause: 'unlinked',
  reason: 'it is deleted, so a host with a drive cannot open it' };

function itemOf(value: unknown): Item {
  const [ino, offset, length, isWindow] = listOf(value, 'range');
  return { ino: u64Of(ino, 'inode'), offset: countOf(offset, 'offset'),
    length: countOf(length, 'length'), isWindow: isWindow === 1 };
}

/** Thousands of files can have the same result. */
export function replyOf(all: readonly object[]): object {
  const groups = [...Map.groupBy(all, (result) => String(encodeJson(result))).values()];
  const indexes = new Map(groups.flatMap((group, i) => group.map((result) => [result, i])));
  return { results: groups.map(([first]) => first), items: all.map((each) => indexes.get(each)) };
}

async function needsOf({ volume }: Context, stager: StageService, item: Item,
  planned: Need[] | StageResult): Promise<Need[] | StageResult> {
  if (!Array.isArray(planned)) return planned;
  if (planned.length === 0) {
    await using file = await volume.open(item.ino);
    return file === null ? UNLINKED : DONE;
  }
  const needs = planned.filter(({ segment }) => overlaps(segment, item));
  const [need] = needs;
  if (need === undefined || need.segment.length <= item.length) return needs;
  // The caller streams this segment in pieces.
  const pieces = await stager.pieces.split(item.ino, need.segment, { isForwarded: true });
  if (!Array.isArray(pieces)) return pieces;

  const parts = pieces.filter((part) => overlaps(part, item)).flatMap((part) =>
    runsOf(piecesOfRun(part).filter((piece) => overlaps(piece, item)), Infinity));
  return parts.map((segment) =>
    ({ ...need, segment, offlineBytes: Math.min(segment.length, need.offlineBytes) }));
}

export async function serveStage(ctx: Context, stager: StageService, request: Fields,
  withdrawn: Stop): Promise<object> {
  const items = listOf(request['ranges'], 'ranges').map(itemOf);
  const plans = await stager.planAll([...new Set(items.flatMap((i) => (i.isWindow ? [] : i.ino)))]);
  const planned: (Need[] | StageResult)[] = [];
  await forEachLimit([...items.entries()], ctx.tuning.fileParallel, async ([i, item]) => {
    planned[i] = await needsOf(ctx, stager, item,
      plans.get(item.ino) ?? await stager.plan(item.ino, item.offset));
  });
  const { user } = request;
  const results = await stager.stageHere(planned.filter((each) => Array.isArray(each)).flat(), {
    ...decodePurpose(request),
    ...typeof user === 'number' && { user }, isWanted: () => !withdrawn.stopped,
  });
  return replyOf(planned.map((each) => (!Array.isArray(each) ? each
    : each.map((need) => results.get(need)).find((result) => result?.outcome !== 'done') ?? DONE)));
}

export async function serveSplit(stager: StageService, request: Fields): Promise<object> {
  const f = fieldsOf(request['segment'], 'segment');
  const segment = { ...f, container: u64Of(f['container'], 'container') } as Segment;
  const pieces =
    await stager.pieces.split(u64Of(request['ino'], 'inode'), segment, { isForwarded: true });
  if (!Array.isArray(pieces)) return replyOf([pieces]);
  return replyOf([{ outcome: 'done', pieces: pieces.flatMap(piecesOfRun) }]);
}
