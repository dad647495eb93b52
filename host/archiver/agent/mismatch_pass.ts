/**
 * Verifies the files in which this mount has found a mismatch. That makes each a conflict, which
 * all hosts see, and archives the bytes on disk.
 */
import { awaitsTakeover } from '../catalogue/ownership.js';
import { StateFiles } from '../catalogue/state.js';
import { verifyOnline } from '../stage/conflict.js';
import type { StageService } from '../stage/stage.js';
import { BUSY_TEXT } from '../state/busy.js';
import type { Context } from '../store/context.js';
import { judgeMismatch } from '../volume/mismatches.js';

export class MismatchPass {
  /** The entries that the mount still lists, and that need nothing more. */
  private done = new Set<string>();

  constructor(private readonly ctx: Context, private readonly stager: StageService) {}

  /** @returns whether the mount has listed anything new */
  async run(): Promise<boolean> {
    const { ctx, ctx: { volume } } = this;
    const entries = new Map((await volume.dataMismatches())
      .map((entry) => [`${entry.ino} ${entry.record} ${entry.atSec}`, entry]));
    this.done = this.done.intersection(entries);
    if (this.done.size === entries.size || await this.awaitsRecovery()) return false;

    for (const [key, entry] of entries) {
      if (this.done.has(key)) continue;
      ctx.stop.check();
      if ((await judgeMismatch(volume, entry))?.isMarked === false) {
        const verdict = await verifyOnline(ctx, this.stager, BigInt(entry.ino));
        // Every other failure has marked the file for the hourly retry.
        if (verdict.outcome === 'failed' && verdict.reason === BUSY_TEXT) continue;
      }
      this.done.add(key);
    }
    return true;
  }

  /** The blocks may then be another file's, which must not become a side of a conflict. */
  private async awaitsRecovery(): Promise<boolean> {
    const { volume } = this.ctx;
    await using files = await StateFiles.open(volume);
    return await awaitsTakeover(volume, files);
  }
}
