/**
 * Returns to the files that were leased when a cursor came to them (`state/busy.ts`).
 */
import { forEachLimit, inBatches } from '../../util/async.js';
import { LEASE_BREAK_MS, isLeased, unmarkBusy } from '../state/busy.js';
import { shareOf } from '../state/cursor.js';
import { BUSY } from '../state/record.js';
import type { Context } from '../store/context.js';

/** @returns how many files of these shares were unmarked, and how many are still leased */
export async function retryBusy(ctx: Context, shares: readonly number[]):
Promise<{ freed: number; left: number }> {
  const counts = { freed: 0, left: 0 };
  for await (const found of inBatches(ctx.volume.search(BUSY), ctx.tuning.batchFiles)) {
    const inos = found.filter((ino) => shares.includes(shareOf(ino)));
    await forEachLimit(inos, ctx.tuning.fileParallel, async (ino) => {
      ctx.stop.check();
      const isBusy = await isLeased(ctx.volume, ino);
      if (!isBusy) await unmarkBusy(ctx.volume, ino);
      counts[isBusy ? 'left' : 'freed']++;
    });
  }
  return counts;
}

/** For commands: waits until the leases on these files are broken. @returns those that are not */
export async function awaitLeases(ctx: Context, inos: readonly bigint[]): Promise<bigint[]> {
  const untilMs = ctx.clock.monotonicMs() + LEASE_BREAK_MS;
  for (let open = inos; ;) {
    const leased: bigint[] = [];
    await forEachLimit(open, ctx.tuning.fileParallel, async (ino) => {
      if (await isLeased(ctx.volume, ino)) leased.push(ino);
    });
    if (leased.length === 0 || ctx.clock.monotonicMs() >= untilMs) return leased;
    await ctx.clock.sleep(ctx.tuning.pollMs);
    open = leased;
  }
}
