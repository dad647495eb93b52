/**
 * What `archive copy`, `release`, `verify`, `ls --sha256` and `resolve` do with named files. The
 * steps and checks are the agent's.
 *
 * Invariant: this process's own waiters are served meanwhile, because these commands read files
 * that an agent can release.
 */
import { runBatch } from '../agent/remote_writes.js';
import { whileServing } from '../agent/serving.js';
import { WaiterService } from '../agent/waiters.js';
import type { ReleaseResult } from '../reclaim/release.js';
import type { OnlineVerdict } from '../stage/conflict.js';
import { verifyOnline } from '../stage/conflict.js';
import { readArchived } from '../stage/read_archived.js';
import { StageService } from '../stage/stage.js';
import type { FileRecord } from '../state/record.js';
import type { Context } from '../store/context.js';
import type { Side } from './resolve.js';
import { resolveConflict } from './resolve.js';
import { FileDigests } from './source/digests.js';

/** A row has all paths of its inode, so reading it for each of many names takes quadratic time. */
function inodesOf<F extends { ino: bigint }>(batch: readonly F[]): { ino: bigint; names: F[] }[] {
  return Array.from(Map.groupBy(batch, ({ ino }) => ino), ([ino, names]) => ({ ino, names }));
}

export class FileCommands {
  private constructor(private readonly ctx: Context, private readonly stager: StageService) {}

  static run<T>(ctx: Context, work: (commands: FileCommands) => Promise<T>): Promise<T> {
    const stager = new StageService(ctx);
    return whileServing(ctx, new WaiterService(ctx, stager, 'own'),
      () => work(new FileCommands(ctx, stager)));
  }

  /** As `copyNamed`. @returns the number of files that the policy does not copy */
  async copy<F extends { ino: bigint }>(batch: readonly F[],
    onFailure: (file: F, reason: string) => void): Promise<number> {
    let exempt = 0;
    await this.ctx.whilePolicyHolds(() =>
      runBatch(this.ctx, this.stager, 'copy', inodesOf(batch), ({ names }, result) => {
        if (result.outcome === 'exempt') exempt += names.length;
        if (result.outcome === 'failed') for (const name of names) onFailure(name, result.reason);
      }));
    return exempt;
  }

  /** The names of one inode get the same result. */
  release<F extends { ino: bigint }>(batch: readonly F[],
    onDone: (file: F, result: ReleaseResult) => void): Promise<void> {
    return runBatch(this.ctx, this.stager, 'release', inodesOf(batch), ({ names }, result) => {
      for (const name of names) onDone(name, result);
    });
  }

  verifyOnline(ino: bigint, onRead?: (bytes: number) => void): Promise<OnlineVerdict> {
    return verifyOnline(this.ctx, this.stager, ino, onRead);
  }

  digests(mayDownload: boolean): FileDigests {
    return new FileDigests(this.ctx, this.stager, mayDownload);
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
