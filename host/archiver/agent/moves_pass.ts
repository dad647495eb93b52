/**
 * Finds renamed directories (`copy/places.ts`) with a cursor that has no delay, and brings those of
 * their files that need a copy in front of the copy cursor again.
 *
 * Invariant: a directory gets its new place only after all files below it were judged, and that
 * place was read before. A file with names in several such directories is then judged once.
 */
import { forEachLimit, inBatches } from '../../util/async.js';
import { copyNow } from '../copy/copy_now.js';
import { Places, filesBelow, movesCursor } from '../copy/places.js';
import type { OnError } from '../copy/plan_copy.js';
import { inspectAll, planAll } from '../copy/plan_copy.js';
import { markBusy } from '../state/busy.js';
import { Cursor, endOf, shareOf } from '../state/cursor.js';
import type { Context } from '../store/context.js';
import { LedgerCache, markFailed } from '../store/inspect.js';
import { withOpen } from '../volume/row_pages.js';
import type { Link, Position } from '../volume/volume.js';

export class MovesPass {
  private readonly cursor: Cursor;

  constructor(private readonly ctx: Context) {
    this.cursor = new Cursor(ctx.volume, ctx.state, 'moves', ctx.policyId);
  }

  /** Call it before any file is judged under the policy. */
  async start(): Promise<void> {
    const { positions, isStored } = await movesCursor(this.ctx);
    if (isStored) return;
    await this.ctx.checkPolicy();
    await this.cursor.store(positions);
  }

  /** @returns whether any directory had moved */
  async run(shares: readonly number[], committedSeq: bigint): Promise<boolean> {
    const { ctx, cursor } = this;
    await using places = await Places.open(ctx);
    if (places === null) return false;
    await cursor.assign(shares);
    let found = 0;
    for await (const batch of inBatches(cursor.ahead(committedSeq), ctx.tuning.batchFiles)) {
      found += await this.visit(places, batch);
      await cursor.advance(batch.at(-1) as Position, true);
    }
    await cursor.advance(endOf(committedSeq), false);
    // A directory that keeps changing stays ahead of the committed sequence number.
    const recent = ctx.volume.recentInodes(committedSeq);
    for await (const batch of inBatches(recent, ctx.tuning.batchFiles)) {
      found += await this.visit(places, batch.filter(({ ino }) => shares.includes(shareOf(ino))));
    }
    return found > 0;
  }

  private async visit(places: Places, batch: readonly Position[]): Promise<number> {
    const { ctx } = this;
    const moved = new Map<bigint, Link>();
    for await (const { at: { ino }, link } of places.moves(ctx, batch)) {
      ctx.stop.check();
      if (link === null) continue;
      await places.enterAncestors(await ctx.volume.links(ino));
      moved.set(ino, link);
    }

    const judged = new Set<bigint>();
    for (const [ino, link] of moved) {
      await this.judgeFiles(ino, judged);
      await places.settle(ino, link);
    }
    return moved.size;
  }

  private async judgeFiles(dir: bigint, visited: Set<bigint>): Promise<void> {
    const { ctx } = this;
    const ledgers = new LedgerCache(ctx);
    const fail: OnError = (ino, e) => markFailed(ctx, ino, 'copy', e, { once: true });
    const untouchable: bigint[] = [];
    for await (const page of filesBelow(ctx, dir, { visited })) {
      ctx.stop.check();
      const files = await inspectAll(ctx, page, fail);
      await planAll(ctx, files, ledgers, fail);

      const due = files.filter(({ plan }) => plan !== null && typeof plan !== 'string');
      await forEachLimit(due, ctx.tuning.fileParallel, async ({ row: { ino, stat } }) => {
        if (stat.retention) untouchable.push(ino);
        else await withOpen(ctx.volume, ino, (f) => f.touch()).catch((e: unknown) => fail(ino, e));
      });
      if (untouchable.length >= ctx.tuning.batchFiles) await this.copy(untouchable.splice(0));
    }
    await this.copy(untouchable);
  }

  private async copy(inos: readonly bigint[]): Promise<void> {
    const { ctx } = this;
    if (inos.length === 0 || (await copyNow(ctx, inos)).size === 0) return;
    // A target is unavailable. The mark brings these files in front of the copy cursor.
    for (const ino of inos) await markBusy(ctx.volume, ino);
  }
}
