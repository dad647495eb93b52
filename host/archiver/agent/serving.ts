/**
 * Serves the waiters of this mount for the duration of a command.
 */
import type { Context } from '../store/context.js';
import type { WaiterService } from './waiters.js';

/**
 * Runs `work` while waiters are served. Any reader of files needs this: another agent can release
 * a file at any time, and the read then waits for a stage on this mount.
 */
export async function whileServing<T>(ctx: Context, waiters: WaiterService,
  work: () => Promise<T>): Promise<T> {
  let isWorking = true as boolean;
  const serving = (async () => {
    // A blocked release can outlast its caller (`stage/release_turns.ts`).
    while (isWorking || (ctx.reading.size > 0 && !ctx.stop.stopped)) {
      await ctx.clock.sleep(await waiters.poll().catch(() => ctx.tuning.waiterIdlePollMs));
    }
  })();
  try {
    return await work();
  } finally {
    isWorking = false;
    await serving;
    await waiters.drain();
  }
}
