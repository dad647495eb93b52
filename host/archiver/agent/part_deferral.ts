/**
 * Defers the periodic catalogue part while this agent only reads from tape. Staging changes inodes,
 * so a long recall would otherwise lose its cartridge to a part in every interval.
 *
 * Invariant: no part is deferred that has new copies, or that a disk or bucket would receive.
 */
import { listBatches } from '../catalogue/journal.js';
import type { Context } from '../store/context.js';
import { POLLS } from '../tuning.js';

/** In units of `tuning.catalogueMs`. */
const DEFERRED_INTERVALS_MAX = 5;

export async function deferPart({ clock, stop, targets, tuning, volume }: Context): Promise<void> {
  if (!targets.all.every(({ spec }) => spec.sequential)) return;
  const endMs = clock.monotonicMs() + DEFERRED_INTERVALS_MAX * tuning.catalogueMs;
  while (clock.monotonicMs() < endMs && targets.all.some((target) => target.isOnlyReading) &&
    (await listBatches(volume)).length === 0) {
    await stop.sleep(POLLS.keeper * tuning.pollMs);
    stop.check();
  }
}
