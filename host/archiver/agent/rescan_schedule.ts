/**
 * When the rescan of `copy_pass.ts` starts, how fast it runs, and how far it is.
 *
 * After a change of rules or targets, files may be waiting for a copy, so it runs at full speed.
 * The periodic rescan is only a safeguard, and keeps to `tuning.rescanInodesPerSec`.
 */
import { isOlder } from '../../observe/archive/stored.js';
import { endPass, forecastPass, reportPass } from '../passes.js';
import type { Cursor } from '../state/cursor.js';
import { START, earliest, endOf, later, readCursor, shareOf } from '../state/cursor.js';
import { STATE } from '../state/keys.js';
import type { Rescan } from '../state/rescan.js';
import { epochOf, placementIdOf, readRescan } from '../state/rescan.js';
import type { Context } from '../store/context.js';
import { SECOND_MS } from '../tuning.js';
import { sampleIndex } from '../volume/index_sample.js';
import { isBefore } from '../volume/volume.js';

export class RescanSchedule {
  private readonly intervalMs: number;
  /** In inodes, for one rescan and one set of shares. */
  private progress: { key: string; done: number; total: number } | null = null;

  constructor(private readonly ctx: Context) {
    this.intervalMs = ctx.policy.rescanMs ?? ctx.tuning.rescanMs;
  }

  /** Starts a new rescan when the placement has changed, or the last one is old and complete. */
  async current(): Promise<Rescan> {
    const { ctx, ctx: { state } } = this;
    const [last, placement] = [await readRescan(ctx), placementIdOf(ctx.policy)];
    if (last !== null &&
      (!isOlder(last.started, ctx.now(), this.intervalMs) || await this.isUnfinished(last))) {
      if (last.placement === null) await state.set(STATE.rescan, { ...last, placement }, 'replace');
      return last;
    }
    await ctx.checkPolicy();
    const endSeq = (await readCursor(state, 'copy')).reduce(later).seq;
    const next: Rescan = { policy: ctx.policyId, placement, started: ctx.now(), endSeq,
      periodic: last !== null, stagesByRule: last === null || last.stagesByRule };
    await state.set(STATE.rescan, next);
    return next;
  }

  /** Whether files may still lack copies that a change of rules or targets has made due. */
  async isPendingForPolicy(): Promise<boolean> {
    const { ctx, ctx: { state } } = this;
    const last = await readRescan(ctx);
    if (last === null) return (await readCursor(state, 'copy')).reduce(later).seq > 0n;
    return !last.periodic && await this.isUnfinished(last);
  }

  private async isUnfinished(rescan: Rescan): Promise<boolean> {
    const saved = await readCursor(this.ctx.state, 'rescan', epochOf(rescan));
    return isBefore(earliest(saved), endOf(rescan.endSeq));
  }

  /** Call it after each full batch. @returns the pause before the next one */
  async passed({ endSeq, periodic }: Rescan, cursor: Cursor, shares: readonly number[],
    tookMs: number): Promise<number> {
    const { ctx, ctx: { tuning: { batchFiles, rescanInodesPerSec } }, intervalMs } = this;
    const [key, inodeMs] = [`${cursor.epoch} ${shares.join()}`, SECOND_MS / rescanInodesPerSec];
    if (this.progress?.key === key) {
      this.progress.done += batchFiles;
    } else {
      this.end();
      const { entries, positions } = await sampleIndex(ctx.volume, START, endSeq);
      const own = positions.filter(({ ino }) => shares.includes(shareOf(ino)));
      const done = own.filter((at) => !isBefore(cursor.positionOf(shareOf(at.ino)), at));
      const weight = entries / Math.max(1, positions.length);
      this.progress = { key, done: done.length * weight, total: own.length * weight };
      forecastPass(ctx, 'rescan', this.progress.total * inodeMs, intervalMs);
    }
    // The first pass under new rules can have to copy the whole volume, and has no interval.
    reportPass(ctx, 'rescan', this.progress.done, this.progress.total,
      periodic ? intervalMs : null);
    return periodic ? Math.max(0, batchFiles * inodeMs - tookMs) : 0;
  }

  /** The walk has reached its end. It starts again if files were left out. */
  end(): void {
    this.progress = null;
    endPass(this.ctx, 'rescan');
  }
}
