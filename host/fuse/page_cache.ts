/**
 * Drops and stores pages in the kernel's page cache without deadlock.
 *
 * A notification waits for every locked page of its range, and requests keep pages locked until
 * their reply. Invariants:
 *   - a notification leaves out the pages of parked READs, which are empty
 *   - a request that blocks a notification runs at once, under the lock that the notification's
 *     issuer holds (`admits`), and its pages are dropped again
 *   - a notification covers no offline block, although the ranges that were filled may
 *   - the lock is not released while a notification is in flight (`detach`)
 *
 * Notifications have no timeout and may take minutes, because they write dirty pages to a device
 * that may stall. O_RDWR handles before Linux 6.6, and nfsd's before 6.16, are *buffered*: the
 * kernel changes its pages and then sends the WRITE. Proof: fuse.md 5; writes: docs/decisions/0015.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { FuseDevice } from '../env/fuse/connection.js';
import type { WriteIn } from '../fs/vfs.js';
import { SET_SIZE } from '../fs/vfs.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import { op } from './arguments.js';
import type { Hold, InFlight } from './cached_file.js';
import type { Drain, DrainHost } from './drain.js';
import type { Node } from './nodes.js';
import type { NotifyQueue } from './notifier.js';
import { PinnedPages } from './pinned_pages.js';
import * as P from './protocol.js';
import type { Range } from './ranges.js';
import {
  PAGE_BYTES, WHOLE_FILE, bytesOf, innerPages, intersect, merge, offsetInPage, overlaps, pagesOf,
  subtract, touches, wholePagesOf,
} from './ranges.js';
import type { Request } from './request.js';

/** A notification that takes longer than this is logged. */
const NOTIFY_SLOW_MS = 30_000;
/** A page that is not dropped within this time is presumed locked by the waiting request. */
const LOCKED_AFTER_MS = 250;
/** The same for a page that was just read, which a WRITE can lock only after an eviction. */
const EVICTED_AFTER_MS = 3000;
/** A notification that takes this long is presumed to wait for a parked truncate of its file. */
const TRUNCATE_BLOCKS_AFTER_MS = 2000;
/** A file can have very many online ranges, and each READ is compared with those in flight. */
const IN_FLIGHT_RANGES_MAX = 64;
/** Old kernels hold back writeback until the waiters for earlier writeback have woken up. */
const HELD_BACK_MS = 5;
/** The bit of a buffered handle of nfsd. Such a handle counts as O_RDWR (fuse.md 2). */
export const FH_NFS_WRITER = 2 ** 31;

export class PageCache {
  readonly pinned = new PinnedPages();
  /** The node whose buffered WRITEs are being run at the end of a drain. */
  private settling: Node | null = null;
  /** The end of each file's latest flush, which follows its earlier ones. */
  private readonly flushes = new Map<Node, Promise<void>>();

  /** @param enabled false: all handles bypass the cache, and only mappings use it */
  constructor(private readonly drain: Drain, private readonly device: FuseDevice,
    private readonly clock: Clock, private readonly host: DrainHost, readonly enabled: boolean) {}

  /** Whether O_RDWR handles are buffered, which MAP_SHARED needs on this kernel. */
  get buffered(): boolean {
    return this.enabled && !this.drain.kernel.mapsDirectHandles;
  }

  /** Whether some handles are buffered: at least nfsd's, which would otherwise sync each page. */
  get mayBuffer(): boolean {
    return this.buffered || (this.enabled && !this.drain.kernel.gathersNfsWrites);
  }

  /** Whether the request is a write(2) through a buffered handle. */
  isBuffered(r: Request): boolean {
    if (!this.mayBuffer || r.opcode !== P.OP.WRITE || isWriteBack(r)) return false;
    const flags = r.u32(P.IO_IN.OPEN_FLAGS);
    return (flags & P.O_DIRECT) === 0 && ((r.u64(P.IO_IN.FH) & FH_NFS_WRITER) !== 0
      || (this.buffered && (flags & P.O_ACCMODE) === P.O_RDWR));
  }

  /** Whether the request is a READ of an O_RDWR handle whose read(2) bypasses the cache. */
  hasDirectHandle(r: Request): boolean {
    if (this.buffered || r.opcode !== P.OP.READ) return false;
    return (r.u32(P.IO_IN.OPEN_FLAGS) & P.O_ACCMODE) === P.O_RDWR;
  }

  /** Whether a notification may wait for a page that this request has locked. */
  blocksNotification(r: Request, node: Node): boolean {
    return this.locksPages(r) && overlaps(node.file.inFlight, rangeOf(r));
  }

  /** Whether a request that waits for offline data has locked a page of the file. */
  hasOfflineWaiter(node: Node): boolean {
    return node.handles > 0 && this.parked(node).some((r) => r.waitsForData);
  }

  /** Whether a READ waits for the kernel to lower its size (`eof_reads.ts`). */
  hasEofWaiter(node: Node): boolean {
    return this.parked(node)
      .some((r) => r.opcode === P.OP.READ && r.sizePolls > 0 && !r.waitsForData);
  }

  hasParkedTruncate({ ino }: Node): boolean {
    return [...this.host.parked()].some((r) => r.nodeid === ino && isTruncate(r));
  }

  /** Whether a READ or buffered WRITE must run now, because it blocks a notification or a drain. */
  admits(r: Request, node: Node): boolean {
    const { inFlight } = node.file;
    if (this.isBuffered(r) && node === this.settling) return true;
    if (inFlight.length === 0 || !this.blocksNotification(r, node)) return false;
    if (r.opcode === P.OP.WRITE && !inFlight.some((f) => f.blocked)) return false;
    const range = rangeOf(r);
    for (const f of inFlight) if (touches(f, range)) f.noted.push(range);
    // Its whole pages are cached already, and they stay if the notification is a STORE.
    const whole = wholePagesOf(r.pos(P.IO_IN.OFFSET), r.u32(P.IO_IN.SIZE));
    if (r.opcode === P.OP.WRITE) node.file.fill(whole, this.drain.kernel, Infinity, true);
    this.drain.counters.readsDuringDrain++;
    return true;
  }

  /** Call before a READ that fills pages. @throws Wait for a WRITE to these pages */
  requireUnheld(r: Request, node: Node): void {
    const { holds, inFlight } = node.file;
    // An admitted READ can only wait for a WRITE that is admitted too.
    const hold = holds.find((h) => touches(h, rangeOf(r))
      && (!r.duringDrain || (h.kind === 'buffered' && overlaps(inFlight, h))));
    if (hold === undefined) return;
    if (r.duringDrain) {
      for (const f of inFlight) f.blocked ||= touches(f, hold);
      queueMicrotask(() => this.rerunBuffered(node));
    }
    throw new Wait(hold.done);
  }

  /**
   * Call before a direct WRITE. Writes back and drops pages that could later overwrite it with
   * older data, or hide it behind zero padding.
   * @throws Wait until they are dropped; READs of `range` then wait for the WRITE's next run
   */
  requireClean(r: Request, node: Node, range: Range): void {
    if (node.file.isClean(range)) return;
    // Hold the lock from here on: a READ that blocks the notification needs it.
    op(r).lockInode(node.ino, MODE_WRITE);
    const isWrite = r.opcode === P.OP.WRITE;
    const pages = isWrite ? node.file.countClean(range) : range;
    r.hold = node.file.hold('write', pages);
    throw new Wait(this.clean(node, r.hold, isWrite && pages.end !== Infinity));
  }

  /** @param isWritten the kernel drops these pages anyway, even if they are pinned */
  private async clean(node: Node, hold: Hold, isWritten: boolean): Promise<void> {
    const { file } = node;
    this.drain.counters.cleans++;
    const cached = intersect(file.pages, hold);
    await (isWritten ? this.dropUntilGone(node, cached) : this.drop(node, cached));
    if (!this.drain.kernel.waitsForWriteback) {
      await this.writtenBack(node);
      file.noteInTransit(hold);
    }
    // If the caller was killed meanwhile, its WRITE has released the hold and READs have resumed.
    if (file.holds.includes(hold)) file.noteCleaned(hold);
  }

  /**
   * Drops pages before the reply to a buffered WRITE. The WRITE keeps its last page locked if that
   * is partly written and was not cached, and the request does not say whether it was.
   * @param refilled the pages come from `CachedFile.markStale`
   */
  async dropWritten(node: Node, w: WriteIn, ranges: readonly Range[], refilled: boolean):
  Promise<void> {
    const { end } = pagesOf(w.offset, w.data.length);
    const [last, whole] = [{ start: end - PAGE_BYTES, end }, wholePagesOf(w.offset, w.data.length)];
    const mayBeLocked = !touches(whole, last) && overlaps(ranges, last);
    // The WRITE holds the kernel's inode lock, so no other WRITE or truncate can block this.
    await this.drop(node, subtract(ranges, mayBeLocked ? [last] : []), 'prompt');
    if (!mayBeLocked || !node.file.isMappable(last)) return;
    await this.awaitBriefly(node, this.drop(node, [last]), () => true,
      refilled ? EVICTED_AFTER_MS : LOCKED_AFTER_MS);
  }

  /** Writes back and drops pages whose contents stay the same. The caller must hold the lock. */
  flush(node: Node, range: Range): Promise<void> {
    // A READ that has caused the flush must have parked, so that its page is left out.
    const dropped = Promise.resolve().then(async () => {
      await this.drop(node, [range]);
      if (!this.drain.kernel.waitsForWriteback) await this.writtenBack(node);
    });

    const ended: Promise<void> = Promise.allSettled([this.flushes.get(node), dropped]).then(() => {
      if (this.flushes.get(node) === ended) this.flushes.delete(node);
    });
    this.flushes.set(node, ended);
    this.detach(node, ended);
    return dropped;
  }

  /** Drops the pages of bytes that an ioctl or fallocate(2) changes. */
  async dropChanged(node: Node, offset: BytePos, lenBytes: number): Promise<void> {
    const { file } = node;
    const range = pagesOf(offset, lenBytes);
    file.changes += 1;
    // A flush admits READs, and its blocks must not become offline.
    const flush = this.flushes.get(node);
    if (flush !== undefined) await flush;
    if (file.pages.length === 0) return;
    const { fills } = file;
    await this.drop(node, this.cachedParts(node, range));
    if (!this.drain.kernel.waitsForWriteback && node.handles > 0) {
      await this.writtenBack(node);
      file.noteInTransit(range, bytesOf(offset, lenBytes));
    }
    if (file.fills === fills) file.noteDropped(range);
  }

  /** Writes back and drops all pages, for a drain from W if `writable`. */
  async dropAll(node: Node, writable: boolean): Promise<void> {
    const { fills } = node.file;
    await this.drop(node, this.cachedParts(node, WHOLE_FILE));
    // Without W no page is dirty, and late writeback waits for W.
    while (writable && !this.drain.kernel.waitsForWriteback) {
      await this.writtenBack(node);
      if (!node.file.mayHoldBack) break;
      node.file.mayHoldBack = false;
      await this.clock.sleep(HELD_BACK_MS);
    }
    if (this.mayBuffer && writable && node.file.rdwrHandles > 0) await this.settle(node);
    // The pages of a notification that is still in flight are dropped by the drain's next round.
    // A drain to R lets READs fill pages once the last O_RDWR handle is closed.
    if (node.file.detached.length === 0 && node.file.fills === fills) node.file.noteDrained();
  }

  /** Writes back and drops pages. */
  drop(node: Node, pages: readonly Range[], queue?: NotifyQueue): Promise<void> {
    const drop = (): Promise<void> => this.dropUntilGone(node, pages, queue);
    const mayBePinned = node.file.rdwrHandles > 0 && pages.length > 0;
    return mayBePinned ? this.pinned.whileDropping(node, drop) : drop();
  }

  /** Drops the pages of `first`, then those of requests that ran meanwhile, until none is left. */
  private async dropUntilGone(node: Node, first: readonly Range[], queue: NotifyQueue = 'blocking'):
  Promise<void> {
    for (let todo = first; todo.length > 0;) {
      const finding = this.host.onlineParts?.(node.ino, todo) ?? null;
      const online = finding === null ? todo : innerPages(await finding);

      const noted: Range[] = [];
      for (let at = 0; at < online.length; at += IN_FLIGHT_RANGES_MAX) {
        const batch = online.slice(at, at + IN_FLIGHT_RANGES_MAX);
        noted.push(...await this.dropOnce(node, batch, queue));
      }
      todo = merge(noted);
    }
  }

  /** @returns the pages of the requests that ran meanwhile */
  private async dropOnce(node: Node, pages: readonly Range[], queue: NotifyQueue):
  Promise<Range[]> {
    const empty = this.parked(node).filter((r) => r.waitsForData || r.opcode === P.OP.READ);
    const ranges = subtract(pages, empty.map(rangeOf));
    this.drain.counters.pages += ranges.length;
    const sent = await Promise.all(ranges.map((range) => this.send(node, range,
      P.invalInodeMessage(node.ino, range.start,
        range.end === Infinity ? 0 : range.end - range.start), queue)));
    return merge(sent.flatMap(({ noted }) => noted));
  }

  /**
   * Raises the kernel's size by storing the file's last byte, which zeroes nothing. Does nothing if
   * the page is locked by a request that cannot run now. Must not be called from a handler.
   */
  async storeLast(node: Node, offset: BytePos, byte: number): Promise<void> {
    const { file } = node;
    const [page, size] = [pagesOf(offset, 1), addPos(offset, 1)];
    const lockers = this.parked(node).filter((r) => touches(rangeOf(r), page));
    if (lockers.some((r) => r.waitsForData || r.uninterruptible)) return;
    this.drain.counters.stores++;
    const { changes } = file;
    file.mayRaise(size);
    // An absent page becomes valid, and is padded, only if the store starts at its first byte.
    if (offsetInPage(offset) === 0) file.fill(page, this.drain.kernel, 1);
    this.pinned.noteCached(node);
    // The READs that a store admits keep their pages.
    file.fills += 1;
    const sending = this.send(node, page, P.storeMessage(node.ino, offset, Uint8Array.of(byte)));
    for (const r of lockers) if (r.opcode === P.OP.READ) this.host.rerun(r);
    const { delivered } = await sending;
    file.fills += 1;
    file.mayRaise(size);
    if (file.changes !== changes) await this.drop(node, intersect(file.pages, page));
    else if (delivered) file.raise(size);
  }

  /** Makes drains wait for a notification, and then drop the pages that it has admitted. */
  detach({ file, ino }: Node, notification: Promise<void>): void {
    file.detached = [...file.detached, notification];
    void notification.then(() => {
      if (this.drain.isDraining(ino)) return;
      file.detached = file.detached.filter((n) => n !== notification);
    });
  }

  /** Waits for a notification, unless it takes long while a request that waits may block it. */
  awaitBriefly(node: Node, notification: Promise<void>, mayBeBlocked: () => boolean,
    limitMs = LOCKED_AFTER_MS): Promise<void> {
    return new Promise((done) => {
      const check = (): void => {
        if (!mayBeBlocked()) {
          timer = this.clock.after(limitMs, check);
          return;
        }
        this.detach(node, notification);
        done();
      };
      let timer = this.clock.after(limitMs, check);
      void notification.then(() => { timer.cancel(); }).then(done);
    });
  }

  private cachedParts({ file }: Node, range: Range): readonly Range[] {
    // A buffered WRITE without a reply yet has pages that are not recorded.
    return this.mayBuffer && file.rdwrHandles > 0 ? [range] : intersect(file.pages, range);
  }

  /** Runs queued writeback, and the writeback that its replies trigger. */
  private async writtenBack({ ino }: Node): Promise<void> {
    do this.device.catchUp?.();
    while (await this.drain.finishAdmitted((r) => r.nodeid === ino && isWriteBack(r)));
  }

  /** Applies parked buffered WRITEs under the old lock: processes may have seen their data. */
  private async settle(node: Node): Promise<void> {
    node.file.noteUnmapped();
    this.device.catchUp?.();
    this.settling = node;
    const ranges = this.rerunBuffered(node);
    this.settling = null;
    await this.drain.finishAdmitted((r) => r.nodeid === node.ino && r.opcode === P.OP.WRITE);
    await this.drop(node, ranges);
  }

  /** Reruns the buffered WRITEs that wait for the lock. @returns their pages */
  private rerunBuffered(node: Node): Range[] {
    const found = this.parked(node).filter((r) => r.opcode === P.OP.WRITE);
    const ranges = found.map(rangeOf);
    for (const r of found) this.host.rerun(r);
    return ranges;
  }

  private async send(node: Node, range: Range, message: Uint8Array,
    queue: NotifyQueue = 'blocking'): Promise<Pick<InFlight, 'noted'> & { delivered: boolean }> {
    const mine = node.file.beginNotification(range);
    const checkTruncate = (): void => {
      locked = this.clock.after(TRUNCATE_BLOCKS_AFTER_MS, checkTruncate);
      this.interruptTruncate(node);
    };
    let locked = this.clock.after(LOCKED_AFTER_MS, () => {
      locked = this.clock.after(TRUNCATE_BLOCKS_AFTER_MS, checkTruncate);
      mine.blocked = true;
      this.rerunBuffered(node);
    });
    const slow = this.clock.after(NOTIFY_SLOW_MS, () => {
      this.host.log(`the kernel is still writing or dropping pages of inode ${node.ino} after `
        + `${NOTIFY_SLOW_MS / 1000} s: waiting for it`);
    });
    const delivered = await this.drain.notifyPages(node.ino, queue, message) === 0;
    slow.cancel();
    locked.cancel();
    node.file.endNotification(mine);
    return { noted: mine.noted, delivered };
  }

  /**
   * A file whose offline blocks all lie past EOF can have dirty pages. A truncate that waits for
   * those blocks holds back their writeback.
   */
  private interruptTruncate({ ino, file }: Node): void {
    if (file.rdwrHandles === 0) return;
    const r = [...this.host.parked()].find((p) => p.nodeid === ino && isTruncate(p));
    if (r?.waitsForData === true) this.host.refuse(r, errnoError('EINTR'));
  }

  /** The file's parked requests that may keep pages locked and are not admitted. */
  private parked({ ino }: Node): Request[] {
    return [...this.host.parked()]
      .filter((r) => r.nodeid === ino && !r.duringDrain && this.locksPages(r));
  }

  locksPages(r: Request): boolean {
    return fillsCache(r) || this.isBuffered(r);
  }
}

/** Whether the request is a READ that fills the page cache; direct reads carry a flag. */
export function fillsCache(r: Request): boolean {
  return r.opcode === P.OP.READ && (r.u32(P.IO_IN.IO_FLAGS) & P.READ_DIRECT) === 0;
}

export function isTruncate(r: Request): boolean {
  return r.opcode === P.OP.SETATTR && (r.u32(P.SETATTR_IN.VALID) & SET_SIZE) !== 0;
}

export function isWriteBack(r: Request): boolean {
  return r.opcode === P.OP.WRITE && (r.u32(P.IO_IN.IO_FLAGS) & P.WRITE_CACHE) !== 0;
}

/** The pages of a READ or a WRITE. */
export function rangeOf(r: Request): Range {
  return pagesOf(r.pos(P.IO_IN.OFFSET), Math.max(r.u32(P.IO_IN.SIZE), PAGE_BYTES));
}
