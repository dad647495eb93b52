/**
 * Batch stage requests: the gateway's RestoreObject and `stage --no-wait`. Both set bit 1 of the
 * gateway's flags, which creates no waiter; a cursor without delay finds it.
 *
 * Invariants
 *   - a request has the xattr `queued` before any cursor passes it, so a search finds it again
 *   - bit 1 is cleared only after the last block is staged, or together with setting bit 2
 */
import { encodeJson } from '../../observe/archive/stored.js';
import { errnoError } from '../../observe/errors.js';
import { backoffMs, forEachLimit, inBatches } from '../../util/async.js';
import type { StageResult, StageService } from '../stage/stage.js';
import { Cursor, endOf, readCursor, shareOf } from '../state/cursor.js';
import { QUEUED } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { markFailed } from '../store/inspect.js';
import { STALL_MS } from '../targets/stall.js';
import { MINUTE_MS } from '../tuning.js';
import { STAGE_FAILED, STAGE_REQUESTED, changeFlags, readFlags } from '../volume/gateway.js';
import { InodeBatch } from '../volume/inode_batch.js';
import type { Inode, Position } from '../volume/volume.js';
import { TapeRequests } from './tape_requests.js';

const ERRORS_MAX = 5;
const RETRY_MAX_MS = 30_000;
/** The most files that are being staged, in units of `tuning.batchFiles`. */
const BATCHES_MAX = 4;
/** The most requests in memory, in the same unit. A later search finds the others. */
const QUEUE_BATCHES_MAX = 50;

export class Requests {
  private readonly cursor: Cursor;
  private readonly tape: TapeRequests;
  private readonly queue = new Map<bigint, { attempts: number; errors: number; dueMs: number }>();
  private readonly staging = new Set<bigint>();
  /** The requests that had no room since the last search began. */
  private leftOut = 0;
  private searched = { shares: '', atMs: -Infinity };

  constructor(private readonly ctx: Context, private readonly stager: StageService) {
    this.cursor = new Cursor(ctx.volume, ctx.state, 'flags');
    this.tape = new TapeRequests(ctx, stager, { finish: (results) => this.finishAll(results),
      stage: async (inos) => this.finishAll(await stager.stageFiles(inos)) });
  }

  get pending(): number {
    return this.queue.size + this.leftOut;
  }

  /** Every cursor that opens a file passes its flags here. */
  async note(file: Inode, flags: bigint): Promise<void> {
    if ((flags & STAGE_REQUESTED) === 0n) return;
    if ((await file.stat()).offlineBlocks === 0) {
      await changeFlags(file, 0n, STAGE_REQUESTED | STAGE_FAILED);
      return;
    }
    if (await file.getXattr(QUEUED) === null) {
      await file.setXattr(QUEUED, encodeJson({ since: this.ctx.now() }));
    }
    this.enqueue(file.ino);
  }

  /** Reads the flags of the inodes that changed and that `copyCursor` has not seen yet. */
  async scan(shares: readonly number[], committedSeq: bigint, copyCursor: Cursor): Promise<void> {
    const { ctx, cursor } = this;
    // The copy loop may not have loaded its positions for these shares yet.
    if (await cursor.assign(shares)) cursor.follow(await readCursor(ctx.state, 'copy'));
    cursor.follow(copyCursor.positions);
    for await (const batch of inBatches(cursor.ahead(committedSeq), ctx.tuning.batchFiles)) {
      const inodes = new InodeBatch(ctx);
      await forEachLimit(batch, inodes.parallel, (at) => this.visit(inodes, at));
      await cursor.advance(batch.at(-1) as Position, true);
    }
    await cursor.advance(endOf(committedSeq), false);
  }

  /** Makes one attempt for each request that is due. An agent leaves slow ones running. */
  async serve(shares: readonly number[]): Promise<void> {
    const { ctx } = this;
    const nowMs = ctx.clock.monotonicMs();
    if (shares.join() !== this.searched.shares || nowMs - this.searched.atMs > MINUTE_MS) {
      this.leftOut = 0;
      for await (const ino of ctx.volume.search(QUEUED)) {
        if (shares.includes(shareOf(ino))) this.enqueue(ino);
      }
      this.searched = { shares: shares.join(), atMs: nowMs };
    }
    let due = [...this.queue].filter(([, entry]) => entry.dueMs <= nowMs).map(([ino]) => ino)
      .filter((ino) => !this.staging.has(ino) && !this.tape.has(ino));
    if (this.tape.isWorthwhile(due.length + this.staging.size)) due = await this.tape.take(due);
    await this.tape.startIfDue();
    for await (const inos of inBatches(due, ctx.tuning.batchFiles)) {
      if (this.staging.size >= BATCHES_MAX * ctx.tuning.batchFiles) return;
      const work = this.stage(inos);
      await (ctx.targets.skips.transfers ? ctx.stop.waitFor(work, STALL_MS) : work);
    }
  }

  /** After an error the requests are still queued and due. */
  private async stage(inos: readonly bigint[]): Promise<void> {
    for (const ino of inos) this.staging.add(ino);
    try {
      await this.finishAll(await this.stager.stageFiles(inos));
    } finally {
      for (const ino of inos) this.staging.delete(ino);
    }
  }

  private finishAll(results: ReadonlyMap<bigint, StageResult>): Promise<void> {
    const { ctx } = this;
    return forEachLimit([...results], ctx.tuning.fileParallel, ([ino, result]) =>
      this.finish(ino, result).catch((e: unknown) => markFailed(ctx, ino, 'stage', e)));
  }

  private enqueue(ino: bigint): void {
    if (this.queue.has(ino)) return;
    if (this.queue.size >= QUEUE_BATCHES_MAX * this.ctx.tuning.batchFiles) this.leftOut++;
    else this.queue.set(ino, { attempts: 0, errors: 0, dueMs: 0 });
  }

  private async visit(inodes: InodeBatch, { ino }: Position): Promise<void> {
    this.ctx.stop.check();
    try {
      await inodes.use(ino, async (file) => {
        if (file.posix.type === 'file') await this.note(file, await readFlags(file));
      });
    } catch (e) {
      // The copy cursor comes to the same file later and reports it.
      if (isFatal(e)) throw e;
    }
  }

  private async finish(ino: bigint, result: StageResult): Promise<void> {
    const { ctx } = this;
    const entry = this.queue.get(ino) ?? { attempts: 0, errors: 0, dueMs: 0 };
    entry.dueMs = ctx.clock.monotonicMs() +
      backoffMs(ctx.tuning.pollMs, entry.attempts++, RETRY_MAX_MS);
    if (result.outcome === 'retry') return;
    if (result.outcome === 'error' && ++entry.errors < ERRORS_MAX) return;
    await using file = await ctx.volume.open(ino);
    if (file !== null) {
      const isOnline = (await file.stat()).offlineBlocks === 0;
      if (isOnline) {
        await changeFlags(file, 0n, STAGE_REQUESTED | STAGE_FAILED);
      } else if (result.outcome !== 'done') {
        await changeFlags(file, STAGE_FAILED, STAGE_REQUESTED);
        await markFailed(ctx, ino, 'stage', errnoError('EIO', result.reason));
      } else if ((await readFlags(file) & STAGE_REQUESTED) !== 0n) {
        return;
      }
      // Removing it moves the file in the index, so a new request is seen again.
      await file.removeXattr(QUEUED);
    }
    this.queue.delete(ino);
  }
}
