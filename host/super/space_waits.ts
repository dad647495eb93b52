/**
 * Makes writers wait for space on the data device while an archive agent can still free some.
 *
 * An agent on any mount promises that (`space_protocol.ts`), and names a reserve that is
 * left for staging. Writers stop at the reserve. Their mount publishes a demand and polls until
 * enough is free, or until all agents have given up or are gone.
 *
 * Free blocks lie in a pool per mount, and the total is known only as of each mount's last commit.
 * So a transaction leaves its proportional part of the reserve in its pool, and then commits.
 *
 * A waiting writer holds the kernel's inode lock, so the agent of this mount must not set an xattr
 * on its file. The demand names such files, also between two waits of one call. If the agent is
 * blocked all the same, the writer may use the reserve. That is too little for a large fallocate,
 * which therefore enters the demand before it changes its file.
 *
 * Invariants
 *   - a waiting writer holds no transaction, and no cluster lock except in writeback, whose wait
 *     is short and does not depend on any other lock
 *   - the promises are never read on behalf of an operation that holds a lock
 *   - every wait ends: an agent gives up after a time without progress, and promises expire
 */
import type { SpaceDemand, SpacePromise } from '../observe/archive/space_protocol.js';
import { INOS_MAX, Leases, promiseOf } from '../observe/archive/space_protocol.js';
import { encodeJson, nowMs } from '../observe/archive/stored.js';
import { BLOCK_SM_SIZE } from '../core/constants.js';
import type { Clock } from '../env/clock.js';
import type { SpaceGate } from '../fs/block_map.js';
import { threadLine } from '../fs/data_waiters.js';
import { Wait } from '../mount/op.js';
import type { ScoutfsError } from '../observe/errors.js';
import { asScoutfsError, errnoError } from '../observe/errors.js';
import type { Pending } from '../observe/pending.js';
import type { Saved } from '../util/saved.js';

const POLL_MS = 150;
/** Promises and free space are read again after this time, while blocks are being allocated. */
const FRESH_MS = 1000;
/** Each renewal commits, so that the agents' walks do not wait for this mount's transaction. */
const RENEW_MS = 1000;
const DEMAND_VALID_MS = 30_000;
/** A demand outlives its writers, so that the next one gets the agents' verdict at once. */
const LINGER_MS = 2000;
/** A writer that blocks the agent, and cannot finish, fails after this time. */
const BLOCKING_MS = 30_000;
/** Writeback may hold up the agent that it waits for, whose promise must not expire meanwhile. */
const WRITEBACK_WAIT_MS = 10_000;
/** Of the reserve. The rest is for other mounts, for staging, and for writers' overruns. */
const WRITEBACK_SHARE = 1 / 8;
/** Of this mount's free blocks, if there is no reserve. A commit can halve them. */
const WRITEBACK_POOL_SHARE = 1 / 4;
/**
 * With fewer free blocks, the mount is full for mmap. Smaller shares would need a flush for every
 * few pages, and a flush would not leave room for a write of 1 MiB.
 */
const WRITEBACK_POOL_MIN_BLOCKS = 768;
/** Below 1, so that commits reach the reserve in a few steps. */
const KEPT_SHARE = 0.75;
/** An fallocate of up to this size is treated like a write request: it is not announced. */
const UNANNOUNCED_BLOCKS = 256;

export interface SpaceWaitDeps {
  clock: Clock;
  /**
   * This mount's free blocks, now and when its transaction was opened, and the blocks that its
   * earlier transactions have allocated.
   */
  pool: { readonly totalAvail: number; readonly openedAvail: number; readonly spentBlocks: number };
  /** The name of the promise of this mount's agent. */
  localPromise: string;
  transSeq(): number;
  /** Waits for pending deletions, and commits. */
  reclaim(): Promise<void>;
  /** Commits. If the pool then has fewer blocks, it waits for deletions and for other mounts. */
  refill(minBlocks: number): Promise<void>;
  /** Of the whole volume, as committed. */
  freeBlocks(): Promise<number>;
  readPromises(): Promise<ReadonlyMap<string, Uint8Array>>;
  /** Sets or removes this mount's demand. */
  publish(value: Uint8Array | null): Promise<void>;
}

interface Waiter {
  ino: number;
  sinceMs: number;
  uid?: number;
  tid?: number;
  /** What the call needs to finish. */
  needBlocks: number;
  blockingSinceMs?: number | undefined;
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
  /** The previous program of this mount may have published one. */
  private inheritsDemand = false;
  private reserveBlocks = 0;
  private measured = { freeBlocks: Infinity, spentBlocks: 0 };
  /** The inodes whose kernel lock the agent of this mount is waiting for. */
  private blockedOn: readonly bigint[] = [];
  /** The files of announced calls, and when each call was last active. */
  private readonly announced = new Map<number, number>();
  /** The files whose writers were woken and have not got their blocks yet, and since when. */
  private readonly woken = new Map<number, number>();
  private refreshedMs = -Infinity;
  private refreshing: Promise<void> | null = null;
  private serving: Promise<void> | null = null;
  /** Inodes whose next allocation may use the reserve, because an agent is blocked on them. */
  private readonly exempt = new Set<number>();
  /** While writeback gets no block: the blocks allocated before, its deadline, its last attempt. */
  private stall = { allocatedBlocks: -1, untilMs: 0, triedMs: 0 };
  private isStopped = false;

  constructor(private readonly d: SpaceWaitDeps) {
    this.leases = new Leases(d.clock, promiseOf);
  }

  save(): { hadPromise: boolean; hasDemand: boolean } {
    return { hadPromise: this.hadPromise, hasDemand: this.serving !== null };
  }

  restore({ hadPromise, hasDemand }: Saved<SpaceWaits>): void {
    this.hadPromise = hadPromise;
    this.inheritsDemand = hasDemand;
  }

  /** Call after a restart, before any writer runs: it would not know the reserve. */
  async resume(): Promise<void> {
    if (this.hadPromise) await this.refresh().catch(() => undefined);
    if (!this.inheritsDemand) return;

    // The writers that wait again renew the demand. Without them it is withdrawn.
    this.serving ??= this.serve({ inos: [], neededMs: this.d.clock.monotonicMs() });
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

  threadsText(): string {
    const monotonicMs = this.d.clock.monotonicMs();
    return [...this.waiters].map((w) => threadLine(w, 'space', 0, monotonicMs)).join('');
  }

  roomBlocks(ino: number, needBlocks: number): number {
    const blocks = this.allowance(ino, needBlocks);
    if (blocks > 0 && needBlocks > 0) this.woken.delete(ino);
    return blocks;
  }

  waitForRoom(ino: number, hasData: boolean, needBlocks: number): Wait {
    if (this.isShort(needBlocks)) return this.wait({ ino, hasData, needBlocks, isEmpty: false });
    return new Wait(this.d.reclaim().then(() => this.measure()));
  }

  /** Waits even if no promise is known: an agent may have started since they were read. */
  whenFull(ino: number, hasData: boolean, needBlocks: number): Wait {
    return this.wait({ ino, hasData, needBlocks, isEmpty: true });
  }

  whenFullForWriteback(ino: number): Wait | null {
    const { clock, pool } = this.d;
    const monotonicMs = clock.monotonicMs();
    const allocatedBlocks = pool.spentBlocks + Math.max(0, pool.openedAvail - pool.totalAvail);
    // The kernel sends one page after another, so they share a deadline.
    if (allocatedBlocks !== this.stall.allocatedBlocks ||
      monotonicMs - this.stall.triedMs >= WRITEBACK_WAIT_MS) {
      this.stall = { allocatedBlocks, untilMs: monotonicMs + WRITEBACK_WAIT_MS, triedMs: 0 };
    }
    const { stall } = this;
    stall.triedMs = monotonicMs;
    if (this.promises.length === 0 || this.isStopped || monotonicMs >= stall.untilMs) return null;

    const wait = this.wait({ ino, hasData: true, needBlocks: 1, isEmpty: true });
    const judged = wait.ready.catch(() => { stall.untilMs = -Infinity; });
    return new Wait(Promise.race([judged, clock.sleep(RENEW_MS)]).then(wait.abandon));
  }

  get writebackBlocksMax(): number {
    if (this.reserveBlocks > 0) return this.reserveBlocks * WRITEBACK_SHARE;

    // Any mount can allocate the other free blocks of the volume.
    const { totalAvail } = this.d.pool;
    return totalAvail < WRITEBACK_POOL_MIN_BLOCKS ? 0 : totalAvail * WRITEBACK_POOL_SHARE;
  }

  spareBlocks(writebackBlocks: number): number {
    if (this.reserveBlocks > 0) return Infinity;
    return Math.max(0, this.d.pool.totalAvail - writebackBlocks / WRITEBACK_POOL_SHARE);
  }

  /** A pool that a commit has refilled does not show what other mounts use of the reserve. */
  refill(): Promise<void> {
    return this.reserveBlocks > 0 ? this.measure() : this.d.refill(WRITEBACK_POOL_MIN_BLOCKS);
  }

  /** Unlike write(2), writeback cannot look for promises once the device is full. */
  requireReserveKnown(): void {
    if (this.isFresh || this.isStopped) return;

    const refreshed = this.refresh().catch(() => undefined);
    const isFirst = this.refreshedMs === -Infinity;
    if (isFirst) throw new Wait(refreshed, { unlock: true, uninterruptible: true });
  }

  beforeAnnounce(maxBlocks: number): Promise<void> | null {
    if (!this.mayAnnounce(maxBlocks) || this.isFresh) return null;
    return this.refresh().catch(() => undefined);
  }

  announce(ino: number, hasData: boolean, maxBlocks: number, missingBlocks: () => number): void {
    if (!this.mayAnnounce(maxBlocks)) return;
    if (this.reserveBlocks === 0 || this.announced.has(ino)) return;
    const { totalAvail, openedAvail } = this.d.pool;
    const spare = this.freeBlocks - Math.max(0, openedAvail - totalAvail) - this.reserveBlocks;
    if (maxBlocks <= spare || missingBlocks() <= Math.max(0, spare)) return;
    this.announced.set(ino, this.d.clock.monotonicMs());
    throw this.wait({ ino, hasData, needBlocks: 1, isEmpty: false });
  }

  withdraw(ino: number): void {
    this.announced.delete(ino);
    this.woken.delete(ino);
  }

  /** Withdraws the demand. Call it before the last commit. */
  async stop(): Promise<void> {
    this.isStopped = true;
    await Promise.allSettled([this.serving, this.refreshing]);
  }

  private mayAnnounce(maxBlocks: number): boolean {
    return maxBlocks > UNANNOUNCED_BLOCKS && this.hasAgent() && !this.isStopped;
  }

  private get isFresh(): boolean {
    return this.d.clock.monotonicMs() - this.refreshedMs < FRESH_MS;
  }

  /** Of the whole volume, as committed. This mount's commits count at once. */
  private get freeBlocks(): number {
    const { freeBlocks, spentBlocks } = this.measured;
    return Math.max(0, freeBlocks - (this.d.pool.spentBlocks - spentBlocks));
  }

  private async measure(): Promise<void> {
    const { spentBlocks } = this.d.pool;
    this.measured = { freeBlocks: await this.d.freeBlocks(), spentBlocks };
  }

  /** The agents free at least twice the reserve, so a writer never waits for more than that. */
  private isShort(needBlocks = 0): boolean {
    const { freeBlocks, reserveBlocks } = this;
    return freeBlocks < reserveBlocks + Math.min(needBlocks, Math.max(0, reserveBlocks - 1));
  }

  private allowance(ino: number, needBlocks: number): number {
    if (!this.hadPromise && !this.hasAgent()) return Infinity;
    // An error reaches the writers when they have to wait.
    if (!this.isFresh && !this.isStopped) this.refresh().catch(() => undefined);
    if (this.announced.has(ino)) this.announced.set(ino, this.d.clock.monotonicMs());
    if (this.reserveBlocks === 0 || (needBlocks > 0 && this.exempt.delete(ino))) return Infinity;
    if (this.isShort(needBlocks)) return 0;
    const { totalAvail, openedAvail } = this.d.pool;
    const kept = Math.floor(openedAvail * KEPT_SHARE * this.reserveBlocks / this.freeBlocks);
    if (totalAvail - kept >= needBlocks) return totalAvail - kept;
    // A commit does not help a pool that is unused. The allocator refills one that runs empty.
    return totalAvail >= openedAvail ? needBlocks : 0;
  }

  private wait(request: Omit<Waiter, 'sinceMs' | 'wake'>): Wait {
    let abandon = (): void => undefined;
    let noteUser: Wait['noteUser'];
    const ready = new Promise<void>((resolve, reject) => {
      const waiter: Waiter = { ...request, sinceMs: this.d.clock.monotonicMs(),
        wake: (error) => {
          if (error === null) {
            this.waiters.delete(waiter);
            this.woken.set(waiter.ino, this.d.clock.monotonicMs());
            resolve();
          } else {
            abandon();
            reject(error);
          }
        } };
      abandon = () => {
        this.waiters.delete(waiter);
        this.withdraw(waiter.ino);
      };
      noteUser = (uid, tid) => { Object.assign(waiter, { uid, tid }); };
      this.waiters.add(waiter);
    });
    this.serving ??= this.serve();
    return new Wait(ready, { unlock: true, abandon, noteUser });
  }

  private refresh(): Promise<void> {
    this.refreshing ??= (async () => {
      try {
        const live = this.leases.live(await this.d.readPromises());
        const promises = [...live.values()];
        if (promises.length > 0) await this.measure();
        this.promises = promises;
        // Each mount has its own kernel inodes, so the call of another agent is only slow.
        this.blockedOn = live.get(this.d.localPromise)?.blockedOn ?? [];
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
  private async serve(inherited: Partial<Demand> = {}): Promise<void> {
    const { clock } = this.d;
    const demand: Demand = {
      seq: null, inos: null, needBlocks: 0, renewedMs: -Infinity, neededMs: -Infinity, ...inherited,
    };
    do {
      try {
        await this.poll(demand);
      } catch (e) {
        for (const waiter of [...this.waiters]) waiter.wake(asScoutfsError(e));
      }
      const isOver = this.isStopped || clock.monotonicMs() - demand.neededMs >= LINGER_MS;
      if (this.isStopped) this.announced.clear();
      if (this.waiters.size + this.announced.size === 0 && isOver && demand.inos !== null) {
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
      demand.needBlocks = judged.reduce((most, w) => Math.max(most, w.needBlocks), 0);
      for (const waiter of judged) if (this.waiters.has(waiter)) this.judge(waiter, demand);
    } else if (!this.isShort(demand.needBlocks)) {
      demand.seq = null;
    }
    const inos = this.lockedInos();
    const isSame = inos.join() === (demand.inos ?? []).join() && (inos.length === 0 || !isRenewal);
    if (isSame || this.promises.length === 0) return;
    if (this.waiters.size > 0) demand.seq ??= BigInt(d.transSeq());
    [demand.inos, demand.renewedMs] = [inos, d.clock.monotonicMs()];
    await d.publish(encodeJson({ at: nowMs(d.clock), validMs: DEMAND_VALID_MS,
      seq: demand.seq ?? 0n, inos: inos.map(BigInt), stageBytes: 0 } satisfies SpaceDemand));
  }

  /** The files for the demand. A call that was killed between two waits expires here. */
  private lockedInos(): number[] {
    const monotonicMs = this.d.clock.monotonicMs();
    const waiting = new Set([...this.waiters].map((w) => w.ino));
    for (const [ino, activeMs] of this.announced) {
      if (waiting.has(ino)) this.announced.set(ino, monotonicMs);
      else if (monotonicMs - activeMs >= DEMAND_VALID_MS) this.announced.delete(ino);
    }
    for (const [ino, sinceMs] of this.woken) {
      if (monotonicMs - sinceMs >= LINGER_MS) this.woken.delete(ino);
    }
    return [...new Set([...this.announced.keys(), ...waiting, ...this.woken.keys()])]
      .slice(0, INOS_MAX).sort((a, b) => a - b);
  }

  private judge(waiter: Waiter, demand: Demand): void {
    const { promises } = this;
    const { seq } = demand;
    const monotonicMs = this.d.clock.monotonicMs();
    const hasBlocks = !waiter.isEmpty || this.d.pool.totalAvail > 0;
    waiter.blockingSinceMs = this.blockedOn.includes(BigInt(waiter.ino))
      ? waiter.blockingSinceMs ?? monotonicMs : undefined;
    if (promises.length === 0) {
      // Without an agent there is no reserve.
      waiter.wake(waiter.isEmpty ? errnoError('ENOSPC') : null);
    } else if (!this.isShort(waiter.needBlocks) && hasBlocks) {
      if (this.announced.has(waiter.ino) && demand.inos?.includes(waiter.ino) !== true) return;
      // A verdict does not cover what is written from now on.
      demand.seq = null;
      waiter.wake(null);
    } else if (waiter.blockingSinceMs !== undefined && hasBlocks &&
      this.freeBlocks >= waiter.needBlocks) {
      this.exempt.add(waiter.ino);
      waiter.wake(null);
    } else if ((seq !== null && promises.every((p) => p.exhaustedSeq >= seq)) ||
      monotonicMs - (waiter.blockingSinceMs ?? Infinity) >= BLOCKING_MS) {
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
  /** The largest request of the latest writers. */
  needBlocks: number;
  renewedMs: number;
  /** When a writer last waited. */
  neededMs: number;
}
