/**
 * Lists the catalogue for a reader that processes wait for, and that can do without a target.
 *
 * Once one target has shown a catalogue, the others get a limited time. One that misses it counts
 * as unreachable, and its request continues in the background.
 *
 * Invariants
 *   - a target that is silent or down delays one listing. Later ones wait for it only briefly,
 *     until it has completed a request.
 *   - while no target has shown a catalogue, none is given up
 *   - the entries come from requests that began after the call, so they have every earlier purge
 *   - a target has one request at a time, because each can block a thread
 */
import type { Clock } from '../../env/clock.js';
import { Gate, withTimeout } from '../../util/async.js';
import { LATENCY_FACTOR, StallError } from '../targets/stall.js';
import type { CallOptions, ObjectEntry, Target } from '../targets/target.js';
import { TargetError } from '../targets/target.js';
import { parsePartKey } from './part.js';
import { PartStore } from './part_store.js';

/** How long a reader waits for a target if another one can serve it. */
export const FAILOVER_MS = 3000;
/** For a target that has failed. If it is back and fast, this listing has it already. */
const RETRY_WAIT_MS = 100;

/** Listing the whole catalogue can take far longer than listing its newest parts. */
type Extent = 'whole' | 'newest';

/** The listings of one target. */
class TargetLister {
  /** Null if the last listing has succeeded. */
  private failure: TargetError | null = null;
  /** Of the last successful listings. */
  private readonly durationsMs = new Map<Extent, number>();
  private readonly turn = new Gate(1);

  constructor(readonly target: Target, private readonly clock: Clock) {}

  /** @param isOptional resolves once another target has shown a catalogue @throws TargetError */
  async list(request: () => AsyncIterable<ObjectEntry>, extent: Extent, isOptional: Promise<void>):
  Promise<ObjectEntry[]> {
    const { clock, durationsMs } = this;
    const expectedMs = durationsMs.get(extent) ?? durationsMs.get('whole') ?? 0;
    const waitMs = this.failure !== null ? RETRY_WAIT_MS
      : Math.max(FAILOVER_MS, LATENCY_FACTOR * expectedMs);
    let isWaiting = true;
    const entries = this.turn.run(async () => (isWaiting ? this.collect(request(), extent) : []));

    await Promise.race([entries, isOptional]);
    const result = await withTimeout(clock, waitMs, entries);
    if (result !== null) return result;

    isWaiting = false;
    this.failure ??= new StallError(this.target.name);
    throw this.failure;
  }

  private async collect(listing: AsyncIterable<ObjectEntry>, extent: Extent):
  Promise<ObjectEntry[]> {
    const startMs = this.clock.monotonicMs();
    const entries: ObjectEntry[] = [];
    try {
      for await (const entry of listing) entries.push(entry);
    } catch (e) {
      if (e instanceof TargetError) this.failure = e;
      throw e;
    }

    this.failure = null;
    this.durationsMs.set(extent, this.clock.monotonicMs() - startMs);
    return entries;
  }
}

export class FailoverLister {
  private readonly listers: readonly TargetLister[];

  constructor(targets: readonly Target[], clock: Clock) {
    this.listers = targets.map((target) => new TargetLister(target, clock));
  }

  /** As `PartStore.list`. */
  list(archive: string, from = 0, options?: CallOptions): Promise<PartStore> {
    const extent = from > 0 ? 'newest' : 'whole';
    const hasCatalogue: PromiseWithResolvers<void> = Promise.withResolvers();

    const targets = this.listers.map((lister): Target => ({
      ...lister.target,
      async *list(...request) {
        const entries =
          await lister.list(() => lister.target.list(...request), extent, hasCatalogue.promise);
        // A new target has an owner record before it has a part.
        if (entries.some(({ key }) => parsePartKey(key) !== null)) hasCatalogue.resolve();
        yield* entries;
      },
    }));
    return PartStore.list(targets, archive, from, options);
  }
}
