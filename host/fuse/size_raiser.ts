/**
 * Raises the kernel's cached size of a file that another mount has extended.
 *
 * The kernel maps and writes back nothing past that size, and many calls never refresh it. A STORE
 * sets the size before it locks the last page. If its one byte is unreadable, it then fails and
 * stores nothing. It needs neither the file's data nor its lock, and replaces no dirty byte.
 *
 * Invariants
 *   - the size is raised before an OPEN returns, before a READ fills a page, and before the
 *     response to a mount that has pushed it, unless a rule below or a time limit prevents that
 *   - nothing waits for the end of a STORE, whose page can be locked by a READ that waits for the
 *     pushing mount's lock
 *   - no STORE overtakes a reply with new permissions: the kernel would check the old ones
 *   - no STORE follows a truncate that has not returned (`size_growth.ts`)
 *
 * Reasons and limits: docs/decisions/0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { FuseDevice } from '../env/fuse/connection.js';
import { poolThreads } from '../env/fuse/device.js';
import type { KernelSizes } from '../env/fuse/kernel_size.js';
import { S_IFMT, S_IFREG } from '../fs/inode_item.js';
import type { Attr, VfsOps } from '../fs/vfs.js';
import type { LockMode } from '../mount/op.js';
import { Wait } from '../mount/op.js';
import type { PushedSize } from '../net/size_messages.js';
import { ERRNO } from '../observe/errors.js';
import { Gate, withTimeout } from '../util/async.js';
import { op } from './arguments.js';
import type { CallerReturns } from './caller_returns.js';
import type { Node } from './nodes.js';
import type { PageCache } from './page_cache.js';
import { rangeOf } from './page_cache.js';
import { OP, storeMessage } from './protocol.js';
import { pagesOf, touches } from './ranges.js';
import type { Request } from './request.js';
import { noteOvertaken } from './request.js';

/** One of this many pool threads may be sending a STORE. */
const POOL_SHARE = 8;
const POLL_MS = 1;
/** A STORE whose effect cannot be seen is presumed to have set the size after this time. */
const UNSEEN_MS = 20;
const GETATTR_WAIT_MS = 100;
/** Other mounts wait meanwhile, so there is a limit even if no thread is free. */
const RAISE_WAIT_MAX_MS = 1000;

export interface SizeRaiserDeps {
  device: FuseDevice;
  clock: Clock;
  vfs: VfsOps;
  kernel: KernelSizes;
  callers: CallerReturns;
  pages: Pick<PageCache, 'locksPages'>;
  parked(): Iterable<Request>;
}

interface Store {
  readonly node: Node;
  readonly size: BytePos;
  sentMs: number;
  /** The result of the notification; null until it has returned. */
  rc: number | null;
  /** Resolves when the size is set, or the time is up. */
  raised?: Promise<void>;
}

/** It waits for offline data, or for the end of a restart, which waits for all threads. */
function mayWaitLong(r: Request): boolean {
  return r.op === null;
}

export class SizeRaiser {
  private readonly threads = Math.ceil(poolThreads() / POOL_SHARE);
  private readonly gate = new Gate(this.threads);
  /** Those that have not returned. */
  private readonly stores = new Set<Store>();

  constructor(private readonly d: SizeRaiserDeps) {}

  /** Another mount has extended the file, and holds its lock until this resolves. */
  async pushed(node: Node, pushed: PushedSize): Promise<void> {
    const { size } = pushed;
    if (size <= node.file.sizeMin) return;
    if (!node.file.hasPermissionsOf(pushed)) return;
    if (node.file.permissionsCaller !== null) await this.permissionsApplied(node);

    if (this.isTruncating(node) && !await this.truncateReturns(node, false)) {
      // It waits for a READ, and so for the lock.
      void this.raiseAfterTruncate(node, size);
      return;
    }

    // Each STORE to a locked page occupies a thread. Its READ raises the size before it returns.
    const locker = this.lockerOf(node, size);
    const isBusy = this.stores.size >= this.threads / 2 || this.storeOf(node, 0) !== undefined;
    if (locker !== undefined && (isBusy || mayWaitLong(locker))) return;

    await this.raise(node, size).raised;
  }

  /** Call before an OPEN, or a READ that fills pages. May change `r.entry`. @throws Wait */
  requireSize(r: Request, node: Node | undefined, mode: LockMode): void {
    if (node === undefined) return;
    op(r).lockInode(node.ino, mode);
    const { file } = node;
    if (!file.mayHaveGrown) return;

    this.d.vfs.getattr(op(r), r, node.ino, r.entry);
    const { size, mode: type } = r.entry.attr;
    file.noteReturned(r.pid);
    file.mayHaveGrown = size > file.sizeMin && (type & S_IFMT) === S_IFREG;
    if (!file.mayHaveGrown || size <= r.raisedSize || file.isRaisedByWrite(size)) return;
    if (this.d.device.notifyUnreadable === undefined) return;
    const locker = this.lockerOf(node, size);
    if (locker !== undefined && mayWaitLong(locker)) return;

    r.raisedSize = size;
    const { unique } = r;
    throw new Wait(this.raiseUnderLock(node, { ...r.entry.attr }).then((isOutdated) => {
      if (isOutdated && r.unique === unique) r.raisedSize = 0;
    }));
  }

  /** @returns true if a local change has intervened, so that the size must be read again */
  private async raiseUnderLock(node: Node, attr: Attr): Promise<boolean> {
    const { callers, clock } = this.d;
    const { file } = node;
    const { changes } = file;
    // The requests that have waited for the same lock run first, unless it is being revoked.
    const endMs = clock.monotonicMs() + GETATTR_WAIT_MS;
    const areFetched = (): boolean => file.hasPermissionsOf(attr) || !this.hasParkedGetattr(node);
    await callers.until(() => areFetched() || clock.monotonicMs() >= endMs);
    await this.permissionsApplied(node);

    // A truncate that is blocked drops the pages of this READ again.
    if (this.isTruncating(node) && !await this.truncateReturns(node, false)) return false;
    if (file.changes !== changes) return true;

    const store = this.storeOf(node, attr.size) ?? this.raise(node, attr.size);
    await store.raised;
    return store.rc === -ERRNO.ECANCELED;
  }

  private hasParkedGetattr({ ino }: Node): boolean {
    return Iterator.from(this.d.parked())
      .some((r) => r.nodeid === ino && (r.opcode === OP.GETATTR || r.opcode === OP.STATX));
  }

  private async permissionsApplied({ file }: Node): Promise<void> {
    const { permissionsCaller: caller } = file;
    if (caller === null) return;

    await this.d.callers.until(this.d.callers.watch(caller, false));
    if (file.permissionsCaller === caller) file.permissionsCaller = null;
  }

  private isTruncating({ file }: Node): boolean {
    return file.isTruncating(this.d.clock.monotonicMs());
  }

  /** Waits for the last truncate. @returns false if it is blocked, or another one has begun */
  private async truncateReturns({ file }: Node, waitsForPages: boolean): Promise<boolean> {
    const { truncate } = file;
    if (truncate === null) return true;

    const { callers } = this.d;
    await callers.until(callers.watch({ pid: truncate.tid, unique: 0 }, waitsForPages));
    if (file.truncate === truncate && !callers.isBlocked(truncate.tid)) file.truncate = null;
    return file.truncate === null;
  }

  private async raiseAfterTruncate(node: Node, size: BytePos): Promise<void> {
    const { changes } = node.file;
    const hasReturned = await this.truncateReturns(node, true);
    if (!hasReturned || node.file.changes !== changes || size <= node.file.sizeMin) return;

    await this.raise(node, size).raised;
    // No lock has kept other mounts from truncating the file meanwhile.
    node.file.mayLower(0);
  }

  private storeOf(node: Node, sizeMin: BytePos): Store | undefined {
    return this.stores.values().find((store) => store.node === node && store.size >= sizeMin);
  }

  /** A parked request that has locked the page of the last byte. */
  private lockerOf({ ino }: Node, size: BytePos): Request | undefined {
    const page = pagesOf(addPos(size, -1), 1);
    return Iterator.from(this.d.parked()).find((r) => r.nodeid === ino
      && this.d.pages.locksPages(r) && touches(rangeOf(r), page));
  }

  private raise(node: Node, size: BytePos): Store {
    const { file } = node;
    const { changes } = file;
    const store: Store = { node, size, sentMs: Infinity, rc: null };
    this.stores.add(store);

    const returned = this.gate.run(() => this.send(store, changes)).then((rc) => {
      store.rc = rc;
      this.stores.delete(store);
    });
    // A probe can block too.
    const setting = withTimeout(this.d.clock, RAISE_WAIT_MAX_MS, this.isSet(store, returned));
    store.raised = setting.then((isSet) => {
      noteOvertaken(this.d.parked(), (ino) => ino === node.ino);
      if (isSet === true && file.changes === changes) file.raise(size);
    });
    return store;
  }

  private async send(store: Store, changes: number): Promise<number> {
    const { node: { ino, file }, size } = store;
    // It has waited for a thread beyond the time limit.
    if (file.changes !== changes) return -ERRNO.ECANCELED;

    file.mayRaise(size);
    store.sentMs = this.d.clock.monotonicMs();
    const message = storeMessage(ino, addPos(size, -1), Uint8Array.of(0));
    return await this.d.device.notifyUnreadable?.(message) ?? -ERRNO.ENOSYS;
  }

  /** Waits until the kernel has the size. @returns false if that is not certain */
  private async isSet(store: Store, returned: Promise<void>): Promise<boolean> {
    const { clock, kernel } = this.d;
    const { node, size } = store;
    const endMs = clock.monotonicMs() + RAISE_WAIT_MAX_MS;

    // The request that has asked for the size parks first.
    await Promise.resolve();
    while (store.rc === null && clock.monotonicMs() < endMs) {
      const locker = this.lockerOf(node, size);
      if (locker !== undefined) {
        const seen = await kernel.probe(locker.pid, node.ino);
        if (seen !== null && seen.size >= size) return true;
        if (seen === null && clock.monotonicMs() >= store.sentMs + UNSEEN_MS) break;
      }
      await Promise.race([returned, clock.sleep(POLL_MS)]);
    }
    return store.rc === -ERRNO.EFAULT;
  }
}
