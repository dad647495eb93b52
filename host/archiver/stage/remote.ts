/**
 * Has the agent of another host read the segments that this host cannot: at once if it is known to
 * lack the drive, and otherwise after its own attempt has found a command target down.
 *
 * The agent writes the data into the file, which wakes the readers on every mount. Read-ahead,
 * streaming and failing the waiters stay with the caller, which gets the agent's results.
 *
 * Invariant: a call that fails means "retry". Only a result of the agent makes a segment lost.
 */
import { listOf } from '../../observe/archive/stored.js';
import { asScoutfsError } from '../../observe/errors.js';
import { forEachLimit } from '../../util/async.js';
import type { PooledTarget } from '../pool/target_pool.js';
import { isFatal } from '../stop.js';
import type { Request } from '../store/caller.js';
import { Caller } from '../store/caller.js';
import type { Context } from '../store/context.js';
import { commandTargets, mayReach, whyUnserved } from '../store/drives.js';
import type { Fetcher, Unfetched, Wanted } from '../store/fetch.js';
import type { Heartbeat } from '../store/heartbeat.js';
import { MISSED_BEATS_MAX } from '../store/heartbeat.js';
import { LedgerCache } from '../store/inspect.js';
import { Transfer } from '../store/transfers.js';

interface Result {
  outcome: string;
  cause?: string;
  waitsFor?: string[];
}

/** A read that either host can do. */
export interface Read<W, R> {
  here(items: readonly W[]): Promise<Map<W, R>>;
  /** Its reply has distinct `results`, and in `items` the index of each item's result. */
  request(items: readonly W[]): Promise<Request> | Request;
  /** Gets each result of the agent. @returns the result for this host */
  received?(item: W, result: R): R;
  isWanted?: (() => boolean) | undefined;
}

const isDown = (result: Result | undefined, { name }: PooledTarget): boolean =>
  result?.waitsFor?.includes(name) === true;
const isUnlinked = (result: Result | undefined): boolean => result?.cause === 'unlinked';

/** Only this mount can open such a file, so without a drive its readers would wait indefinitely. */
function unlinkedOn<R extends Result>({ announced, name }: PooledTarget, result: R): R {
  return { ...result, ...announced.drives === 0 ? { outcome: 'error' } : { waitsFor: [name] } };
}

export class Remote {
  readonly caller: Caller;
  /** The agents that have found a target down, the latest last. */
  private failed: string[] = [];

  constructor(private readonly ctx: Context, private readonly fetcher: Fetcher) {
    this.caller = new Caller(ctx);
  }

  /** The targets that this host leaves to others. */
  async lacking(): Promise<PooledTarget[]> {
    const { clock, targets, tuning } = this.ctx;
    const all = commandTargets(targets);
    for (const target of all) if ((await target.features()).drives === 0) target.noteCutOff();
    return all.filter(({ cutOffMs }) =>
      clock.monotonicMs() - cutOffMs < MISSED_BEATS_MAX * tuning.heartbeatMs);
  }

  async read<W extends Wanted, R extends Result>(items: readonly W[], read: Read<W, R>):
  Promise<Map<W, R | Unfetched>> {
    const targets = commandTargets(this.ctx.targets);
    if (targets.length === 0) return read.here(items);
    const results = new Map<W, R | Unfetched>();
    const groups = [...await this.byLackingTarget(items)];
    await forEachLimit(groups, groups.length, async ([first, all]) => {
      if (first) await this.ask(first, all, read, results);
      const left = all.filter((item) => !first || !results.has(item) ||
        isDown(results.get(item), first) || isUnlinked(results.get(item)));
      for (const [item, result] of left.length === 0 ? [] : await read.here(left)) {
        const remote = results.get(item);
        if (!first || !remote || !isDown(result, first)) results.set(item, result);
        else if (isUnlinked(remote)) results.set(item, unlinkedOn(first, remote));
      }
      for (const target of targets.filter((each) => each !== first)) {
        const down = left.filter((item) => isDown(results.get(item), target));
        if (down.length > 0) await this.ask(target, down, read, results);
      }
    });
    return results;
  }

  /** Groups the items by the target of their best copy, if this host lacks it. */
  private async byLackingTarget<W extends Wanted>(items: readonly W[]):
  Promise<Map<PooledTarget | undefined, W[]>> {
    const [lacking, ledgers] = [await this.lacking(), new LedgerCache(this.ctx)];
    const firsts = new Map<bigint, PooledTarget | undefined>();
    const ids = new Set(lacking.length === 0 ? [] : items.map(({ segment }) => segment.container));
    await forEachLimit([...ids], this.ctx.tuning.fileParallel, async (id) => {
      const [copy] = this.fetcher.ordered(await ledgers.get(id).catch(() => null));
      firsts.set(id, lacking.find(({ name }) => name === copy?.target));
    });
    return Map.groupBy(items, ({ segment }) => firsts.get(segment.container));
  }

  /** An agent that cannot write may still read, so it only comes later. */
  private choose(agents: readonly Heartbeat[], { name }: PooledTarget): Heartbeat | undefined {
    this.failed = this.failed.filter((id) => agents.some((agent) => agent.id === id));
    const rank = (agent: Heartbeat): number =>
      2 * this.failed.indexOf(agent.id) + Number(!mayReach(agent, name));
    return agents.filter(({ driveless }) => driveless?.includes(name) === false)
      .sort((a, b) => rank(a) - rank(b))[0];
  }

  private async ask<W extends Wanted, R extends Result>(target: PooledTarget, items: readonly W[],
    read: Read<W, R>, results: Map<W, R | Unfetched>): Promise<void> {
    const postpone = (reason: string | null): void => {
      if (reason === null) return;
      for (const item of items) {
        const waitsFor = results.get(item)?.waitsFor ?? [target.name];
        results.set(item, { outcome: 'retry', reason, waitsFor });
      }
    };
    using transfer = new Transfer(this.fetcher.transfers, target, items);
    transfer.phase = 'elsewhere';
    try {
      const answer = await this.caller.call(await read.request(items),
        (agents) => this.choose(agents, target), read.isWanted);
      if (answer === null) {
        if (target.announced.drives !== 0) return;
        postpone(whyUnserved(await this.caller.agents(), target.name));
        return;
      }
      const { agent, reply } = answer;
      const distinct = listOf(reply['results'], 'results') as R[];
      const indexes = listOf(reply['items'], 'items') as number[];
      this.failed = this.failed.filter((id) => id !== agent.id);
      if (distinct.some((result) => isDown(result, target))) this.failed.push(agent.id);
      else if (items.some((item) => results.has(item))) target.noteCutOff();
      for (const [i, item] of items.entries()) {
        const result = distinct[indexes[i] as number] as R;
        results.set(item, read.received?.(item, result) ?? result);
      }
    } catch (e) {
      if (isFatal(e)) throw e;
      postpone(`cannot stage through another host: ${asScoutfsError(e).message}`);
    }
  }
}
