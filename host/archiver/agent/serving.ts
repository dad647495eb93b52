/**
 * Serves the waiters of this mount for the duration of a command.
 *
 * Invariant: the command's own reads are served even after its context has stopped, because it
 * cannot end before they return.
 */
import { asScoutfsError } from '../../observe/errors.js';
import { StageService } from '../stage/stage.js';
import { isFatal } from '../stop.js';
import { Context } from '../store/context.js';
import { WaiterService } from './waiters.js';

async function hasBlockedRead({ reading, volume }: Context): Promise<boolean> {
  return reading.size > 0 && (await volume.waiters()).some(({ ino }) => reading.has(ino));
}

/** A stopped context has closed its targets, so this stages through a new one. */
async function serveThroughNewContext(stopped: Context): Promise<void> {
  await using ctx = await Context.open(stopped.effects);
  const waiters = new WaiterService(ctx, new StageService(ctx), 'own');
  try {
    await ctx.whilePolicyHolds(async () => {
      while (!ctx.stop.stopped && await hasBlockedRead(stopped)) {
        for (const [ino, ranges] of stopped.reading) ctx.reading.set(ino, ranges);
        await ctx.clock.sleep(await waiters.poll());
      }
    });
  } finally {
    // If another process has staged the data, the own transfer is no longer needed.
    ctx.stop.stop();
    await waiters.drain();
  }
}

/** @param logged the warnings so far */
async function serveBlockedReads(stopped: Context, logged: Set<string>): Promise<void> {
  const warn = (text: string): void => {
    if (!logged.has(text)) stopped.log.warn(text);
    logged.add(text);
  };

  try {
    if (!await hasBlockedRead(stopped)) return;
    warn('the command ends once a released file that it is reading has been staged');
    await serveThroughNewContext(stopped);
  } catch (e) {
    if (!isFatal(e)) warn(`stage: ${asScoutfsError(e).message}`);
  }
}

/**
 * Runs `work` while waiters are served. Any reader of files needs this: another agent can release
 * a file at any time, and the read then waits for a stage on this mount.
 */
export async function whileServing<T>(ctx: Context, waiters: WaiterService,
  work: () => Promise<T>): Promise<T> {
  let isWorking = true as boolean;
  const logged = new Set<string>();
  const serveIfStopped = async (): Promise<void> => {
    // Failing a read needs no target.
    if (ctx.stop.stopped && waiters.mode !== 'refuse') await serveBlockedReads(ctx, logged);
  };

  const serving = (async () => {
    // A blocked release can outlast its caller (`stage/release_turns.ts`).
    while (isWorking || (ctx.reading.size > 0 && !ctx.stop.stopped)) {
      await serveIfStopped();
      await ctx.clock.sleep(await waiters.poll().catch(() => ctx.tuning.waiterIdlePollMs));
    }
    await serveIfStopped();
  })();
  try {
    return await work();
  } finally {
    isWorking = false;
    await serving;
    await waiters.drain();
  }
}
