/**
 * What `archive copy`, `release`, `verify --online` and `resolve` do with named files. The steps
 * and checks are the agent's.
 *
 * Invariant: this process's own waiters are served meanwhile, because these commands read files
 * that an agent can release.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import { printable } from '../../util/text.js';
import { awaitLeases } from '../agent/busy_pass.js';
import { whileServing } from '../agent/serving.js';
import { WaiterService } from '../agent/waiters.js';
import { copyNow } from '../copy/copy_now.js';
import { Healer } from '../keeper/heal.js';
import type { ReleaseResult } from '../reclaim/release.js';
import type { OnlineVerdict } from '../stage/conflict.js';
import { verifyOnline } from '../stage/conflict.js';
import { readArchived } from '../stage/read_archived.js';
import { StageService } from '../stage/stage.js';
import { BUSY_TEXT, isBusy } from '../state/busy.js';
import type { FileRecord } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { LedgerCache, inspect, protectionOf } from '../store/inspect.js';
import { InodeBatch } from '../volume/inode_batch.js';
import { releaseNow } from './release_now.js';
import type { Side } from './resolve.js';
import { resolveConflict } from './resolve.js';

/** `lacking`: containers that need healing. */
type Check = 'copied' | 'exempt' | 'deleted'
  | { reason: string; lacking: bigint[]; cause?: 'leased' };

async function check(ctx: Context, inodes: InodeBatch, ino: bigint, ledgers: LedgerCache):
Promise<Check> {
  try {
    const view = await inodes.use(ino, (file) => inspect(ctx, file));
    if (view === null) return 'deleted';
    if (view.placement.copies.length === 0) return 'exempt';
    if (view.stat.size === 0) return 'copied';
    const { unusable, lacking } = await protectionOf(ctx, view, ledgers);
    if (unusable === null && lacking.length === 0) return 'copied';
    const missing = [...new Set(lacking.flatMap((l) => l.targets))];
    const problem = ctx.targets.problems().find((p) => view.placement.copies.includes(p.target));
    const cause = view.failure?.reason ?? problem?.message ??
      (view.stat.offlineBlocks > 0 ? 'it is offline' : 'it is being changed');
    return {
      reason: `${unusable ?? `it has no copy on ${missing.join(', ')}`}: ${cause}`,
      lacking: lacking.map((l) => l.ledger.id),
    };
  } catch (e) {
    if (isFatal(e)) throw e;
    return isBusy(e) ? { reason: BUSY_TEXT, lacking: [], cause: 'leased' }
      : { reason: printable(asScoutfsError(e).message), lacking: [] };
  }
}

export class FileCommands {
  private readonly healer: Healer;

  private constructor(private readonly ctx: Context, private readonly stager: StageService) {
    this.healer = new Healer(ctx, stager);
  }

  static run<T>(ctx: Context, work: (commands: FileCommands) => Promise<T>): Promise<T> {
    const stager = new StageService(ctx);
    return whileServing(ctx, new WaiterService(ctx, stager, 'own'),
      () => work(new FileCommands(ctx, stager)));
  }

  /** Gives files all the copies of their rule. @returns the number that the policy does not copy */
  async copy<F extends { ino: bigint }>(batch: readonly F[],
    onFailure: (file: F, reason: string) => void): Promise<number> {
    const { ctx } = this;
    await copyNow(ctx, batch.map((file) => file.ino));
    let [exempt, open] = [0, batch];
    for (const isLast of [false, true]) {
      const [ledgers, lacking, left] = [new LedgerCache(ctx), new Set<bigint>(), [] as F[]];
      const leased: bigint[] = [];
      const inodes = new InodeBatch(ctx);
      await forEachLimit(open, inodes.parallel, async (file) => {
        const result = await check(ctx, inodes, file.ino, ledgers);
        if (result === 'exempt') exempt++;
        if (typeof result === 'string') return;
        if (isLast) onFailure(file, result.reason);
        if (result.cause === 'leased') leased.push(file.ino);
        for (const id of result.lacking) lacking.add(id);
        left.push(file);
      });
      if (!isLast) for (const id of lacking) await this.healer.heal(id);
      if (!isLast && leased.length > 0) {
        await awaitLeases(ctx, leased);
        await ctx.state.settle(ctx.clock);
        await copyNow(ctx, leased);
      }
      open = left;
    }
    return exempt;
  }

  release<F extends { ino: bigint }>(batch: readonly F[],
    onDone: (file: F, result: ReleaseResult) => void): Promise<void> {
    return releaseNow(this.ctx, this.stager, batch, onDone);
  }

  verifyOnline(ino: bigint, onRead?: (bytes: number) => void): Promise<OnlineVerdict> {
    return verifyOnline(this.ctx, this.stager, ino, onRead);
  }

  /** As `resolveConflict`. */
  resolve(ino: bigint, side: Side): Promise<boolean> {
    return resolveConflict(this.ctx, this.stager, ino, side);
  }

  readArchived(record: FileRecord, write: (bytes: Uint8Array, offset: number) => Promise<void>):
  Promise<void> {
    return readArchived(this.ctx, this.stager, record, write);
  }
}
