/**
 * The targets' side of staging: choosing a copy, fetching ranges, thawing, and waiting for space.
 *
 * A call makes one attempt and reports for each segment whether it is done, should be retried, or
 * is lost. Copies are tried in this order: good ones (warm before cold, then in the order of the
 * policy), replaced ones, bad ones. A bad container usually still has intact members, and every
 * segment is checked anyway.
 *
 * Invariant: a segment is lost only when every copy was tried and is missing or corrupt. An
 * unreachable target, a cold object or a full disk mean "retry".
 */
import { asScoutfsError } from '../observe/errors.js';
import { storedRange } from './container_repack.js';
import type { Context } from './context.js';
import { holds } from './inspect.js';
import type { Copy, Ledger } from './ledger.js';
import { readLedger } from './ledger.js';
import { isBadObject, markBad, mismatch } from './objects.js';
import type { Need } from './stage_plan.js';
import { planStage, stageFromMemory, stageFromStream, stageZeros } from './stage_plan.js';
import type { PooledTarget } from './target_pool.js';
import type { Range } from './targets/target.js';
import { collect, failureOf } from './targets/target.js';
import { Semaphore, forEachLimit, groupBy, isFatal } from './tasks.js';

/** Small segments that are at most this far apart are fetched with one request. */
const JOIN_GAP_BYTES = 256 << 10;
const JOIN_BYTES_MAX = 8 << 20;
const CONTAINERS_PARALLEL = 4;
/** Bounds the memory and the temporary space of batches. Waiters do not queue here. */
const BATCH_FETCHES_MAX = 2;
const THAW_POLL_FIRST_MS = 1000;
const THAWS_MAX = 100_000;
const SPACE_WANTED_MS = 30_000;

export type StageResult =
  | { outcome: 'done' }
  /** `error` is a failure of the volume, which may or may not go away. */
  | { outcome: 'retry' | 'error' | 'lost'; reason: string };

export interface StageOptions {
  /** A process is waiting. */
  urgent?: boolean;
  /** No process is waiting for the data, so stop at the high watermark. */
  speculative?: boolean;
  /** Stage only the segments in this container. */
  container?: bigint;
  /** The targets to try first, in this order. */
  prefer?: readonly string[];
}

const DONE: StageResult = { outcome: 'done' };
const SEVERITY = ['done', 'retry', 'error', 'lost'];

/** Needs of one container that one request fetches. */
function joinNear(needs: readonly Need[], smallBytes: number): Need[][] {
  const runs: Need[][] = [];
  let [start, end, isOpen] = [0, 0, false];
  for (const need of [...needs].sort((a, b) => a.segment.at - b.segment.at)) {
    const { at, length } = need.segment;
    const isSmall = length <= smallBytes;
    if (!isOpen || !isSmall || at - end > JOIN_GAP_BYTES || at + length - start > JOIN_BYTES_MAX) {
      runs.push([]);
      start = at;
    }
    runs.at(-1)?.push(need);
    [end, isOpen] = [at + length, isSmall];
  }
  return runs;
}

function rangeIn(copy: Copy, { segment }: Need): Range {
  return storedRange(copy.gaps, { offset: segment.at, length: segment.length }) as Range;
}

export class Stager {
  private readonly batchFetches = new Semaphore(BATCH_FETCHES_MAX);
  /** Large segments in transfer, so that a waiter and a batch do not both fetch one. */
  private readonly inFlight = new Map<string, Promise<unknown>>();
  private readonly thaws = new Map<string, { pollMs: number; nextMs: number }>();
  private readonly thawPolls = new Map<string, Promise<string | null>>();
  private readonly locations = new Map<string, string>();
  private reservedBytes = 0;
  private wanted = { bytes: 0, untilMs: 0 };

  constructor(private readonly ctx: Context) {}

  /** Free space that staging is waiting for; the release pass provides it. */
  get wantedBytes(): number {
    return this.ctx.clock.monotonicMs() < this.wanted.untilMs ? this.wanted.bytes : 0;
  }

  /** Stages files, sorted by container and offset. */
  async stageFiles(inos: readonly bigint[], options: StageOptions = {}):
  Promise<Map<bigint, StageResult>> {
    const results = new Map<bigint, StageResult>();
    const needs: Need[] = [];
    await forEachLimit(inos, this.ctx.tuning.fileParallel, async (ino) => {
      const planned = await this.plan(ino);
      results.set(ino, Array.isArray(planned) ? DONE : planned);
      if (!Array.isArray(planned)) return;
      needs.push(...planned.filter(({ segment }) =>
        segment.container === (options.container ?? segment.container)));
    });
    for (const [{ ino }, result] of await this.stage(needs, options)) {
      const before = results.get(ino) ?? DONE;
      if (SEVERITY.indexOf(result.outcome) > SEVERITY.indexOf(before.outcome)) {
        results.set(ino, result);
      }
    }
    return results;
  }

  /** The segments that a file needs. Stages at once what needs no target. */
  async plan(ino: bigint): Promise<Need[] | StageResult> {
    try {
      await using file = await this.ctx.volume.open(ino);
      if (file?.posix.type !== 'file') return [];
      const plan = await planStage(file);
      await stageZeros(file, plan);
      if (plan.needs !== null) return plan.needs;
      if ((await file.stat()).dataVersion !== plan.version) return await this.plan(ino);
      return { outcome: 'lost', reason: `the archive has no copy of version ${plan.version}` };
    } catch (e) {
      return this.volumeFailure(e, this.ctx.tuning.smallBytes);
    }
  }

  async stage(needs: readonly Need[], options: StageOptions): Promise<Map<Need, StageResult>> {
    const results = new Map<Need, StageResult>();
    const containers = [...groupBy(needs, (need) => need.segment.container)]
      .sort(([a], [b]) => (a < b ? -1 : 1));
    await forEachLimit(containers, CONTAINERS_PARALLEL, async ([id, members]) => {
      try {
        await this.stageContainer(id, members, options, results);
      } catch (e) {
        const result = this.volumeFailure(e, 0);
        for (const need of members) results.set(need, results.get(need) ?? result);
      }
    });
    return results;
  }

  private volumeFailure(e: unknown, bytes: number): StageResult {
    if (isFatal(e)) throw e;
    const { errno, message } = asScoutfsError(e);
    if (errno === 'ESTALE') return { outcome: 'retry', reason: 'the file was changed' };
    return errno === 'ENOSPC' ? this.waitForSpace(bytes) : { outcome: 'error', reason: message };
  }

  private waitForSpace(bytes: number): StageResult {
    this.wanted = {
      bytes: Math.max(bytes, this.wantedBytes),
      untilMs: this.ctx.clock.monotonicMs() + SPACE_WANTED_MS,
    };
    return { outcome: 'retry', reason: 'the data device is full' };
  }

  private ordered(ledger: Ledger | null, prefer: readonly string[] = []): Copy[] {
    const { rules, targets } = this.ctx.policy;
    // A container does not know its rule, but rules with the same targets rarely differ in order.
    const rule = rules.find(({ copies }) => copies.length === ledger?.wants.length &&
      copies.every((name) => ledger.wants.includes(name)));
    const names = [...prefer, ...rule?.copies ?? [], ...targets.map((target) => target.name)];
    const rank = (c: Copy): number =>
      (c.bad !== null ? 4 : c.old !== null ? 2 : 0) + Number(c.cold);
    return (ledger?.copies ?? []).filter((c) => this.ctx.targets.find(c.target) !== undefined)
      .sort((a, b) => rank(a) - rank(b) || names.indexOf(a.target) - names.indexOf(b.target));
  }

  private async stageContainer(id: bigint, needs: readonly Need[], options: StageOptions,
    results: Map<Need, StageResult>): Promise<void> {
    const { ctx } = this;
    const tried = new Set<string>();
    const postponed = new Map<Need, string>();
    let lastError = `container ${id} has no copy on any target`;
    let mayThaw = true;
    // The ledger is read again after each copy: repacking may have replaced the object meanwhile.
    for (let open = needs; open.length > 0; open = open.filter((need) => !results.has(need))) {
      const copy = this.ordered(await readLedger(ctx.volume, id), options.prefer)
        .find((c) => !tried.has(`${c.target}:${c.key}`));
      if (copy === undefined) {
        for (const need of open) {
          const reason = postponed.get(need);
          results.set(need, reason === undefined ? { outcome: 'lost', reason: lastError }
            : { outcome: 'retry', reason });
        }
        return;
      }
      tried.add(`${copy.target}:${copy.key}`);
      const target = ctx.targets.get(copy.target);
      const held = open.filter((need) => holds(copy, need.segment));
      await forEachLimit(joinNear(held, ctx.tuning.smallBytes), BATCH_FETCHES_MAX, async (run) => {
        ctx.stop.check();
        let reason = await this.whyUnreadable(target, copy, mayThaw);
        try {
          if (reason === null) await this.stageRun(target, copy, run, options, results);
        } catch (e) {
          if (isBadObject(e)) {
            lastError = asScoutfsError(e).message;
            await markBad(ctx, id, copy, e);
          } else {
            reason = await this.readFailure(target, copy, e);
          }
        }
        if (reason !== null) for (const need of run) postponed.set(need, reason);
      });
      // Thawing is slow and costs money: a warm target gets some time to come back first.
      const since = target.problem('read')?.since;
      if (since !== undefined && ctx.now() - since < ctx.tuning.thawPollMs) mayThaw = false;
    }
  }

  /** @throws what is no failure of the target */
  private async readFailure(target: PooledTarget, copy: Copy, e: unknown): Promise<string> {
    if (failureOf(e) === null) throw e;
    this.ctx.stop.check();
    if (failureOf(e) === 'cold') return await this.thaw(target, copy) ?? asScoutfsError(e).message;
    target.failed('read', e);
    return asScoutfsError(e).message;
  }

  /** @returns null when a read is worth trying */
  async whyUnreadable(target: PooledTarget, copy: Copy, mayThaw: boolean): Promise<string | null> {
    if (!target.isWorthTrying('read')) return target.problem('read')?.message ?? null;
    const isThawing = this.thaws.has(`${copy.target}:${copy.key}`);
    if (!copy.cold && !isThawing) return null;
    return mayThaw || isThawing ? this.thaw(target, copy) : `target ${copy.target} is cold`;
  }

  /** Requests a thaw once, then polls at growing intervals. @returns null once it is readable */
  thaw(target: PooledTarget, copy: Copy): Promise<string | null> {
    const name = `${copy.target}:${copy.key}`;
    const poll = this.thawPolls.get(name) ??
      this.pollThaw(target, copy, name).finally(() => this.thawPolls.delete(name));
    this.thawPolls.set(name, poll);
    return poll;
  }

  private async pollThaw(target: PooledTarget, copy: Copy, name: string): Promise<string | null> {
    const { clock, tuning, log } = this.ctx;
    const waiting = `target ${copy.target}: ${copy.key} is being restored from cold storage`;
    const before = this.thaws.get(name);
    if (before !== undefined && clock.monotonicMs() < before.nextMs) return waiting;
    const pollMs = Math.min(2 * (before?.pollMs ?? THAW_POLL_FIRST_MS / 2), tuning.thawPollMs);
    if (this.thaws.size >= THAWS_MAX) this.thaws.clear();
    try {
      const { state } = await target.io.stat(copy.key);
      if (state === 'warm') {
        this.thaws.delete(name);
        return null;
      }
      this.thaws.set(name, { pollMs, nextMs: clock.monotonicMs() + pollMs });
      if (state === 'cold') {
        await target.io.thaw(copy.key);
        log.info(waiting);
      }
      return waiting;
    } catch (e) {
      // The read that follows finds the object missing and marks it.
      if (isBadObject(e)) return null;
      target.failed('read', e);
      return asScoutfsError(e).message;
    }
  }

  /** The position of a range on the medium, as a key for sorting. */
  private async placeOf(target: PooledTarget, copy: Copy, offset: number): Promise<string> {
    const name = `${copy.target}:${copy.key}`;
    if (this.locations.size >= THAWS_MAX) this.locations.clear();
    const location = this.locations.get(name) ??
      await target.io.locate(copy.key).catch(() => null) ?? '';
    this.locations.set(name, location);
    return `${location} ${copy.key} ${String(offset).padStart(16, '0')}`;
  }

  /** @returns why there is no room, or null */
  private async checkSpace(bytes: number, options: StageOptions): Promise<StageResult | null> {
    // A small urgent stage just tries: that is faster than querying the free space.
    if (options.urgent === true && bytes <= this.ctx.tuning.smallBytes) return null;
    const { totalBytes, freeBytes } = await this.ctx.volume.space();
    const left = freeBytes - this.reservedBytes - bytes;
    if (options.speculative !== true) return left < 0 ? this.waitForSpace(bytes) : null;
    return 1 - left / totalBytes < this.ctx.policy.release.high ? null
      : { outcome: 'retry', reason: 'the data device is above the high watermark' };
  }

  /** Sets the results of the needs that this copy settles. @throws errors of target and object */
  private async stageRun(target: PooledTarget, copy: Copy, run: readonly Need[],
    options: StageOptions, results: Map<Need, StageResult>): Promise<void> {
    const first = run[0] as Need;
    const isLarge = first.segment.length > this.ctx.tuning.smallBytes;
    const flight = `${first.ino}:${first.segment.offset}`;
    const bytes = run.reduce((sum, need) => sum + need.offlineBytes, 0);
    const transfer = async (): Promise<void> => {
      while (this.inFlight.has(flight)) await this.inFlight.get(flight);
      const work = (async () => {
        const refusal = await this.checkSpace(bytes, options);
        if (refusal !== null) {
          for (const need of run) results.set(need, refusal);
          return;
        }
        this.reservedBytes += bytes;
        await this.transfer(target, copy, run, results)
          .finally(() => { this.reservedBytes -= bytes; });
      })();
      if (isLarge) {
        this.inFlight.set(flight, work.catch(() => undefined)
          .then(() => this.inFlight.delete(flight)));
      }
      await work;
    };
    // A copy that is blocked on this file holds a slot, which may be the only one.
    if (run.some((need) => this.ctx.reading.has(need.ino))) return transfer();
    const { urgent = false } = options;
    const place = await this.placeOf(target, copy, first.segment.at);
    const inSlot = (): Promise<void> => target.slots.run(transfer, { urgent, place });
    return urgent ? inSlot() : this.batchFetches.run(inSlot, { place });
  }

  private async transfer(target: PooledTarget, copy: Copy, run: readonly Need[],
    results: Map<Need, StageResult>): Promise<void> {
    const { volume, tuning, stats } = this.ctx;
    const [first, last] = [run[0] as Need, rangeIn(copy, run.at(-1) as Need)];
    const { offset } = rangeIn(copy, first);
    async function* fetch(): AsyncGenerator<Uint8Array> {
      const range = { offset, length: last.offset + last.length - offset };
      for await (const chunk of target.io.get(copy.key, range)) {
        stats.fetchedBytes += chunk.length;
        yield chunk;
      }
      target.succeeded('read');
    }
    const data = first.segment.length > tuning.smallBytes ? null : await collect(fetch());
    const corrupt: Need[] = [];
    await forEachLimit(run, tuning.fileParallel, async (need) => {
      const at = rangeIn(copy, need).offset - offset;
      try {
        const staged = data === null ? await stageFromStream(volume, need, fetch)
          : await stageFromMemory(volume, need, data.subarray(at, at + need.segment.length));
        if (staged === null) {
          corrupt.push(need);
          return;
        }
        stats.counters.stagedSegments += Math.sign(staged);
        stats.counters.stagedBytes += staged;
        results.set(need, DONE);
      } catch (e) {
        if (failureOf(e) !== null) throw e;
        results.set(need, this.volumeFailure(e, need.offlineBytes));
      }
    });
    if (corrupt[0] !== undefined) {
      throw mismatch(copy, `has the wrong SHA-256 for the member at ${corrupt[0].segment.at}`);
    }
  }
}
