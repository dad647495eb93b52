/**
 * Serves the waiters of this mount for the duration of a command.
 *
 * Invariant: the command's own reads are served even after its context has stopped, because it
 * cannot end before they return.
 */
import { StageService } from '../stage/stage.js';
import { Context } from '../store/context.js';
import { WaiterService } from './waiters.js';

/** A stopped context has closed its targets, so this stages through a new one. */
async function serveBlockedReads({ effects, reading, volume }: Context): Promise<void> {
  const isBlocked = async (): Promise<boolean> =>
    reading.size > 0 && (await volume.waiters()).some(({ ino }) => reading.has(ino));
  if (!await isBlocked()) return;

  await using ctx = await Context.open(effects);
  const waiters = new WaiterService(ctx, new StageService(ctx), 'own');
  try {
    while (!ctx.stop.stopped && await isBlocked()) {
      for (const [ino, ranges] of reading) ctx.reading.set(ino, ranges);
      await ctx.clock.sleep(await waiters.poll());
    }
  } finally {
    await waiters.drain();
  }
}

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
      if (ctx.stop.stopped) await serveBlockedReads(ctx).catch(() => undefined);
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
