/**
 * Stages the whole container for the first process that waits for data on tape. Reaching the
 * container takes minutes and reading it seconds, and its files are usually read together.
 *
 * Invariants
 *   - it stops at the high watermark, and never asks for other files to be released
 *   - the waiters of one container share one read, which ends early only if all have abandoned it
 */
import { inBatches } from '../../util/async.js';
import { BoundedCache } from '../../util/bounded_cache.js';
import { referenceName } from '../state/record.js';
import { isFatal } from '../stop.js';
import type { Context } from '../store/context.js';
import { MINUTE_MS } from '../tuning.js';
import type { StageOptions, StageResult, StageService } from './stage.js';
import type { Need } from './stage_plan.js';

/** The members that all recalls have planned, in units of `tuning.batchFiles`. Bounds memory. */
const PLANNED_BATCHES_MAX = 20;
/** A waiter behind more members gets a request of its own, if the program can share the read. */
const MEMBERS_BEFORE_MAX = 100;
const REMEMBERED_MAX = 10_000;

const keyOf = ({ ino, version, segment }: Need): string => `${ino} ${version} ${segment.offset}`;

interface Recall {
  results: Promise<Map<string, StageResult>>;
  /** For each of its waiters: whether it has stopped waiting without its data. */
  abandoned: (() => boolean)[];
}

export class ContainerRecalls {
  private readonly running = new Map<bigint, Recall>();
  /** When a recall last left members offline. Planning them for each waiter would be quadratic. */
  private readonly incompleteMs = new BoundedCache<bigint, number>(REMEMBERED_MAX);
  private planned = 0;

  constructor(private readonly ctx: Context, private readonly stager: StageService) {}

  /** Stages a waiter's segment, and the rest of its container if that is on tape. */
  async stage(need: Need, options: StageOptions, isAbandoned: () => boolean):
  Promise<StageResult | undefined> {
    const { ctx, running, stager } = this;
    const { container } = need.segment;
    // A copy that is blocked on this file may hold the slot that a recall is waiting for.
    const copy = ctx.reading.has(need.ino) ? null : await stager.fetcher.tapeCopies()(need.segment);
    if (copy !== null && !running.has(container) && !this.wasIncomplete(container)) {
      const abandoned: Recall['abandoned'] = [];
      const isWanted = (): boolean => abandoned.some((is) => !is());
      const results = this.recall(need, copy.target, { ...options, isWanted });
      running.set(container,
        { abandoned, results: results.finally(() => running.delete(container)) });
    }
    const recall = copy === null ? undefined : running.get(container);
    recall?.abandoned.push(isAbandoned);
    const shared = (await recall?.results)?.get(keyOf(need));
    if (shared?.outcome === 'done' || shared?.waitsFor !== undefined) return shared;
    return (await stager.stage([need], options)).get(need);
  }

  private wasIncomplete(id: bigint): boolean {
    return this.ctx.clock.monotonicMs() - (this.incompleteMs.get(id) ?? -Infinity) < MINUTE_MS;
  }

  private async recall(own: Need, target: string, options: StageOptions):
  Promise<Map<string, StageResult>> {
    const { ctx, ctx: { tuning: { batchFiles } }, stager } = this;
    const { container, at } = own.segment;
    const others: Need[] = [];
    try {
      const { queue } = await ctx.targets.get(target).features();
      const refusal = await stager.room.check(own.ino, own.offlineBytes, { purpose: 'container' });
      if (refusal !== null) return new Map();
      for await (const inos of inBatches(ctx.volume.search(referenceName(container)), batchFiles)) {
        if (this.planned >= PLANNED_BATCHES_MAX * batchFiles) break;
        this.planned += inos.length;
        const needs = await stager.needsIn(container, inos)
          .finally(() => { this.planned -= inos.length; });
        for (const need of needs.filter((each) => keyOf(each) !== keyOf(own))) {
          others.push(need);
          this.planned++;
        }
      }
      if (others.length === 0) return new Map();
      const isApart = queue > 0 &&
        others.filter(({ segment }) => segment.at < at).length > MEMBERS_BEFORE_MAX;
      const results = (await Promise.all((isApart ? [[own], others] : [[own, ...others]])
        .map((needs) => stager.stage(needs, { ...options, purpose: 'container' }))))
        .flatMap((some) => [...some]);
      const isCancelled = options.isWanted?.(own.ino) === false;
      if (!isCancelled && results.some(([, { outcome }]) => outcome !== 'done')) {
        this.incompleteMs.set(container, ctx.clock.monotonicMs());
      }
      return new Map(results.map(([need, result]) => [keyOf(need), result]));
    } catch (e) {
      // The waiter's own attempt reports an error that concerns it.
      if (isFatal(e)) throw e;
      return new Map();
    } finally {
      this.planned -= others.length;
    }
  }
}
