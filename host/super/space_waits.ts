/**
 * Makes writers wait for space on the data device while an archive agent can still free some.
 *
 * An agent on any mount promises that (`archiver/space_protocol.ts`), and names a reserve that is
 * left for staging. Writers stop at the reserve. Their mount publishes a demand and polls until
 * enough is free, or until all agents have given up or are gone.
 *
 * Free blocks lie in a pool per mount, and the total is known only as of each mount's last commit.
 * So a transaction leaves its proportional part of the reserve in its pool, and then commits.
 *
 * Invariants
 *   - a waiting writer holds no cluster lock and no transaction
 *   - the promises are never read on behalf of an operation that holds a lock
 *   - every wait ends: an agent gives up after a time without progress, and promises expire
 */
import type { SpaceDemand, SpacePromise } from '../archiver/space_protocol.js';
import { INOS_MAX, Leases, promiseOf } from '../archiver/space_protocol.js';
import { encodeJson, nowMs } from '../archiver/stored.js';
import { BLOCK_SM_SIZE } from '../core/constants.js';
import type { Clock } from '../env/clock.js';
import type { SpaceGate } from '../fs/block_map.js';
import { Wait } from '../mount/op.js';
import type { ScoutfsError } from '../observe/errors.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';

const POLL_MS = 150;
/** Promises and free space are read again after this time, while blocks are being allocated. */
const FRESH_MS = 1000;
/** Each renewal commits, so that the agents' walks do not wait for this mount's transaction. */
const RENEW_MS = 1000;
const DEMAND_VALID_MS = 30_000;
/** A demand outlives its writers, so that the next one gets the agents' verdict at once. */
const LINGER_MS = 2000;
/** Below 1, so that commits reach the reserve in a few steps. */
const KEPT_SHARE = 0.75;

export interface SpaceWaitDeps {
  clock: Clock;
  /** This mount's free blocks, now and when its transaction was opened. */
  pool: { readonly totalAvail: number; readonly openedAvail: number };
  transSeq(): number;
  /** Waits for pending deletions, and commits. */
  reclaim(): Promise<void>;
  /** Of the whole volume, as committed. */
  freeBlocks(): Promise<number>;
  readPromises(): Promise<ReadonlyMap<string, Uint8Array>>;
  /** Sets or removes this mount's demand. */
  publish(value: Uint8Array | null): Promise<void>;
}

interface Waiter {
  ino: number;
  sinceMs: number;
  /** The file has blocks, which can be released once its writer has failed. */
  hasData: boolean;
  /** The allocator has failed; otherwise the writer has only reached the reserve. */
  isEmpty: boolean;
  wake(error: ScoutfsError | null): void;
}

export class SpaceWaits implements SpaceGate {
  /** Whether an agent runs on this mount. Other mounts look for promises once they are full. */
  hasAgent = (): boolean => false;
  private readonly waiters = new Set<Waiter>();
  private readonly leases: Leases<SpacePromise>;
  private promises: SpacePromise[] = [];
  private hadPromise = false;
  private reserveBlocks = 0;
  private freeBlocks = Infinity;
  private refreshedMs = -Infinity;
  private refreshing: Promise<void> | null = null;
  private serving: Promise<void> | null = null;
  /** Inodes whose next allocation may use the reserve, because an agent is blocked on them. */
  private readonly exempt = new Set<number>();
  private isStopped = false;

  constructor(private readonly d: SpaceWaitDeps) {
    this.leases = new Leases(d.clock, promiseOf);
  }

  /** The number of waiting operations. */
  get count(): number {
    return this.waiters.size;
  }

  /** The line of `debug/pending`. */
  pending(): Pending[] {
    const [oldest] = this.waiters;
    return oldest === undefined ? [] : [{ kind: 'space', sinceMs: oldest.sinceMs,
      text: `ino ${oldest.ino} requests ${this.waiters.size} free_blocks ${
        Number.isFinite(this.freeBlocks) ? this.freeBlocks : 0} reserve_blocks ${
        this.reserveBlocks}` }];
  }

  roomBlocks(ino: number): number {
    if (!this.hadPromise && !this.hasAgent()) return Infinity;
    // An error reaches the writers when they have to wait.
    if (!this.isFresh && !this.isStopped) this.refresh().catch(() => undefined);
    if (this.reserveBlocks === 0 || this.exempt.delete(ino)) return Infinity;
    if (this.isShort) return 0;
    const { totalAvail, openedAvail } = this.d.pool;
    // The allocator refills an empty pool.
    if (totalAvail === 0) return 1;
    const kept = Math.floor(openedAvail * KEPT_SHARE * this.reserveBlocks / this.freeBlocks);
    return Math.max(0, totalAvail - kept);
  }

  waitForRoom(ino: number, hasData: boolean): Wait {
    if (this.isShort) return this.wait(ino, hasData, false);
    return new Wait(this.d.reclaim().then(async () => {
      this.freeBlocks = await this.d.freeBlocks();
    }));
  }

  whenFull(ino: number, hasData: boolean): Error {
    const isHopeless = (this.promises.length === 0 && this.isFresh) || this.blocksAgent(ino);
    return isHopeless ? errnoError('ENOSPC') : this.wait(ino, hasData, true);
  }

  /** Withdraws the demand. Call it before the last commit. */
  async stop(): Promise<void> {
    this.isStopped = true;
    await Promise.allSettled([this.serving, this.refreshing]);
  }

  private get isFresh(): boolean {
    return this.d.clock.monotonicMs() - this.refreshedMs < FRESH_MS;
  }

  private get isShort(): boolean {
    return this.freeBlocks < this.reserveBlocks;
  }

  private blocksAgent(ino: number): boolean {
    return this.promises.some((p) => p.blockedOn.includes(BigInt(ino)));
  }

  private wait(ino: number, hasData: boolean, isEmpty: boolean): Wait {
    let abandon = (): void => undefined;
    const ready = new Promise<void>((resolve, reject) => {
      const waiter: Waiter = { ino, hasData, isEmpty, sinceMs: this.d.clock.monotonicMs(),
        wake: (error) => {
          abandon();
          if (error === null) resolve();
          else reject(error);
        } };
      abandon = () => { this.waiters.delete(waiter); };
      this.waiters.add(waiter);
    });
    this.serving ??= this.serve();
    return new Wait(ready, { unlock: true, abandon });
  }

  private refresh(): Promise<void> {
    this.refreshing ??= (async () => {
      try {
        const promises = [...this.leases.live(await this.d.readPromises()).values()];
        if (promises.length > 0) this.freeBlocks = await this.d.freeBlocks();
        this.promises = promises;
        this.hadPromise ||= promises.length > 0;
        this.reserveBlocks =
          Math.ceil(Math.max(0, ...promises.map((p) => p.reserveBytes)) / BLOCK_SM_SIZE);
      } finally {
        this.refreshedMs = this.d.clock.monotonicMs();
        this.refreshing = null;
      }
    })();
    return this.refreshing;
  }

  /** Runs while there are writers or a demand. Never rejects. */
  private async serve(): Promise<void> {
    const { clock } = this.d;
    const demand: Demand = { seq: null, inos: null, renewedMs: -Infinity, neededMs: -Infinity };
    do {
      try {
        await this.poll(demand);
      } catch (e) {
        for (const waiter of [...this.waiters]) waiter.wake(asScoutfsError(e));
      }
      const isOver = this.isStopped || clock.monotonicMs() - demand.neededMs >= LINGER_MS;
      if (this.waiters.size === 0 && isOver && demand.inos !== null) {
        [demand.seq, demand.inos] = [null, null];
        // A demand that cannot be removed expires.
        await this.d.publish(null).catch(() => undefined);
      }
      if (demand.inos !== null) await clock.sleep(POLL_MS);
    } while (this.waiters.size > 0 || demand.inos !== null);
    this.serving = null;
  }

  private async poll(demand: Demand): Promise<void> {
    const { d } = this;
    // Later writers are judged by the next poll, which commits their data first.
    const judged = [...this.waiters];
    const isRenewal = d.clock.monotonicMs() - demand.renewedMs >= RENEW_MS;
    if (judged.length > 0) {
      await this.refresh();
      const isNew = judged.some((w) => w.sinceMs >= demand.renewedMs);
      if (this.promises.length > 0 && (isRenewal || isNew)) {
        demand.seq ??= BigInt(d.transSeq());
        await d.reclaim();
        await this.refresh();
      }
      if (this.promises.length > 0) demand.neededMs = d.clock.monotonicMs();
      for (const waiter of judged) if (this.waiters.has(waiter)) this.judge(waiter, demand);
    } else if (!this.isShort) {
      demand.seq = null;
    }
    const inos = [...new Set([...this.waiters].map((w) => w.ino))].slice(0, INOS_MAX);
    const isSame = inos.join() === (demand.inos ?? []).join() && (inos.length === 0 || !isRenewal);
    if (isSame || this.promises.length === 0) return;
    if (inos.length > 0) demand.seq ??= BigInt(d.transSeq());
    [demand.inos, demand.renewedMs] = [inos, d.clock.monotonicMs()];
    await d.publish(encodeJson({ at: nowMs(d.clock), validMs: DEMAND_VALID_MS,
      seq: demand.seq ?? 0n, inos: inos.map(BigInt), stageBytes: 0 } satisfies SpaceDemand));
  }

  private judge(waiter: Waiter, demand: Demand): void {
    const { promises } = this;
    const { seq } = demand;
    if (promises.length === 0) {
      // Without an agent there is no reserve.
      waiter.wake(waiter.isEmpty ? errnoError('ENOSPC') : null);
    } else if (!this.isShort && (!waiter.isEmpty || this.d.pool.totalAvail > 0)) {
      // A verdict does not cover what is written from now on.
      demand.seq = null;
      waiter.wake(null);
    } else if (this.blocksAgent(waiter.ino)) {
      this.exempt.add(waiter.ino);
      waiter.wake(null);
    } else if (seq !== null && promises.every((p) => p.exhaustedSeq >= seq)) {
      // The agents can release this file now, which may be enough for the other writers.
      if (waiter.hasData) demand.seq = null;
      waiter.wake(errnoError('ENOSPC'));
    }
  }
}

/** This mount's demand. */
interface Demand {
  seq: bigint | null;
  /** null while it is not published */
  inos: number[] | null;
  renewedMs: number;
  /** When a writer last waited. */
  neededMs: number;
}
