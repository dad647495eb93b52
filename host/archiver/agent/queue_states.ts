/**
 * Why a file is not online yet, from this agent's transfers and the result of its last attempt.
 *
 * Invariant: an estimate comes only from the measured rate of transfers of that file.
 */
import type { QueueState } from '../../observe/archive/queue.js';
import type { StageResult } from '../stage/stage.js';
import type { Context } from '../store/context.js';
import { parseObstacle } from '../store/fetch.js';
import type { Transfer, Transfers, Wanted } from '../store/transfers.js';
import { UNWANTED_TEXT } from '../store/transfers.js';
import { withOpen } from '../volume/row_pages.js';
import { BLOCK_BYTES } from '../volume/volume.js';

const PHASES = ['reading', 'sent', 'elsewhere', 'queued'];
/** A younger transfer has no rate yet, and may be a retry that meets the same obstacle. */
const SETTLED_MS = 1000;

function obstacleOf(result: StageResult | undefined): QueueState | null {
  if (result === undefined || result.outcome === 'done' || result.reason === UNWANTED_TEXT) {
    return null;
  }
  const { cause, reason: detail, waitsFor = [] } = result;
  if (cause === 'data full') return { reason: 'data_full' };
  if (cause === 'metadata full') return { reason: 'metadata_full' };

  // Cold copies are tried last.
  const obstacles = waitsFor.map(parseObstacle);
  const obstacle = obstacles.findLast(({ isObject }) => isObject) ?? obstacles[0];
  const target = obstacle?.target;
  if (cause === 'thawing') return { reason: 'thawing', target };
  if (obstacle === undefined) return { target, detail, reason: 'retrying' };
  return { target, detail, reason: obstacle.isObject ? 'object_unavailable' : 'target_down' };
}

/** Processes come before requests, and users take turns except on tape. */
function positionsOf(all: Iterable<Transfer>): Map<Transfer, number> {
  const queues = Map.groupBy([...all].filter(({ phase }) => phase === 'queued'), (t) => t.target);
  return new Map([...queues].flatMap(([{ spec }, queue]) =>
    [...Map.groupBy(queue, ({ turn }) => (spec.sequential ? undefined : turn.user)).values()]
      .flatMap((own) => own.map((transfer, round) =>
        ({ transfer, rank: round + (transfer.turn.urgent === true ? 0 : queue.length) })))
      .sort((a, b) => a.rank - b.rank).map(({ transfer }, i) => [transfer, i + 1] as const)));
}

export class QueueStates {
  private readonly positions: Map<Transfer, number>;
  private readonly byIno: Map<bigint | undefined, (Wanted & { transfer: Transfer })[]>;

  /** @param inos the files that `of` will be called for */
  constructor(private readonly ctx: Context, { all }: Transfers, inos: ReadonlySet<bigint>) {
    this.positions = positionsOf(all);
    this.byIno = Map.groupBy([...all].flatMap((transfer) => transfer.items
      .filter(({ ino = 0n }) => inos.has(ino)).map((item) => ({ ...item, transfer }))),
    ({ ino }) => ino);
  }

  /** @param offset of the block that is needed; null for the whole file */
  async of(ino: bigint, offset: number | null, last: StageResult | undefined): Promise<QueueState> {
    const { positions } = this;
    const transfers = (this.byIno.get(ino) ?? [])
      .filter(({ segment: s }) =>
        offset === null || (s.offset <= offset && offset < s.offset + s.length))
      .map(({ transfer }) => transfer)
      .sort((a, b) => PHASES.indexOf(a.phase) - PHASES.indexOf(b.phase) ||
        (positions.get(a) ?? 0) - (positions.get(b) ?? 0));
    const [[first], obstacle] = [transfers, obstacleOf(last)];
    if (first === undefined) return obstacle ?? { reason: 'pending' };
    const { phase, target: { name: target, spec } } = first;
    if (first.isStalled) return { reason: 'target_stalled', target };
    if (phase === 'reading') {
      return { reason: phase, target, remainingMs: await this.estimate(ino, offset, transfers) };
    }
    const isRetry = this.ctx.clock.monotonicMs() - first.queuedMs < SETTLED_MS ||
      (obstacle?.reason === 'target_down' && first.target.problem('read') !== null &&
        phase !== 'elsewhere');
    if (obstacle !== null && isRetry) return obstacle;
    if (phase !== 'sent') return { reason: phase, target, position: positions.get(first) };
    return { reason: spec.sequential ? 'tape' : 'requested', target };
  }

  private async estimate(ino: bigint, offset: number | null, transfers: readonly Transfer[]):
  Promise<number | undefined> {
    const nowMs = this.ctx.clock.monotonicMs();
    let [bytes, doneBytes, bytesPerMs] = [0, 0, 0];
    for (const transfer of new Set(transfers)) {
      if (transfer.phase !== 'reading' || nowMs - transfer.firstByteMs < SETTLED_MS) continue;
      bytes += transfer.bytes;
      doneBytes += transfer.doneBytes;
      bytesPerMs += transfer.doneBytes / (nowMs - transfer.firstByteMs);
    }
    if (bytesPerMs === 0) return undefined;
    const stat = offset !== null ? null
      : await withOpen(this.ctx.volume, ino, (file) => file.stat()).catch(() => null);
    const totalBytes = Math.max(bytes, (stat?.offlineBlocks ?? 0) * BLOCK_BYTES);
    return Math.round(Math.max(0, totalBytes - doneBytes) / bytesPerMs);
  }
}
