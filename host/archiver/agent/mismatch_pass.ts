/**
 * Verifies the files in which this mount has found a mismatch. That makes each a conflict, which
 * all hosts see, and archives the bytes on disk. If a file matches after all, the mount checks it
 * again, which removes its entry.
 */
import type { DataMismatch } from '../../observe/data_mismatches.js';
import { awaitsTakeover } from '../catalogue/ownership.js';
import { StateFiles } from '../catalogue/state.js';
import { verifyOnline } from '../stage/conflict.js';
import type { StageService } from '../stage/stage.js';
import { BUSY_TEXT } from '../state/busy.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS } from '../tuning.js';
import { judgeMismatch, recheckMismatch } from '../volume/mismatches.js';

export class MismatchPass {
  /** The entries that the mount still lists, and that need nothing more. */
  private done = new Set<string>();
  /** By inode: the listed files that have matched. The delay doubles, because a check can fail. */
  private readonly rechecks = new Map<number, { dueMs: number; delayMs: number }>();

  constructor(private readonly ctx: Context, private readonly stager: StageService) {}

  /** @returns whether the mount has listed anything new */
  async run(): Promise<boolean> {
    const listed = await this.ctx.volume.dataMismatches();
    const hasNew = await this.verify(listed);
    await this.recheck(new Map(listed.map((entry) => [entry.ino, entry])));
    return hasNew;
  }

  private async verify(listed: readonly DataMismatch[]): Promise<boolean> {
    const { ctx, ctx: { volume } } = this;
    const entries =
      new Map(listed.map((entry) => [`${entry.ino} ${entry.record} ${entry.atSec}`, entry]));
    this.done = this.done.intersection(entries);
    if (this.done.size === entries.size || await this.awaitsRecovery()) return false;

    for (const [key, entry] of entries) {
      if (this.done.has(key)) continue;
      ctx.stop.check();
      if ((await judgeMismatch(volume, entry))?.isMarked === false) {
        const verdict = await verifyOnline(ctx, this.stager, BigInt(entry.ino));
        // Every other failure has marked the file for the hourly retry.
        if (verdict.outcome === 'failed' && verdict.reason === BUSY_TEXT) continue;
        if (verdict.outcome === 'good') {
          this.rechecks.getOrInsert(entry.ino, { dueMs: 0, delayMs: MINUTE_MS });
        }
      }
      this.done.add(key);
    }
    return true;
  }

  private async recheck(listed: ReadonlyMap<number, DataMismatch>): Promise<void> {
    const { clock, stop, volume } = this.ctx;
    for (const [ino, { dueMs, delayMs }] of this.rechecks) {
      const entry = listed.get(ino);
      if (entry !== undefined && clock.monotonicMs() < dueMs) continue;

      stop.check();
      const current = entry && await judgeMismatch(volume, entry);
      const isOver = current?.isMarked !== false || await recheckMismatch(volume, current);
      if (isOver) this.rechecks.delete(ino);
      else this.rechecks.set(ino, { dueMs: clock.monotonicMs() + delayMs, delayMs: 2 * delayMs });
    }
  }

  /** The blocks may then be another file's, which must not become a side of a conflict. */
  private async awaitsRecovery(): Promise<boolean> {
    const { volume } = this.ctx;
    await using files = await StateFiles.open(volume);
    return await awaitsTakeover(volume, files);
  }
}
