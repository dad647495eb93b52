/**
 * Commits of the server: one transaction that all handlers share.
 *
 * A handler holds the commit, changes trees, then applies: `apply` returns when a super block that
 * includes the changes is stable. One handler runs at a time (its core calls wait for blocks in
 * between, and half-made changes of two handlers must not mix), but any number wait in apply, and
 * one commit serves them all:
 *
 *   hold ... hold ... hold ...  --queue empty, batch full or room short-->  commit, wake all
 *
 * Free blocks. Two pairs of block lists and two extent trees, all in the super:
 *
 *   active pair   what this transaction allocates from and frees into
 *   other pair    other avail is refilled from the core avail tree, other freed emptied into the
 *                 core freed tree, by each commit; everything that clients return goes to other
 *                 freed
 *   after a commit the pairs swap; the trees swap when avail is short and freed larger
 *
 * So a block freed in a commit is allocated at the earliest after it is stable. That also holds
 * with `reusesFirst`, where lists are filled from both trees (decision 33): the freed tree receives
 * blocks only as the last change of a commit. While a commit is held as a snapshot, the freed tree
 * has its blocks, so the trees do not swap and only avail is allocated from (snapshot_holds.ts).
 *
 * Invariants
 *   - blocks are written and flushed before the super, the super is flushed before any response is
 *     sent
 *   - the super block that was read is rewritten and flushed before anything else. A server whose
 *     last flush failed may have left it only in a cache; until it is durable, its commit must not
 *     be reported as done and the previous commit's blocks must not be overwritten
 *   - readers get `stable`, a decoded copy that is replaced in one step
 *   - after any failed commit nothing more is written: the next server starts from the last stable
 *     super. `fatal` relies on this: dropping everything unwritten undoes a change that failed
 *     halfway
 *
 * Source: server.md 3, alloc.md 6, trans.md 7.
 */
import type { Core, Ptr } from '../core/core.js';
import type { SuperBlock } from '../core/format.js';
import { Rec, TreeSpace } from '../core/trees.js';
import { newBlock } from '../disk/block.js';
import { writeSuper } from '../disk/super.js';
import type { Device } from '../env/device.js';
import { C, type Counters } from '../observe/counters.js';
import { ERRNO, ScoutfsError, asScoutfsError, assert, errnoError } from '../observe/errors.js';
import { fillFreedList } from './fill_freed.js';
import { SuperRec, aRootTotal, listTotalNr } from './records.js';

/** The budget of one hold, for blocks to allocate and for space to record freed ones. */
export const HOLD_BLOCKS = 500;
/** With less than this left, commit before the next handler runs. */
const HOLD_ROOM_BLOCKS = 2 * HOLD_BLOCKS;
/** Handlers that one commit serves. */
const BATCH_MAX = 64;
/** Commits attempted to make room for one hold before it fails. */
const ROOM_COMMITS_MAX = 4;
const FILL_LO_BLOCKS = 4092;
const FILL_TARGET_BLOCKS = 8185;
const LIST_HEAD_BYTES = 32;
/** The super block has two freed lists, used alternately. */
const FREED_LISTS = 2;

interface Waiter {
  resolve: () => void;
  reject: (e: ScoutfsError) => void;
}

/** One handler's hold on the open commit. */
export class Hold {
  held = true;
  private availStart: number;
  private freedStart: number;

  constructor(private readonly commits: Commits) {
    this.availStart = commits.space.availNr;
    this.freedStart = commits.space.freedRemaining;
  }

  /** Blocks consumed since the hold, the larger of allocated and freed. */
  get used(): number {
    const { space } = this.commits;
    return Math.max(this.availStart - space.availNr, this.freedStart - space.freedRemaining);
  }

  /** Releases the hold without waiting; any changes go into the next commit. */
  release(): void {
    if (!this.held) return;
    this.held = false;
    this.commits.leave();
  }

  /** Waits until the changes are stable. @throws why the commit failed */
  async apply(): Promise<void> {
    assert(this.held, 'changes are applied under a hold');
    this.held = false;
    await this.commits.join();
  }

  /** Holds again after `apply`. */
  async hold(): Promise<void> {
    assert(!this.held, 'a handler holds the commit once');
    await this.commits.enter();
    this.held = true;
    this.availStart = this.commits.space.availNr;
    this.freedStart = this.commits.space.freedRemaining;
  }

  /** Makes the changes stable and continues in the next transaction. */
  async again(): Promise<void> {
    await this.apply();
    await this.hold();
  }
}

/** The holds on earlier commits, as far as allocation depends on them. */
export interface Snapshots {
  readonly isHolding: boolean;
  /** The freed tree is being moved to the avail tree. */
  readonly isSweeping: boolean;
  /** Called after blocks were taken from a tree. It may end the holds. */
  allocated(): void;
}

export interface CommitDeps {
  core: Core;
  device: Device;
  counters: Counters;
  /** Reserved metadata blocks (server.md 6.1). */
  reservedBlocks(): number;
  /** Allocate the lowest free blocks, so that a sparse image stops growing. */
  reusesFirst?: boolean;
  /** Called by each commit: whether it and the next one should fill their freed lists. */
  fillsFreed?: () => boolean;
  /** `stable` has changed. */
  committed?(): void;
  /** No further commit is possible; called once. */
  failed(error: ScoutfsError): void;
}

export class Commits {
  readonly space: TreeSpace;
  readonly sup: SuperRec;
  snapshots: Snapshots | null = null;
  private stableSuper: SuperBlock;
  private seqCounter: number;
  private active: number;
  private availTree: number;
  private busy = false;
  private fillsLeft = 0;
  private dead: ScoutfsError | null = null;
  private stopping = false;
  /** The super block that was read is known to be durable. */
  private kept = false;
  private readonly queue: Waiter[] = [];
  private appliers: Waiter[] = [];
  private readonly idleWaiters: (() => void)[] = [];
  private readonly superBlock = newBlock('small');

  constructor(private readonly deps: CommitDeps, sb: SuperBlock) {
    this.sup = new SuperRec(deps.core, sb);
    this.space = new TreeSpace(deps.core);
    this.stableSuper = this.sup.read();
    this.seqCounter = sb.seq;
    const [avail0, avail1] = sb.serverMetaAvail;
    const [tree0, tree1] = sb.metaAlloc;
    this.active = (avail1?.totalNr ?? 0) > (avail0?.totalNr ?? 0) ? 1 : 0;
    this.availTree = (tree1?.totalLen ?? 0) > (tree0?.totalLen ?? 0) ? 1 : 0;
    this.begin();
  }

  /** The super block written last. */
  get stable(): SuperBlock { return this.stableSuper; }
  /** The last seq handed out. */
  get seq(): number { return this.seqCounter; }
  /** Core metadata that is allocated from. */
  get metaAvail(): Ptr { return this.sup.metaAlloc(this.availTree); }
  get metaFreed(): Ptr { return this.sup.metaAlloc(1 - this.availTree); }
  get reusesFirst(): boolean { return this.deps.reusesFirst === true; }
  /** Whether the freed tree may contain blocks of a held commit. */
  private get keepsFreed(): boolean { return this.snapshots?.isHolding === true; }

  /** Whether the trees would swap after the next commit, given their current sizes. */
  private get willSwap(): boolean {
    const { core } = this.deps;
    const avail = aRootTotal(core, this.metaAvail);
    return avail < 2 * this.deps.reservedBlocks() && aRootTotal(core, this.metaFreed) > avail;
  }

  /**
   * Whether the transactions after this commit have at most the reserve to allocate from. The
   * current avail tree can be short while the other one has plenty, or will have once this commit
   * has moved the returned blocks there.
   */
  get metaIsLow(): boolean {
    const { core } = this.deps;
    const reserved = this.deps.reservedBlocks();
    const avail = aRootTotal(core, this.metaAvail);
    const freed = aRootTotal(core, this.metaFreed) + listTotalNr(core, this.otherFreed);
    // A hold has split the free space between the trees, which must not cost users any.
    if (this.snapshots?.isSweeping === true) return avail + freed <= reserved;
    return (avail < 2 * reserved ? Math.max(avail, freed) : avail) <= reserved;
  }

  /** The list that returned lists are spliced into. */
  get otherFreed(): Ptr { return this.sup.serverMetaFreed(1 - this.active); }
  /** Why no further commit is possible. */
  get failure(): ScoutfsError | null { return this.dead; }

  nextSeq(): number {
    this.seqCounter += 1;
    return this.seqCounter;
  }

  /** Seqs handed out from now on are greater than `seq`. */
  raiseSeq(seq: number): void {
    this.seqCounter = Math.max(this.seqCounter, seq);
  }

  /** Waits for room and for the other handlers. @throws ENOSPC, or why the server stops */
  async hold(): Promise<Hold> {
    await this.enter();
    return new Hold(this);
  }

  /**
   * Holds, runs `fn` and applies, unless `fn` released the hold because it changed nothing. An
   * error of `fn` is thrown at once.
   */
  async transact<T>(fn: (tx: Hold) => Promise<T>): Promise<T> {
    const tx = await this.hold();
    let result: T;
    try {
      result = await fn(tx);
    } catch (e) {
      tx.release();
      throw e;
    }
    if (tx.held) await tx.apply();
    return result;
  }

  /** Runs `fn`, which only reads, while no handler changes anything. */
  async inspect<T>(fn: () => Promise<T>): Promise<T> {
    await this.lock();
    try {
      return await fn();
    } finally {
      this.leave();
    }
  }

  /** Like `inspect`, but resolves only when the applied changes that `fn` saw are stable. */
  async inspectStable<T>(fn: () => Promise<T>): Promise<T> {
    const { result, stable } = await this.inspect(async () => ({
      result: await fn(),
      stable: this.appliers.length === 0 ? null
        : new Promise<void>((resolve, reject) => { this.appliers.push({ resolve, reject }); }),
    }));
    await stable;
    return result;
  }

  /** A change failed halfway and cannot be undone: nothing unwritten may ever be written. */
  fatal(e: unknown): ScoutfsError {
    const error = asScoutfsError(e);
    this.fail(error);
    return error;
  }

  /** Rejects new holds, waits for the active one and drops everything unwritten. */
  async stop(): Promise<void> {
    this.stopping = true;
    for (const w of this.queue.splice(0)) w.reject(stoppingError());
    if (this.busy) await new Promise<void>((resolve) => { this.idleWaiters.push(resolve); });
    this.dead ??= stoppingError();
    this.space.finish();
    this.space.forget(false);
  }

  /** For Hold: takes the mutex and ensures enough free blocks. */
  async enter(): Promise<void> {
    this.deps.counters.inc(C.server_commit_hold);
    await this.lock();
    try {
      await this.makeRoom();
    } catch (e) {
      this.leave();
      throw e;
    }
  }

  /** For Hold: waits for the commit that includes the changes. */
  join(): Promise<void> {
    this.deps.counters.inc(C.server_commit_queue);
    const done = new Promise<void>((resolve, reject) => {
      this.appliers.push({ resolve, reject });
    });
    this.leave();
    return done;
  }

  /** For Hold: lets the next handler run, or commits. */
  leave(): void {
    assert(this.busy, 'only the running handler leaves');
    if (this.dead !== null) this.wakeAll(this.dead);
    if (this.dead === null && this.appliers.length < BATCH_MAX) {
      const next = this.queue.shift();
      if (next !== undefined) {
        next.resolve();
        return;
      }
    }
    if (this.appliers.length > 0) {
      void this.commit().then(() => { this.leave(); });
      return;
    }
    this.busy = false;
    for (const wake of this.idleWaiters.splice(0)) wake();
  }

  private async lock(): Promise<void> {
    if (this.dead !== null) throw this.dead;
    if (this.stopping) throw stoppingError();
    if (this.busy) {
      await new Promise<void>((resolve, reject) => { this.queue.push({ resolve, reject }); });
    }
    this.busy = true;
    if (!this.kept) await this.keep();
  }

  private async keep(): Promise<void> {
    try {
      await writeSuper(this.deps.device, this.superBlock, this.stableSuper);
      this.kept = true;
    } catch (e) {
      this.fail(asScoutfsError(e));
      this.leave();
      throw e;
    }
  }

  private roomy(blocks: number): boolean {
    return this.space.availNr >= blocks && this.space.freedRemaining >= blocks;
  }

  private async makeRoom(): Promise<void> {
    for (let i = 0; i < ROOM_COMMITS_MAX; i++) {
      if (this.roomy(HOLD_ROOM_BLOCKS)) return;
      await this.commit();
      if (this.dead !== null) throw this.dead;
    }
    if (!this.roomy(HOLD_BLOCKS)) {
      throw errnoError('ENOSPC', 'the server has too few free metadata blocks for a commit');
    }
  }

  /** Writes a commit and wakes all handlers that wait in apply. Never throws. */
  private async commit(): Promise<void> {
    const waiting = this.appliers;
    this.appliers = [];
    try {
      await this.write();
    } catch (e) {
      const error = asScoutfsError(e);
      this.fail(error);
      for (const w of waiting) w.reject(error);
      return;
    }
    for (const w of waiting) w.resolve();
  }

  private async write(): Promise<void> {
    const { core, device, counters } = this.deps;
    if (this.dead !== null) throw this.dead;
    assert(this.busy, 'no handler runs during a commit');
    assert(this.kept, 'the super block that was read is durable before the first commit');
    counters.inc(C.server_commit_worker);
    if (this.deps.fillsFreed?.() === true) this.fillsLeft = FREED_LISTS;
    if (this.fillsLeft > 0) await this.fillFreed();
    await this.recycle();
    const heads = this.space.finish();
    core.bytes.set(heads.avail, this.sup.serverMetaAvail(this.active));
    core.bytes.set(heads.freed, this.sup.serverMetaFreed(this.active));
    await this.space.write();
    await device.flush();
    const sb = this.sup.read();
    sb.seq = this.seqCounter;
    sb.hdr.seq += 1n;
    assert(sb.seq >= this.stableSuper.seq, "the super block's seq never decreases");
    // The last moment at which a forced stop can still keep the change from the device.
    if (this.failure !== null) throw this.failure;
    await writeSuper(device, this.superBlock, sb);
    this.sup.write(sb);
    this.space.forget(true);
    this.stableSuper = sb;
    this.active = 1 - this.active;
    if (this.willSwap && !this.keepsFreed) this.availTree = 1 - this.availTree;
    this.begin();
    this.deps.committed?.();
  }

  /** Trigger alloc_fill_freed_list: frees blocks until the active list has no room to spare. */
  private async fillFreed(): Promise<void> {
    this.fillsLeft -= 1;
    await fillFreedList(this.space, this.metaAvail, HOLD_BLOCKS);
    this.deps.counters.inc(C.alloc_freed_fill);
  }

  /** Refills and empties the lists that the next transaction will use. */
  private async recycle(): Promise<void> {
    const { core } = this.deps;
    const { al, ws } = this.space;
    const other = 1 - this.active;
    // An exhausted tree must not stop the server: its trees may swap after this commit.
    await this.fillList(this.sup.serverMetaAvail(other), FILL_LO_BLOCKS, FILL_TARGET_BLOCKS, true);
    await core.runAsync('empty freed list', () =>
      core.x.list_empty(al, ws, this.sup.serverMetaFreed(other), this.metaFreed));
  }

  /**
   * Fills a list from core avail. It must not belong to the running allocator.
   * @throws ENOSPC when core avail is exhausted, unless `mayEnd` is set
   */
  async fillList(head: Ptr, lo: number, target: number, mayEnd = false): Promise<void> {
    const { core, reusesFirst } = this.deps;
    const { al, ws } = this.space;
    const second = this.keepsFreed ? this.metaAvail : this.metaFreed;
    let low = lo;
    const r = await core.run(() => {
      const from = low;
      low = target;
      return reusesFirst === true
        ? core.x.list_fill_lowest(al, ws, head, this.metaAvail, second, from, target)
        : core.x.list_fill(al, ws, head, this.metaAvail, from, target);
    });
    this.snapshots?.allocated();
    if (r < 0 && !(mayEnd && r === -ERRNO.ENOSPC)) throw core.error('fill block list', r);
  }

  /** Returns a whole list; its blocks become allocatable after this commit. */
  async giveBack(head: Ptr): Promise<void> {
    const { core } = this.deps;
    await core.runAsync('splice block list', () =>
      core.x.list_splice(this.space.al, this.space.ws, this.otherFreed, head));
  }

  /** Runs changes that belong together: if they fail halfway, nothing unwritten is ever written. */
  async atomic<T>(fn: () => Promise<T>): Promise<T> {
    try {
      return await fn();
    } catch (e) {
      throw this.fatal(e);
    }
  }

  /**
   * Runs `fn`, which moves lists or extents in and out of a record, then `store`s the record even
   * if `fn` failed, because the lists have changed. @throws the error of `fn`
   */
  async storing(fn: () => Promise<void>, store: () => Promise<void>): Promise<void> {
    let failed: unknown = null;
    try {
      await fn();
    } catch (e) {
      failed = e;
    }
    await this.atomic(store);
    if (failed !== null) throw asScoutfsError(failed);
  }

  private begin(): void {
    const { core } = this.deps;
    this.space.begin(core.copyOut(this.sup.serverMetaAvail(this.active), LIST_HEAD_BYTES),
      core.copyOut(this.sup.serverMetaFreed(this.active), LIST_HEAD_BYTES));
  }

  private fail(error: ScoutfsError): void {
    if (this.dead !== null) return;
    this.dead = error;
    this.wakeAll(error);
    this.deps.failed(error);
  }

  private wakeAll(error: ScoutfsError): void {
    for (const w of [...this.queue.splice(0), ...this.appliers.splice(0)]) w.reject(error);
  }
}

function stoppingError(): ScoutfsError {
  return errnoError('ESHUTDOWN', 'the server is stopping');
}

/** Runs `fn` with a copy of some bytes in core memory. */
export async function withRec<T>(core: Core, bytes: Uint8Array,
  fn: (rec: Rec) => Promise<T>): Promise<T> {
  const rec = new Rec(core, bytes.length, bytes);
  try {
    return await fn(rec);
  } finally {
    rec.free();
  }
}

/** A value that was read must have its structure's size. @throws EIO */
export function sized(bytes: Uint8Array, size: number, what: string): Uint8Array {
  if (bytes.length === size) return bytes;
  assert(size > 0, what);
  throw new ScoutfsError('BAD_ITEM_SIZE', 'EIO', {
    message: `${what} item has ${bytes.length} bytes instead of ${size}`,
  });
}
