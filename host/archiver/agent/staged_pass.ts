/**
 * Keeps an archive readable while a target cannot take catalogue parts.
 *
 * Staging moves a file past what that target's catalogue covers, so the release cursor leaves the
 * file online, and readers would fill the device. This pass releases the files that this agent has
 * staged and whose lines the catalogue still has (`stage/known_lines.ts`), oldest first.
 */
import { releaseFile } from '../reclaim/release_all.js';
import { Evidence } from '../reclaim/release_evidence.js';
import type { StageService } from '../stage/stage.js';
import type { Context } from '../store/context.js';
import { isAiling } from '../store/context.js';
import type { Pressure } from './pressure.js';
import { BATCH_FILES } from './release_pass.js';

/** Releases one batch, if a process waits for space. @returns whether it has freed any */
export async function releaseStaged(ctx: Context, stager: StageService, pressure: Pressure):
Promise<boolean> {
  const { stagedMs } = stager.lines;
  if (!pressure.isOn || stagedMs.size === 0 || !isAiling(ctx)) return false;
  const excessBytes = pressure.goalBytes - (await ctx.volume.space()).freeBytes;
  const restedMs = ctx.clock.monotonicMs() - pressure.restMs(ctx.policy.release.stayMs);
  let evidence: Evidence | null = null;
  let freedBytes = 0;
  for (const [ino, atMs] of [...stagedMs].slice(0, BATCH_FILES)) {
    if (freedBytes >= excessBytes || atMs > restedMs) break;
    if (pressure.waitedFor.has(ino) || stagedMs.get(ino) !== atMs) continue;
    evidence ??= await Evidence.gather(ctx);
    const result = await releaseFile(ctx, stager, ino, evidence, pressure);
    if (result.outcome === 'released') freedBytes += result.bytes;
    if (result.outcome !== 'unreachable' && stagedMs.get(ino) === atMs) stagedMs.delete(ino);
  }
  // Freed blocks are counted, and can be used again, only after a commit.
  if (freedBytes > 0) await ctx.volume.sync();
  return freedBytes > 0;
}
