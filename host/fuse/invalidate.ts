/**
 * Invalidates the kernel's caches before a cluster lock is released, and before a write changes
 * data that mmapped pages show.
 *
 * The lock client calls `drain` once I(group) has no users. When it resolves, no dentry, attribute
 * or page that was read under the old grant is in the kernel or can still arrive there:
 *
 *   dentries    INC_EPOCH invalidates every dentry of the mount, including replies in transit.
 *   attributes  INVAL_INODE(-1) for each inode whose attributes were sent. ENOENT while the kernel
 *               holds references means that the reply that creates the inode is still in transit,
 *               so the notification is repeated until that reply has arrived.
 *   pages       INVAL_INODE(range), which blocks on pages that READs have locked. The pages of
 *               parked READs are therefore skipped: they are empty and will be filled under a
 *               later grant. READs that overlap a notification in flight run immediately under
 *               the old grant (`admits`), and their range is invalidated again. A READ of offline
 *               blocks could only fail at that point, so notifications cover only ranges that
 *               were filled, which offline blocks never were.
 *
 * A notification may also wait for writeback of dirty pages, and writeback may wait for a size
 * change. Both run during a drain (`admits`), so the drain cannot deadlock. A size change that then
 * has to wait for offline data is dismissed, because an offline file has no dirty pages.
 * Notifications block pool threads, so their concurrency is limited to leave threads for the I/O
 * they wait for. They have no timeout and may take minutes, because dirty pages are written to a
 * device that may stall.
 *
 * A WRITE from write(2) drops pages in the same way, under I(ino) W and with later READs of its
 * range held back. It drops only pages that mmap may dirty (`Node.mappable`) and pages with zero
 * padding where the file is about to grow (`Node.padded`).
 *
 * Procedure, proof and measurements: fuse.md 5; requirements: data.md 11, dir.md 11, inode.md 13;
 * writes: docs/decisions/0015.
 */
import type { BytePos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { FuseDevice } from '../env/fuse/connection.js';
import { poolThreads } from '../env/fuse/device.js';
import type { DrainMode, KernelDrain } from '../fs/vfs.js';
import { SET_SIZE } from '../fs/vfs.js';
import { MODE_NULL, MODE_WRITE } from '../mount/op.js';
import { ERRNO } from '../observe/errors.js';
import type { Hold, InFlight, Node, NodeTable, Range } from './nodes.js';
import { NONE, groupOf } from './nodes.js';
import * as P from './protocol.js';
import { OP } from './protocol.js';
import { isBufferedWrite } from './buffered.js';
import { KernelFeatures } from './kernel_features.js';
import { LateWriteback } from './late_writeback.js';
import { Pruner } from './prune.js';
import {
  PAGE_BYTES, WHOLE_FILE, add, intersect, merge, overlaps, pagesOf, offsetInPage, subtract,
  touches, wholePagesOf,
} from './ranges.js';
import type { Request } from './request.js';

/** Delay before retrying an attribute notification for an inode whose reply is in transit. */
const REPEAT_DELAY_MS = 1;
/** A notification that takes longer than this is logged. */
const NOTIFY_SLOW_MS = 30_000;
/** Limit on concurrent notifications, which also use at most half of the thread pool. */
const NOTIFY_CONCURRENT_MAX = 16;
/** A page that is not dropped within this time is presumed locked by the waiting WRITE. */
const LOCKED_AFTER_MS = 250;
/** The same for a page that was just read, which the WRITE can lock only after an eviction. */
const EVICTED_AFTER_MS = 3000;
/** Old kernels hold back writeback until the waiters for earlier writeback have woken up. */
const HELD_BACK_MS = 5;
/** Limit on page ranges per node. Beyond it, ranges are merged across their gaps. */
const PAGES_MAX_RANGES = 64;

/** The parts of the channel that a drain uses. */
export interface DrainHost {
  parked(): Iterable<Request>;
  rerun(r: Request): void;
  log(message: string): void;
  fatal(message: string): void;
}

export class DrainCounters {
  drains = 0;
  epochs = 0;
  attrs = 0;
  pages = 0;
  repeats = 0;
  readsDuringDrain = 0;
  stores = 0;
  /** WRITEs that had pages dropped first. */
  cleans = 0;
  /** Inodes proposed for pruning or, on kernels without PRUNE, presumed unused. */
  pruned = 0;
}

/** Runs at most `max` async functions concurrently, in FIFO order. */
class Gate {
  private active = 0;
  private readonly queue: (() => void)[] = [];

  constructor(private readonly max: number) {}

  async run<T>(fn: () => Promise<T>): Promise<T> {
    // A finishing task passes its slot to the first waiter, so `active` does not change.
    if (this.active >= this.max) await new Promise<void>((go) => { this.queue.push(go); });
    else this.active++;
    try {
      return await fn();
    } finally {
      const next = this.queue.shift();
      if (next === undefined) this.active--;
      else next();
    }
  }
}

export class Invalidator implements KernelDrain {
  readonly counters = new DrainCounters();
  /** The current dentry epoch. */
  epoch = 0;
  readonly kernel = new KernelFeatures();
  /** The node whose buffered WRITEs are being run at the end of a drain. */
  private settling: Node | null = null;
  readonly pruner: Pruner;
  private readonly draining = new Map<number, DrainMode>();
  /** Requests that run under a grant being revoked. `waiters` wake when one finishes. */
  private readonly admitted = new Set<Request>();
  private waiters: (() => void)[] = [];
  private readonly gate = new Gate(
    Math.max(1, Math.min(NOTIFY_CONCURRENT_MAX, Math.floor(poolThreads() / 2))));

  constructor(
    private readonly device: FuseDevice,
    private readonly nodes: NodeTable,
    private readonly clock: Clock,
    private readonly host: DrainHost,
  ) {
    this.pruner = new Pruner(nodes, clock, this.kernel, {
      notify: (message) => this.notify(message), parked: () => host.parked(),
    }, this.counters);
  }

  /** Detects the kernel's features. Call after the reply to INIT. */
  async probe(directIoAllowMmap: boolean): Promise<void> {
    const { release } = this.device;
    const incEpoch = this.device.notifySync(P.incEpochMessage()) === 0;
    // Requests arrive while PRUNE is probed.
    this.kernel.set({ directIoAllowMmap, incEpoch, prune: false, release });
    this.kernel.set({ directIoAllowMmap, incEpoch, prune: await this.pruner.probe(), release });
  }

  /** O_RDWR handles write through the page cache (`buffered.ts`). */
  get buffered(): boolean {
    return !this.kernel.mapsDirectHandles;
  }

  /** Records that the kernel may cache a dentry of this directory. */
  noteDentrySent(dir: Node): void {
    if (this.kernel.dropsNames) dir.entriesEpoch = this.epoch;
  }

  isDraining(ino: number): boolean {
    return this.draining.size > 0 && this.draining.has(groupOf(ino));
  }

  /**
   * Whether a request runs under the grant that is being revoked, because a notification waits for
   * it (fuse.md 5.2 rules 4, 5 and 6).
   */
  admits(r: Request): boolean {
    if (!this.mustRun(r)) return false;
    this.admitted.add(r);
    return true;
  }

  /** Called when an admitted request finishes. */
  finished(r: Request): void {
    this.admitted.delete(r);
    const { waiters } = this;
    this.waiters = [];
    for (const go of waiters) go();
  }

  /** Stops waiting for an admitted request, unless a notification is blocked on its pages. */
  dismiss(r: Request): boolean {
    const inFlight = this.nodes.get(r.nodeid)?.inFlight ?? NONE;
    if (this.locksPages(r) && overlaps(inFlight, rangeOf(r))) return false;
    this.finished(r);
    return true;
  }

  /** Whether the kernel may keep pages locked until the request completes. */
  locksPages(r: Request): boolean {
    return fillsCache(r) || (r.opcode === OP.WRITE && this.isBuffered(r));
  }

  private mustRun(r: Request): boolean {
    switch (r.opcode) {
      case OP.READ: return fillsCache(r) && this.admitsPages(r);
      case OP.WRITE: return isWriteBack(r)
        || (this.isBuffered(r) && this.admitsBuffered(r));
      case OP.SETATTR:
        return this.draining.size > 0 && (r.u32(P.SETATTR_IN.VALID) & SET_SIZE) !== 0
          && this.draining.get(groupOf(r.nodeid)) === MODE_WRITE;
      default: return false;
    }
  }

  /** Whether a WRITE comes from a handle that changes the kernel's pages first. */
  isBuffered(r: Request): boolean {
    return this.buffered && isBufferedWrite(r);
  }

  /** Whether a notification waits for the request's pages. If so, they are dropped again. */
  private admitsPages(r: Request): boolean {
    const node = this.nodes.get(r.nodeid);
    if (node === undefined || node.inFlight.length === 0) return false;
    const range = rangeOf(r);
    const waiting = node.inFlight.filter((f) => touches(f, range));
    for (const f of waiting) f.noted.push(range);
    if (waiting.length > 0) this.counters.readsDuringDrain++;
    return waiting.length > 0;
  }

  async drain(firstIno: number, fromMode: DrainMode, toMode: DrainMode): Promise<void> {
    this.counters.drains++;
    const nr = groupOf(firstIno);
    this.draining.set(nr, fromMode);
    try {
      // The caller is the last request to release the lock. That request must be parked or done
      // before parked requests are inspected or rerun.
      await Promise.resolve();
      if (fromMode === MODE_WRITE) this.rerunSizeChanges(nr);
      const nodes = this.nodes.inGroup(firstIno);
      if (toMode === MODE_NULL) this.dropNames(nodes);
      await Promise.all(nodes.map((node) => this.drainNode(node, toMode)));
      // No notification waits for a size change of a file without dirty pages, so wait here.
      while ([...this.admitted].some((r) => groupOf(r.nodeid) === nr)) {
        await new Promise<void>((go) => { this.waiters.push(go); });
      }
      if (toMode === MODE_NULL) for (const node of nodes) node.mayHaveGrown = true;
    } finally {
      this.draining.delete(nr);
    }
  }

  prune(firstIno: number): void {
    this.pruner.group(firstIno);
  }

  pruneIdle(ino: number): void {
    this.pruner.later(ino);
  }

  async dropAttributes(ino: number): Promise<void> {
    const node = this.nodes.get(ino);
    if (node !== undefined) await this.expireAttributes(node);
  }

  async dropPages(ino: number, offset: BytePos, lenBytes: number): Promise<void> {
    const node = this.nodes.get(ino);
    if (node === undefined || node.pages.length === 0 || lenBytes <= 0) return;
    const range = pagesOf(offset, lenBytes);
    const { fills } = node;
    await this.dropRanges(node, this.cachedParts(node, range));
    if (!this.kernel.waitsForWriteback && node.handles > 0) {
      await this.writtenBack(node);
      node.late ??= new LateWriteback();
      node.late.replace(range);
    }
    if (node.fills !== fills) return;
    node.pages = subtract(node.pages, [range]);
    node.padded = subtract(node.padded, [range]);
  }

  /**
   * The parts of `range` that may have pages. A notification covers no others, because they may be
   * offline: a READ that arrives for them meanwhile can neither wait nor be served.
   */
  private cachedParts(node: Node, range: Range): readonly Range[] {
    // A buffered WRITE without a reply yet has pages that are not recorded.
    return this.buffered && node.rdwrHandles > 0 ? [range] : intersect(node.pages, range);
  }

  /** After the reply to a writeback that was discarded: its pages differ from the file. */
  async dropDiscarded(node: Node, range: Range): Promise<void> {
    if (!this.isDraining(node.ino)) await this.dropRanges(node, [range]);
  }

  /**
   * Raises the kernel's cached file size to `offset` + 1 by storing the last byte written. Does
   * nothing if a parked READ has locked the page, because the store would block on it.
   */
  async storeTail(ino: number, offset: BytePos, byte: number): Promise<void> {
    const node = this.nodes.get(ino);
    const range = pagesOf(offset, 1);
    if (node === undefined || overlaps(this.parkedPages(ino), range)) return;
    this.counters.stores++;
    // The kernel pads a page with zeros if the store starts at its first byte.
    this.filled(node, range, offsetInPage(offset) === 0 ? 1 : Infinity);
    await this.inFlight(node, range, P.storeMessage(ino, offset, Uint8Array.of(byte)));
  }

  /**
   * Like `storeTail`, before a size change. The size change blocks writeback, and so any task that
   * has locked the page for writeback. The kernel updates the size before it waits for the page.
   */
  async raiseSize(ino: number, offset: BytePos, byte: number): Promise<void> {
    const node = this.nodes.get(ino);
    if (node !== undefined) await this.awaitBriefly(node, this.storeTail(ino, offset, byte));
  }

  /**
   * Lets a notification outlive the request that started it. READs are admitted for as long as it
   * is in flight, so the lock must not be released before it has completed.
   */
  detach(node: Node, notification: Promise<void>): void {
    node.detached = [...node.detached, notification];
    void notification.then(() => {
      // A drain has to drop the pages of those READs, even if it has dropped all others already.
      if (this.isDraining(node.ino)) return;
      node.detached = node.detached.filter((n) => n !== notification);
    });
  }

  /** Waits for a notification, unless it seems to be blocked by the caller's own request. */
  private async awaitBriefly(node: Node, notification: Promise<void>, limitMs = LOCKED_AFTER_MS):
  Promise<void> {
    const completed = await new Promise<boolean>((done) => {
      const timer = this.clock.after(limitMs, () => { done(false); });
      void notification.then(() => {
        timer.cancel();
        done(true);
      });
    });
    if (!completed) this.detach(node, notification);
  }

  /**
   * A buffered append was applied at a different offset than the kernel assumed, so the cached
   * pages at the assumed offset are wrong. Drops them before the reply.
   */
  async dropMisplaced(node: Node, offset: BytePos, lenBytes: number): Promise<void> {
    const whole = wholePagesOf(offset, lenBytes);
    const all = pagesOf(offset, lenBytes);
    // A partly written page that was not cached before is empty and stays locked until the WRITE
    // completes.
    if (overlaps(node.mappable, all)) await this.awaitBriefly(node, this.dropRanges(node, [all]));
    else if (whole.end > whole.start) await this.dropRanges(node, [whole]);
  }

  /**
   * Call in the tick in which a buffered WRITE is applied. From then on, writeback cannot undo it.
   * @returns the pages of `range` that may lack its data (`buffered.ts`), for `dropStale`
   */
  markStale(node: Node, range: Range): readonly Range[] {
    const stale = intersect(node.refilled, range).flatMap((r) => intersect(node.mappable, r));
    for (const pages of stale) (node.late ??= new LateWriteback()).drop(pages);
    return stale;
  }

  /** Call before the reply to that WRITE. */
  async dropStale(node: Node, stale: readonly Range[]): Promise<void> {
    this.counters.cleans++;
    await this.awaitBriefly(node, this.dropRanges(node, stale), EVICTED_AFTER_MS);
  }

  /** Records that a READ fills pages with `dataBytes` of data. */
  filledByRead(node: Node, r: Request, dataBytes: number): void {
    const range = rangeOf(r);
    this.filled(node, range, dataBytes, r.duringDrain);
    if (this.buffered && node.everDropped) {
      node.refilled = add(node.refilled, range, PAGES_MAX_RANGES);
    }
  }

  /**
   * Records that the kernel caches the pages of `range`, at the latest once it has read the reply.
   * @param dataBytes the amount of file data in the range, if it contains EOF
   * @param admitted the READ runs for a notification, which drops these pages again
   */
  filled(node: Node, range: Range, dataBytes = Infinity, admitted = false): void {
    const start = range.start + Math.floor(dataBytes / PAGE_BYTES) * PAGE_BYTES;
    if (start < range.end) node.padded = add(node.padded, { ...range, start }, PAGES_MAX_RANGES);
    node.pages = add(node.pages, range, PAGES_MAX_RANGES);
    if (!admitted) node.fills += 1;
    node.late?.filled(range);
    if (this.mayOutlast(node)) node.mappable = add(node.mappable, range, PAGES_MAX_RANGES);
  }

  /**
   * Whether cached pages can survive a WRITE that bypasses the page cache. Mapped pages can. All
   * pages can if the kernel does not drop them after a direct write.
   */
  mayOutlast(node: Node): boolean {
    return node.rdwrHandles > 0 || !this.kernel.dropsPagesAfterDirectWrite;
  }

  /** Call on a file's first O_RDWR open and last O_RDWR close. Pages can be dirty in between. */
  rdwrChanged(node: Node): void {
    if (!this.kernel.dropsPagesAfterDirectWrite) return;
    node.mappable = node.rdwrHandles > 0 && node.pages.length > 0 ? [WHOLE_FILE] : NONE;
  }

  /** READs that fill pages of `range` wait until the hold is released. */
  holdReads(node: Node, range: Range, isBuffered = false): Hold {
    let release = (): void => undefined;
    const done = new Promise<void>((resolve) => { release = resolve; });
    const hold: Hold = {
      ...range, isBuffered, done,
      release: () => {
        node.holds = node.holds.filter((h) => h !== hold);
        release();
      },
    };
    node.holds = [...node.holds, hold];
    return hold;
  }

  /**
   * Call before a WRITE from write(2), under I(ino) W. Writes back the dirty pages in the held
   * range and drops all its pages, so that older contents cannot overwrite the WRITE later
   * (`docs/decisions/0015`).
   */
  async cleanPages(node: Node, hold: Hold): Promise<void> {
    this.counters.cleans++;
    await this.dropRanges(node, intersect(node.pages, hold));
    if (!this.kernel.waitsForWriteback) {
      await this.writtenBack(node);
      node.late ??= new LateWriteback();
      node.late.drop(hold);
    }
    // If the caller was killed meanwhile, its WRITE has released the hold and READs have resumed.
    if (!node.holds.includes(hold)) return;
    node.mappable = subtract(node.mappable, [hold]);
    node.padded = subtract(node.padded, [hold]);
  }

  /**
   * Before Linux 6.16, dirty pages are dropped while their writeback is still in transit
   * (`late_writeback.ts`). Runs the queued writeback WRITEs, and those that their replies trigger.
   * @returns whether there were any
   */
  private async writtenBack(node: Node): Promise<boolean> {
    for (let some = false;; some = true) {
      this.device.catchUp?.();
      if (![...this.admitted].some((r) => r.nodeid === node.ino && isWriteBack(r))) return some;
      await new Promise<void>((go) => { this.waiters.push(go); });
    }
  }

  /** If a READ has to wait for a WRITE, returns a promise for the end of the wait; else null. */
  heldUntil(r: Request): Promise<void> | null {
    const node = this.nodes.get(r.nodeid);
    if (node === undefined || node.holds.length === 0) return null;
    const range = rangeOf(r);
    const holds = node.holds.filter((hold) => touches(hold, range));
    if (!r.duringDrain) return holds[0]?.done ?? null;
    // A notification waits for this READ, so it can only wait for a WRITE that is admitted too.
    const hold = holds.find((h) => h.isBuffered && overlaps(node.inFlight, h));
    if (hold === undefined) return null;
    for (const f of node.inFlight) f.blocked ||= touches(f, hold);
    queueMicrotask(() => this.rerunBuffered(node));
    return hold.done;
  }

  /** Reruns size changes that were parked before the drain, because they block writeback. */
  private rerunSizeChanges(group: number): void {
    const found = [...this.host.parked()].filter((r) => r.opcode === OP.SETATTR && !r.duringDrain
      && groupOf(r.nodeid) === group && (r.u32(P.SETATTR_IN.VALID) & SET_SIZE) !== 0);
    for (const r of found) this.host.rerun(r);
  }

  /** Admits a WRITE whose page blocks a notification, or that a drain runs at its end. */
  private admitsBuffered(r: Request): boolean {
    const node = this.nodes.get(r.nodeid);
    if (node === undefined) return false;
    return node === this.settling
      || (node.inFlight.some((f) => f.blocked) && this.admitsPages(r));
  }

  /** Reruns the buffered WRITEs that wait for the lock. @returns their pages */
  private rerunBuffered(node: Node): Range[] {
    const found = [...this.host.parked()].filter((r) => r.opcode === OP.WRITE
      && r.nodeid === node.ino && !r.duringDrain && isBufferedWrite(r));
    const ranges = found.map(rangeOf);
    for (const r of found) this.host.rerun(r);
    return ranges;
  }

  /**
   * Applies parked buffered WRITEs while the lock is still held, because local processes may have
   * seen their data in the page cache. The pages have already been dropped.
   */
  private async settle(node: Node): Promise<void> {
    node.mappable = NONE;
    this.device.catchUp?.();
    this.settling = node;
    const ranges = this.rerunBuffered(node);
    this.settling = null;
    while ([...this.admitted].some((r) => r.nodeid === node.ino && r.opcode === OP.WRITE)) {
      await new Promise<void>((go) => { this.waiters.push(go); });
    }
    await this.dropRanges(node, ranges);
  }

  private dropNames(nodes: readonly Node[]): void {
    if (!nodes.some((n) => n.entriesEpoch === this.epoch)) return;
    this.counters.epochs++;
    this.epoch++;
    const rc = this.device.notifySync(P.incEpochMessage());
    if (rc !== 0) this.failed('INC_EPOCH', rc);
  }

  private async drainNode(node: Node, toMode: DrainMode): Promise<void> {
    // Afterwards a reply may bring another mount's size, and the kernel then drops all pages.
    node.everDropped = true;
    if (toMode === MODE_NULL && node.handles > 0) node.drainedOpen = true;
    if (toMode === MODE_NULL && node.attrSent) {
      node.attrSent = false;
      await this.expireAttributes(node);
    }
    await this.drainPages(node, toMode);
  }

  private async drainPages(node: Node, toMode: DrainMode): Promise<void> {
    if (node.detached.length > 0) {
      const { detached } = node;
      node.detached = NONE;
      await Promise.all(detached);
    }
    if (node.pages.length === 0 || (toMode !== MODE_NULL && node.rdwrHandles === 0)) return;
    await this.dropRanges(node, this.cachedParts(node, WHOLE_FILE));
    if (!this.kernel.waitsForWriteback && await this.writtenBack(node)) {
      await this.clock.sleep(HELD_BACK_MS);
      await this.writtenBack(node);
    }
    if (this.buffered && this.draining.get(groupOf(node.ino)) === MODE_WRITE) {
      await this.settle(node);
    }
    if (node.detached.length > 0) return this.drainPages(node, toMode);
    node.pages = NONE;
    node.padded = NONE;
    node.mappable = NONE;
  }

  private async expireAttributes(node: Node): Promise<void> {
    const message = P.invalInodeMessage(node.ino, -1, 0);
    for (;;) {
      this.counters.attrs++;
      const rc = await this.notify(message);
      if (rc !== -ERRNO.ENOENT) {
        if (rc !== 0) this.failed('INVAL_INODE', rc);
        return;
      }
      if (this.nodes.get(node.ino) !== node || node.lookups === 0) return;
      this.counters.repeats++;
      await this.clock.sleep(REPEAT_DELAY_MS);
    }
  }

  /** Drops the pages of `first`, then those of READs that ran meanwhile, until none is left. */
  private async dropRanges(node: Node, first: readonly Range[]): Promise<void> {
    let todo: readonly Range[] = first;
    while (todo.length > 0) {
      const ranges = subtract(todo, this.parkedPages(node.ino));
      this.counters.pages += ranges.length;
      const noted = await Promise.all(ranges.map((range) => this.inFlight(node, range,
        P.invalInodeMessage(node.ino, range.start,
          range.end === Infinity ? 0 : range.end - range.start))));
      todo = merge(noted.flat());
    }
  }

  /**
   * Sends a notification that waits for the pages of `range`, and tracks it in `node.inFlight`.
   * @returns the ranges of the READs that ran meanwhile
   */
  private async inFlight(node: Node, range: Range, message: Uint8Array): Promise<Range[]> {
    // A new object, because the same range can be in flight twice.
    const mine: InFlight = { start: range.start, end: range.end, noted: [], blocked: false };
    node.inFlight = [...node.inFlight, mine];
    node.everDropped = true;
    const locked = this.clock.after(LOCKED_AFTER_MS, () => {
      mine.blocked = true;
      if (this.buffered) this.rerunBuffered(node);
    });
    const slow = this.clock.after(NOTIFY_SLOW_MS, () => {
      this.host.log(`the kernel is still writing or dropping pages of inode ${node.ino} after `
        + `${NOTIFY_SLOW_MS / 1000} s: waiting for it`);
    });
    const rc = await this.notify(message);
    slow.cancel();
    locked.cancel();
    node.inFlight = node.inFlight.filter((f) => f !== mine);
    if (rc !== 0 && rc !== -ERRNO.ENOENT) this.failed('page notification', rc);
    return mine.noted;
  }

  /** Pages that parked requests keep locked for longer than a notification may wait. */
  private parkedPages(ino: number): Range[] {
    const ranges: Range[] = [];
    for (const r of this.host.parked()) {
      if (r.nodeid !== ino || r.duringDrain) continue;
      if (r.waitsForData ? this.locksPages(r) : fillsCache(r)) ranges.push(rangeOf(r));
    }
    return ranges;
  }

  private notify(message: Uint8Array): Promise<number> {
    return this.gate.run(() => this.device.notify(message));
  }

  private failed(what: string, rc: number): void {
    // The connection has ended, and the kernel's caches with it.
    if (rc === -ERRNO.ENODEV || rc === -ERRNO.ENOTCONN || rc === -ERRNO.ECONNABORTED
      || rc === -ERRNO.EPERM) return;
    this.host.fatal(`${what} failed with errno ${-rc}: cannot keep the kernel's caches coherent`);
  }
}

/** Whether the request is a READ that fills the page cache; direct reads carry a flag. */
export function fillsCache(r: Request): boolean {
  return r.opcode === OP.READ && (r.u32(P.IO_IN.IO_FLAGS) & P.READ_DIRECT) === 0;
}

function isWriteBack(r: Request): boolean {
  return r.opcode === OP.WRITE && (r.u32(P.IO_IN.IO_FLAGS) & P.WRITE_CACHE) !== 0;
}

/** The pages of a READ or a WRITE. */
export function rangeOf(r: Request): Range {
  return pagesOf(r.pos(P.IO_IN.OFFSET), Math.max(r.u32(P.IO_IN.SIZE), PAGE_BYTES));
}
