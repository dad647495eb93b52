/**
 * Keeps the quota totals current by charging every inode that changes.
 *
 * The cursor follows the meta index up to the seq that all mounts have committed. A file that is
 * written and synced continuously can stay ahead of that seq indefinitely, so each round also
 * visits the entries beyond it, without saving a position. An unlinked file can be opened only on
 * the mount that holds it open, so that mount's agent charges it, whatever its share.
 *
 * Batch calls charge most inodes. Those that they refuse are opened, a few at a time.
 *
 * Invariants
 *   - the saved cursor never passes an inode that is not charged, so a crash only repeats work
 *   - no single inode, whether it fails or blocks, delays the others for more than a few seconds
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { forEachLimit, withTimeout } from '../../util/async.js';
import { Cursor, endOf, shareOf } from '../state/cursor.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS, SECOND_MS } from '../tuning.js';
import { rowPages } from '../volume/row_pages.js';
import type { Position } from '../volume/volume.js';
import { chargeInode, chargePage } from './charge.js';

export const QUOTA_CURSOR = 'quota';
/** Small, because the totals change only with the commit after a batch. */
const BATCH_INODES = 1000;
const RECENT_MAX = 100_000;
const VISIT_LIMIT_MS = 5 * SECOND_MS;
const RETRY_MS = 5 * SECOND_MS;
const DEFERRED_MAX = 10_000;
/** Each holds a descriptor. */
const BLOCKED_MAX = 64;
/** The key in `stats.errors`. */
const FAILING = 'quota inodes';

export class QuotaPass {
  private readonly cursor: Cursor;
  /** The seq at which each inode beyond the cursor was visited. */
  private recent = new Map<bigint, bigint>();
  /** Likewise for this mount's unlinked inodes, and the stable seq of the previous round. */
  private unlinked = new Map<bigint, bigint>();
  private unlinkedSeq = 0n;
  private readonly deferred = new Map<bigint, { sinceMs: number; dueMs: number; why: string }>();
  /** Inodes whose visit is running, or has exceeded its time limit. */
  private readonly visiting = new Set<bigint>();
  /** Batch calls are running, or have exceeded their time limit. */
  private isBatching = false;
  private hasChanges = false;

  /** @param isWaitedFor whether a file's writer waits for space, which holds its inode lock */
  constructor(private readonly ctx: Context,
    private readonly isWaitedFor: (ino: bigint) => boolean = () => false) {
    this.cursor = new Cursor(ctx.volume, ctx.state, QUOTA_CURSOR);
  }

  /** Inodes that could not be charged yet. */
  get pending(): number {
    return this.deferred.size;
  }

  /** Charges one batch. @returns whether more is due */
  async run(shares: readonly number[], committedSeq: bigint): Promise<boolean> {
    const { ctx, cursor, deferred } = this;
    await cursor.assign(shares);
    await this.retryDeferred();
    const batch: Position[] = [];
    for await (const at of cursor.ahead(committedSeq)) if (batch.push(at) === BATCH_INODES) break;
    await this.visitAll(batch.flatMap(({ ino, seq }) => (this.recent.get(ino) === seq ? [] : ino)));
    if (deferred.size > 0) cursor.hold();
    else cursor.release();
    const isFull = batch.length === BATCH_INODES;
    await cursor.advance(isFull ? batch.at(-1) as Position : endOf(committedSeq), batch.length > 0);
    const more = await this.visitRecent(shares, committedSeq);
    await this.visitUnlinked(committedSeq);
    if (this.hasChanges) await ctx.volume.sync();
    this.hasChanges = false;
    return isFull || more;
  }

  private async visitRecent(shares: readonly number[], committedSeq: bigint): Promise<boolean> {
    const { ctx, cursor } = this;
    const visited = new Map([...this.recent].filter(([ino, seq]) =>
      seq >= cursor.positionOf(shareOf(ino)).seq && shares.includes(shareOf(ino))));
    const batch: Position[] = [];
    for await (const at of ctx.volume.recentInodes(committedSeq)) {
      if (!shares.includes(shareOf(at.ino)) || ctx.state.isOwnInode(at.ino) ||
        visited.get(at.ino) === at.seq) continue;
      if (visited.size >= RECENT_MAX || batch.push(at) === BATCH_INODES) break;
    }
    await this.visitAll(batch.map(({ ino }) => ino));
    for (const { ino, seq } of batch) visited.set(ino, seq);
    this.recent = visited;
    return batch.length === BATCH_INODES;
  }

  /** Visits those that are new, or have changed since their last visit. */
  private async visitUnlinked(committedSeq: bigint): Promise<void> {
    const { ctx: { volume }, unlinked: before } = this;
    const inos = await volume.unlinkedInodes();
    const seqs = new Map(inos.map((ino) => [ino, before.get(ino) ?? 0n]));
    if (seqs.size > 0) {
      for await (const { ino, seq } of volume.recentInodes(this.unlinkedSeq || committedSeq)) {
        if (seqs.has(ino)) seqs.set(ino, seq);
      }
    }
    await this.visitAll([...seqs.keys()].filter((ino) => before.get(ino) !== seqs.get(ino)));
    [this.unlinked, this.unlinkedSeq] = [seqs, committedSeq];
  }

  /** @throws when so many inodes fail that the cause is not in the inodes */
  private async retryDeferred(): Promise<void> {
    const { ctx, deferred } = this;
    const nowMs = ctx.clock.monotonicMs();
    await this.visitAll([...deferred].flatMap(([ino, { dueMs }]) => (dueMs <= nowMs ? ino : [])));
    const [oldest] = deferred;
    if (oldest === undefined || nowMs - oldest[1].sinceMs < MINUTE_MS) {
      ctx.stats.errors.delete(FAILING);
    } else {
      const text = `inode ${oldest[0]} cannot be charged to its quota: ${oldest[1].why}`;
      if (ctx.stats.errors.get(FAILING) !== text) ctx.log.warn(text);
      ctx.stats.errors.set(FAILING, text);
    }
    if (deferred.size >= DEFERRED_MAX) {
      throw errnoError('EIO', `too many inodes cannot be charged: ${oldest?.[1].why ?? ''}`);
    }
  }

  private async visitAll(inos: readonly bigint[]): Promise<void> {
    const left = await this.visitInBatch(inos);
    await forEachLimit(left, this.ctx.tuning.fileParallel, (ino) => this.visit(ino));
  }

  /** @returns the inodes that are not charged yet */
  private async visitInBatch(inos: readonly bigint[]): Promise<readonly bigint[]> {
    const { ctx } = this;
    if (inos.length === 0 || ctx.volume.batch === null || this.isBatching) return inos;
    const left = new Set(inos);
    let isLate = false;
    const chargeAll = async (): Promise<void> => {
      const free = inos.filter((ino) => !this.visiting.has(ino) && !this.isWaitedFor(ino));
      for await (const page of rowPages(ctx, free, { batchOnly: true })) {
        ctx.stop.check();
        if (isLate) return;
        await chargePage(ctx, page, (ino, hasChanged) => {
          this.hasChanges ||= hasChanged;
          left.delete(ino);
        });
      }
    };

    this.isBatching = true;
    const work = chargeAll().finally(() => { this.isBatching = false; });
    // One inode's cluster lock can block a whole call. A late change is safe: it is conditional.
    await ctx.stop.waitFor(work, VISIT_LIMIT_MS);
    isLate = true;
    for (const ino of inos) if (!left.has(ino)) this.deferred.delete(ino);
    return [...left];
  }

  private async visit(ino: bigint): Promise<void> {
    const { ctx, deferred, visiting } = this;
    ctx.stop.check();
    if (visiting.size >= BLOCKED_MAX) throw errnoError('EBUSY', 'too many inodes are locked');
    try {
      if (visiting.has(ino)) throw errnoError('EBUSY', 'it is locked');
      if (this.isWaitedFor(ino)) {
        // However long that takes, it is no failure.
        deferred.delete(ino);
        throw errnoError('EBUSY', 'its writer is waiting for space');
      }
      visiting.add(ino);
      const changed = await withTimeout(ctx.clock, VISIT_LIMIT_MS,
        chargeInode(ctx.volume, ino).finally(() => visiting.delete(ino)));
      if (changed === null) throw errnoError('EBUSY', 'it is locked');
      this.hasChanges ||= changed;
      deferred.delete(ino);
    } catch (e) {
      if (isFatal(e)) throw e;
      const nowMs = ctx.clock.monotonicMs();
      deferred.set(ino, { sinceMs: deferred.get(ino)?.sinceMs ?? nowMs, dueMs: nowMs + RETRY_MS,
        why: asScoutfsError(e).message });
    }
  }
}
