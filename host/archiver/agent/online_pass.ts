/**
 * The periodic comparison of online data with its recorded SHA-256 (`verify_online`).
 *
 * It goes by inode number, because a file that is read often keeps moving ahead in the meta index.
 *
 *   state: arc.online.SHARE   {started, ino}: the next inode of a pass, or null after its end
 *
 * Batch calls read small files from the data device, never from a cache of contents.
 *
 * Invariants
 *   - on average the pass reads no faster than the policy's rate
 *   - no share starts again before the other due ones have ended, however long that takes
 *   - a batch call can only show that a file is good; any other file is opened and read again
 */
import { hash } from 'node:crypto';
import { isOlder } from '../../observe/archive/stored.js';
import { inBatches } from '../../util/async.js';
import { firstOfGroup, groupOf } from '../catalogue/ino_set.js';
import { endPass, forecastPass, reportPass } from '../passes.js';
import { verifyOnlineOf } from '../policy/policy.js';
import { verifyOnline } from '../stage/conflict.js';
import type { StageService } from '../stage/stage.js';
import { SHARES, START, shareOf } from '../state/cursor.js';
import { STATE } from '../state/keys.js';
import { TOTALS_ID } from '../state/record.js';
import type { Context } from '../store/context.js';
import { VIEW_PARTS, inspectRow } from '../store/inspect.js';
import { DAY_MS, SECOND_MS } from '../tuning.js';
import { sampleIndex } from '../volume/index_sample.js';
import type { Row } from '../volume/row.js';
import { RowLookup } from '../volume/row_pages.js';
import { BATCH_DATA_BYTES_MAX } from '../volume/volume.js';

/** Each inode counts as reading this much, which limits the pass over small files. */
const INODE_BYTES = 32 << 10;
const SLEEP_MIN_MS = 100;

/** One pass over the shares that were due at its start. */
interface Round {
  assigned: readonly number[];
  left: number[];
  started: number;
  /** As the rate counts them, including the shares that were not due. */
  doneBytes: number;
}

export class OnlinePass {
  private owedMs = 0;
  private round: Round | null = null;
  /** What a pass over one share reads. */
  private estimate = { bytes: 0, untilMs: -Infinity };

  constructor(private readonly ctx: Context, private readonly stager: StageService) {}

  /** Works for about `tuning.catalogueMs` on what is due. @returns whether more is due */
  async run(shares: readonly number[]): Promise<boolean> {
    const { ctx } = this;
    const { everyMs, bytesPerSec } = verifyOnlineOf(ctx.policy);
    // Until the catalogue has a base, it does not know all groups of inodes.
    if (everyMs === null || (await ctx.catalogue.state()).base === null) return false;
    const untilMs = ctx.clock.monotonicMs() + ctx.tuning.catalogueMs;
    const isNew = this.round?.assigned.join() !== shares.join();
    const left = isNew ? await this.dueShares(shares, everyMs) : [];
    // Each `run --once` would estimate again.
    if (isNew && left.length === 0 && ctx.mode !== 'agent') return false;
    const shareBytes = await this.shareBytes(everyMs);
    const durationMs = SECOND_MS * shares.length * shareBytes / bytesPerSec;
    forecastPass(ctx, 'verify_online', durationMs, everyMs);
    if (isNew) this.endRound();
    const round = this.round ??= { assigned: shares, left, started: ctx.now(),
      doneBytes: (shares.length - left.length) * shareBytes };
    for (const share of [...round.left]) {
      const last = await this.readShare(share);
      const ino = await this.walk(share, last.ino ?? 1, untilMs);
      // The same start makes the shares due together again.
      const { started } = last.ino === null ? round : last;
      await ctx.state.set(STATE.online.of(share), { started, ino });
      if (ino !== null) return true;
      round.left.shift();
    }
    this.endRound();
    return false;
  }

  private endRound(): void {
    this.round = null;
    endPass(this.ctx, 'verify_online');
  }

  private async readShare(share: number): Promise<{ started: number; ino: number | null }> {
    const stored = await this.ctx.state.get(STATE.online.of(share));
    return { started: stored?.started ?? this.ctx.archive.created, ino: stored?.ino ?? null };
  }

  /** Interrupted ones first, and then those that have waited longest. */
  private async dueShares(shares: readonly number[], everyMs: number): Promise<number[]> {
    const due: { share: number; rank: number }[] = [];
    for (const share of shares) {
      const { started, ino } = await this.readShare(share);
      if (ino !== null) due.push({ share, rank: 0 });
      else if (isOlder(started, this.ctx.now(), everyMs)) due.push({ share, rank: started });
    }
    return due.sort((a, b) => a.rank - b.rank).map(({ share }) => share);
  }

  /** Only online data with a copy is read: no more than is in use, and than is archived. */
  private async shareBytes(everyMs: number): Promise<number> {
    const { clock, volume } = this.ctx;
    if (clock.monotonicMs() < this.estimate.untilMs) return this.estimate.bytes;
    const { totalBytes, freeBytes } = await volume.space();
    let dataBytes = 0;
    for await (const { total } of volume.totals(TOTALS_ID)) {
      dataBytes = Math.min(totalBytes - freeBytes, dataBytes + Math.max(0, total));
      if (dataBytes === totalBytes - freeBytes) break;
    }
    const { entries } = await sampleIndex(volume, START, (await volume.stat()).committedSeq);
    this.estimate = { bytes: (dataBytes + entries * INODE_BYTES) / SHARES,
      untilMs: clock.monotonicMs() + Math.min(DAY_MS, everyMs / 4) };
    return this.estimate.bytes;
  }

  /** @returns the inode to continue with; null at the end */
  private async walk(share: number, from: number, untilMs: number): Promise<number | null> {
    const { ctx } = this;
    const rows =
      new RowLookup(ctx, { batchOnly: true, dataBytesMax: ctx.tuning.smallBytes, ...VIEW_PARTS });
    // One call reads at most what the rate allows in a second.
    const inodesMax = Math.min(ctx.tuning.callInodes,
      Math.ceil(verifyOnlineOf(ctx.policy).bytesPerSec / BATCH_DATA_BYTES_MAX));
    for (const group of (await ctx.catalogue.state()).groups.from(groupOf(from))) {
      const first = BigInt(Math.max(from, firstOfGroup(group)));
      if (shareOf(first) !== share) continue;
      for await (const inos of inBatches(await ctx.volume.allocatedInos(first), inodesMax)) {
        const checks = await Promise.all(inos.map((ino) =>
          rows.get(ino).then((row) => this.check(row)).catch(() => null)));
        await this.pace(checks.reduce((sum, check) => sum + (check?.readBytes ?? 0), 0));
        for (const [i, ino] of inos.entries()) {
          ctx.stop.check();
          if (checks[i]?.isDone !== true) {
            await verifyOnline(ctx, this.stager, ino, (bytes) => this.pace(bytes));
          }
          await this.pace(INODE_BYTES);
          if (ctx.clock.monotonicMs() >= untilMs) return Number(ino) + 1;
        }
      }
    }
    return null;
  }

  /** `isDone`: the file equals its record, or there is nothing to compare. */
  private check(row: Row | null): { isDone: boolean; readBytes: number } {
    const view = inspectRow(this.ctx, row);
    if (view === null || view.stat.onlineBlocks === 0) return { isDone: true, readBytes: 0 };
    if (!row?.data) return { isDone: false, readBytes: 0 };

    const { record, stat: { size } } = view;
    const segment = record?.segments[0];
    // Only the extents show where a file has data outside its segments.
    const isDone = record === null || (segment?.offset === 0 && segment.length === size &&
      hash('sha256', row.data) === segment.sha256);
    return { isDone, readBytes: size };
  }

  private async pace(bytes: number): Promise<void> {
    const [{ ctx, round }, { everyMs, bytesPerSec }] = [this, verifyOnlineOf(this.ctx.policy)];
    this.owedMs += SECOND_MS * bytes / bytesPerSec;
    if (this.owedMs < SLEEP_MIN_MS) return;
    const delayMs = this.owedMs;
    this.owedMs = 0;
    if (round !== null) {
      reportPass(ctx, 'verify_online', round.doneBytes, round.assigned.length * this.estimate.bytes,
        everyMs);
      round.doneBytes += delayMs * bytesPerSec / SECOND_MS;
    }
    await ctx.stop.sleep(delayMs);
  }
}
