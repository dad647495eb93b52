/**
 * Runs the hours of drive work of a reclaim as a series of short jobs.
 *
 * Invariants
 *   - after a job, queued requests get as much time as the job took
 *   - anything can happen between two jobs, so each step reads the state of the index again
 */
import { TapeError } from '../../env/tape.js';
import { isPoolWanted } from '../access.js';
import type { TapeContext } from '../context.js';
import { CartridgeBusy, Failure, InUse, NoCartridge, isFailure } from '../errors.js';
import { pollUntil } from '../files.js';
import type { Library } from '../library.js';
import { withLibrary } from '../library.js';
import type { Cartridge } from '../object_index.js';
import { Queue } from '../queue.js';

/** Two errors make a bad cartridge read-only, and one suspends a bad drive. */
const ATTEMPTS_MAX = 3;

/** Can be repeated after an error. @returns whether the work is complete */
type Step = (library: Library, isTurnOver: () => boolean) => Promise<boolean>;

const isTransient = (e: unknown): boolean => e instanceof TapeError || e instanceof CartridgeBusy ||
  (!(e instanceof InUse || e instanceof NoCartridge) && isFailure(e, 'down'));

export function cartridgeWithId(ctx: TapeContext, id: string | null): Cartridge {
  const cartridge = ctx.index.load().cartridges.find((c) => c.id === id);
  if (cartridge !== undefined) return cartridge;
  throw new Failure('refused', 'a cartridge has left the index meanwhile; repeat the reclaim');
}

export async function loadById(library: Library, id: string | null): Promise<Cartridge> {
  await library.loadWhenFree(cartridgeWithId(library.ctx, id).name);
  return cartridgeWithId(library.ctx, id);
}

export class Turns {
  private lastJobMs = 0;

  /** @param source the name of the cartridge that is being reclaimed */
  constructor(private readonly ctx: TapeContext, private readonly source: string) {}

  /** Repeats a step until it is complete, preferably on the drive that has `cartridge`. */
  async run(cartridge: string | undefined, step: Step): Promise<void> {
    const { ctx, source } = this;
    const queue = new Queue(ctx);
    for (let failures = 0, isDone = false; !isDone;) {
      await pollUntil(ctx.clock, this.lastJobMs, () => {
        queue.refresh();
        return queue.items.length === 0;
      });
      ctx.index.load();
      try {
        isDone = await withLibrary(ctx, `reclaim ${source}`, (library) => this.job(library, step),
          cartridge, source);
        failures = 0;
      } catch (e) {
        if (!isTransient(e) || ++failures === ATTEMPTS_MAX) throw e;
      }
    }
  }

  private async job(library: Library, step: Step): Promise<boolean> {
    const { clock, config } = this.ctx;
    const startMs = clock.monotonicMs();
    const isTurnOver = (): boolean => isPoolWanted(this.ctx) ||
      clock.monotonicMs() - startMs >= Math.min(config.turnMs, config.waitMs / 2);
    library.publish({ activity: 'reclaiming' });
    for (;;) {
      const isDone = await step(library, isTurnOver);
      library.noteProgress();
      this.lastJobMs = clock.monotonicMs() - startMs;
      if (isDone || isTurnOver()) return isDone;
    }
  }
}
