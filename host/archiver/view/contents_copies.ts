/**
 * Asks the targets whether a copy of a segment can be read now, and ranks them by their replies.
 *
 * Invariants
 *   - a copy is `readable` only if its target has shown the object in the last `STAT_LIFE_MS`
 *   - a sequential target gets no request
 *   - a target that does not reply delays the others by `PATIENCE_MS`, once in `AVOID_MS`
 */
import type { Clock } from '../../env/clock.js';
import { asScoutfsError } from '../../observe/errors.js';
import { withTimeout } from '../../util/async.js';
import { WeightedCache } from '../../util/weighted_cache.js';
import type { PooledTarget, TargetPool } from '../pool/target_pool.js';
import type { Recovery } from '../restore/recovery.js';
import type { Copy, ObjectId } from '../state/ledger.js';
import { isAmong, isReadable, storedOf } from '../state/ledger.js';
import type { Segment } from '../state/record.js';
import type { Copies } from '../store/fetch.js';
import { Fetcher, rangeIn } from '../store/fetch.js';
import { coldText } from '../store/thaws.js';
import { checkKeyFor } from '../store/objects.js';
import type { ObjectStat } from '../targets/target.js';
import { failureOf } from '../targets/target.js';

const STAT_LIFE_MS = 2000;
const STATS_MAX = 10_000;
const PATIENCE_MS = 2000;
const AVOID_MS = 30_000;

/** `suspect`: it is marked bad or has the wrong size, but most of its members may be intact. */
export interface Present {
  state: 'readable' | 'suspect';
  copy: Copy;
}

/** `failing`: the target is down, or this node lacks the key. `offline`: on tape, or cold. */
export interface Obstacle {
  state: 'failing' | 'offline' | 'absent';
  reason: string;
  /** When the target has reported the object as missing. */
  missingMs?: number;
}

export type Verdict = Present | Obstacle;

/** A fetcher for one container. It is cheap, and must not outlast the hold on the listing. */
export function onlineFetcher(recovery: Recovery, copies: Copies): Fetcher {
  const deps = recovery.fetchDeps();
  const { smallBytes } = recovery.tuning;
  return new Fetcher({
    ...deps, tuning: { ...deps.tuning, smallBytes }, isOnlineOnly: true,
    // A target that has failed is tried last, but a file without another copy still needs it.
    isWorthTrying: () => Promise.resolve(true),
  }, () => Promise.resolve(copies));
}

/** A key is never used for other bytes, so a renamed or mirrored target has the same objects. */
function twinsOf(pool: TargetPool, copies: readonly Copy[]): Copy[] {
  const twins = new Map<string, Copy>();
  for (const { name: target, spec } of pool.all) {
    for (const copy of spec.sequential === true ? [] : copies) {
      const twin = { ...copy, target, cold: false, bad: null, old: null };
      if (!isAmong(copies, twin)) twins.set(`${target} ${copy.key}`, twin);
    }
  }
  return [...twins.values()];
}

export const isPresent = (verdict: Verdict): verdict is Present => 'copy' in verdict;

export class CopyProbe {
  private readonly stats: WeightedCache<string, ObjectStat | Obstacle>;
  private readonly running = new Map<string, Promise<ObjectStat | Obstacle>>();
  /** By the name of a target that was slow or down. */
  private readonly avoidedUntilMs = new Map<string, number>();

  constructor(private readonly clock: Clock) {
    this.stats = new WeightedCache(STATS_MAX, { clock, lifeMs: STAT_LIFE_MS });
  }

  /** @returns one readable copy, or else the verdicts on all */
  async probe(recovery: Recovery, ledger: Copies, segment: Segment): Promise<Verdict[]> {
    const { pool } = recovery;
    const holders = ledger.copies.filter((copy) => rangeIn(copy, segment) !== null);
    const preferred = this.preferred(recovery, ledger);
    const online =
      onlineFetcher(recovery, ledger).ordered({ ...ledger, copies: holders }, preferred);
    const verdicts = await this.firstReadable(pool, online);
    if (verdicts[0]?.state === 'readable') return verdicts;

    // A twin is a guess, so its failure is an obstacle only if the policy has no other holder.
    const hasHolder = holders.some(({ target }) => pool.find(target) !== undefined);
    const twins = await this.firstReadable(pool, twinsOf(pool, holders));
    if (twins[0]?.state === 'readable') return twins;

    const others = holders.filter((copy) => !isAmong(online, copy))
      .map(({ target }): Obstacle => (pool.find(target) === undefined
        ? { state: 'absent', reason: `the policy lacks target ${target}` }
        : { state: 'offline', reason: `its copy is on the sequential target ${target}` }));
    return [...verdicts, ...others, ...hasHolder ? [] : twins];
  }

  /** The targets to try first: those that have not been slow or down lately, in the usual order. */
  preferred(recovery: Recovery, ledger: Copies, first?: ObjectId): string[] {
    const nowMs = this.clock.monotonicMs();
    const copies = [...first ? [first] : [], ...onlineFetcher(recovery, ledger).ordered(ledger)];
    return copies.map(({ target }) => target).filter((name) =>
      nowMs >= (this.avoidedUntilMs.get(name) ?? 0) &&
      recovery.pool.find(name)?.isWorthTrying('read') === true);
  }

  /** The target is tried last for a while. */
  avoid(target: string): void {
    this.avoidedUntilMs.set(target, this.clock.monotonicMs() + AVOID_MS);
  }

  /** After a failed read, which contradicts the replies. */
  forget(): void {
    this.stats.clear();
  }

  /** Checks the copies in turn, but starts the next check when one takes long. */
  private async firstReadable(pool: TargetPool, copies: readonly Copy[]): Promise<Verdict[]> {
    const checks: Promise<Verdict>[] = [];
    const { promise: readable, resolve: onReadable } = Promise.withResolvers<Verdict[]>();

    for (const copy of copies) {
      const check = this.check(pool.get(copy.target), copy).then((verdict) => {
        if (verdict.state === 'readable') onReadable([verdict]);
        return verdict;
      });
      checks.push(check);

      const first = await withTimeout(this.clock, PATIENCE_MS, Promise.race([readable, check]));
      if (Array.isArray(first)) return first;
      if (first === null) this.avoid(copy.target);
    }
    return Promise.race([readable, Promise.all(checks)]);
  }

  private async check(target: PooledTarget, copy: Copy): Promise<Verdict> {
    const stat = await this.stat(target, copy.key);
    if ('reason' in stat) return stat;
    if (stat.state !== 'warm') return { state: 'offline', reason: coldText(copy) };

    try {
      await checkKeyFor(target, copy);
    } catch (e) {
      return { state: 'failing', reason: asScoutfsError(e).message };
    }

    const isSound = isReadable(copy) && stat.size === storedOf(copy).size;
    return { state: isSound ? 'readable' : 'suspect', copy };
  }

  /** A reply is kept from its arrival on, or a slow target would be asked for every file. */
  private stat(target: PooledTarget, key: string): Promise<ObjectStat | Obstacle> {
    const name = `${target.name} ${key}`;
    const known = this.stats.get(name);
    if (known !== undefined) return Promise.resolve(known);

    const request = this.running.get(name) ?? target.io.stat(key)
      .catch((e: unknown) => this.obstacleOf(target, e))
      .then((reply) => this.stats.set(name, reply))
      .finally(() => this.running.delete(name));
    this.running.set(name, request);
    return request;
  }

  private obstacleOf(target: PooledTarget, e: unknown): Obstacle {
    const reason = asScoutfsError(e).message;
    if (failureOf(e) === 'missing') {
      return { state: 'absent', reason, missingMs: this.clock.monotonicMs() };
    }
    if (failureOf(e) === null) throw e;

    this.avoid(target.name);
    return { state: 'failing', reason };
  }
}
