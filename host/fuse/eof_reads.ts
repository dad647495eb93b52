/**
 * Keeping the zeros that the kernel puts behind the end of a file out of the file.
 *
 * The kernel has a size of its own for each file, which lags behind ours.
 *
 *   too large   It pads the pages of a short READ, and read(2) copies from them up to its size. So
 *               a READ that reaches the end of a file waits, without its lock and for a limited
 *               time, until the kernel's size is not behind that end (`fillBytes`).
 *   too small   After SETATTR and FALLOCATE it clears its pages from its size on, and with them
 *               what other mounts have appended. So its size is raised first (`requireWhole`).
 *
 * The kernel itself is looked at only when the node's notes cannot tell: the file has become
 * shorter (`sizeMax`), or others have had its lock (`mayHaveGrown`). Pages that are padded already
 * go before a WRITE (`Node.padded`). Reasons and limits: docs/decisions/0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos, distance, maxPos, toPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { KernelSizes } from '../env/fuse/kernel_size.js';
import type { VfsOps } from '../fs/vfs.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import type { Invalidator } from './invalidate.js';
import type { Node } from './nodes.js';
import { PAGE_BYTES, restInPage } from './ranges.js';
import type { Request } from './request.js';

/** Looks that one READ waits for: two seconds, beside what it waits for its lock. */
const LOOKS_MAX = 64;
/** The same for a READ that a notification waits for, and with it perhaps other mounts. */
const DRAIN_LOOKS_MAX = 16;
/** So long after its answer a writer may not have run yet. */
const HEARD_MS = 20;

/** A look at the kernel's size that is under way. */
interface Look {
  /** The largest size that the kernel may take after it was seen. */
  later: BytePos;
  /** Resolves to whether the size could be seen. */
  readonly done: Promise<boolean>;
}

/** A wait that no signal ends. */
function uninterruptibleWait(ready: Promise<void>, unlock = false): Wait {
  return new Wait(ready, { unlock, uninterruptible: true });
}

/** Cancels a wait for offline data. @throws any other `e` */
function ignoreOffline(e: unknown): void {
  if (!(e instanceof Wait && e.isOffline)) throw e;
  e.abandon?.();
}

export class FileEnds {
  private readonly looks = new Map<Node, Look>();
  /** Whose attributes the kernel is being made to ask for. */
  private readonly refreshing = new Set<Node>();
  /** Until when the kernel may still take a size that the file never had. */
  private readonly unsettledUntilMs = new WeakMap<Node, number>();

  constructor(private readonly vfs: VfsOps, private readonly drain: Invalidator,
    private readonly kernel: KernelSizes, private readonly clock: Clock) {}

  /** The kernel may take this size from now on. */
  told(node: Node, size: BytePos): void {
    if (size > node.sizeMax) node.sizeMax = size;
    if (node.sizeSinceCut !== null) node.sizeSinceCut = maxPos(node.sizeSinceCut, size);
    const look = this.looks.size === 0 ? undefined : this.looks.get(node);
    if (look !== undefined) look.later = maxPos(look.later, size);
  }

  /** Whether a READ at EOF is waiting for the kernel to fetch the file's size. */
  isRefreshing(node: Node): boolean {
    return this.refreshing.has(node);
  }

  /** A size change is answered: the kernel takes it when its caller runs again. */
  cut(node: Node, size: BytePos): void {
    node.sizeSinceCut = size;
  }

  /** A WRITE of a handle, which the kernel meant for `offset`, has put its bytes `at`. */
  wrote(node: Node, offset: BytePos, at: BytePos, lenBytes: number): void {
    // writes and size changes take turns in the kernel, so the last one of those is over
    node.sizeMax = node.sizeSinceCut ?? node.sizeMax;
    node.sizeSinceCut = null;
    this.told(node, addPos(maxPos(offset, at), lenBytes));
    if (at < offset) this.unsettledUntilMs.set(node, this.clock.monotonicMs() + HEARD_MS);
  }

  /** Takes I(ino) W if the kernel's size may be too small. @throws Wait until it is not */
  requireWhole(op: Op, r: Request, node: Node): void {
    if (!node.mayHaveGrown) return;
    op.lockInode(node.ino, MODE_WRITE);
    if (r.kernelSize === null) {
      throw uninterruptibleWait(this.kernel.look(r.pid, node.ino).then((seen) => {
        r.kernelSize = seen?.size ?? node.sizeMax;
      }));
    }
    const size = this.sizeOf(op, r);
    // The first byte of a page would make that a valid one, which could outlast a drain.
    const last = addPos(size, r.duringDrain && restInPage(size) === 1 ? -2 : -1);
    const data = r.kernelSize <= last ? this.byteAt(op, r, last) : null;
    if (data === null) {
      node.mayHaveGrown = r.kernelSize < size;
      r.kernelSize = null;
      return;
    }
    r.kernelSize = size;
    this.told(node, size);
    throw uninterruptibleWait(
      data.then(([byte = 0]) => this.drain.raiseSize(node.ino, last, byte), ignoreOffline));
  }

  /**
   * How much the file has of what a READ wants for its pages.
   * @throws Wait while the kernel may take it for more; EAGAIN for read-ahead that cannot wait
   */
  fillBytes(op: Op, r: Request, node: Node, offset: BytePos, wantBytes: number): number {
    const size = this.sizeOf(op, r);
    const leftBytes = Math.max(0, distance(offset, size));
    if (leftBytes < wantBytes) this.requireAtMost(r, node, size, wantBytes);
    return Math.min(leftBytes, wantBytes);
  }

  private sizeOf(op: Op, r: Request): BytePos {
    this.vfs.getattr(op, r, r.nodeid, r.entry);
    return r.entry.attr.size;
  }

  /** Null when it is offline: no page of such a file is dirty. @throws Wait */
  private byteAt(op: Op, r: Request, offset: BytePos): Promise<Uint8Array> | null {
    try {
      return Promise.resolve(this.vfs.read(op, r, r.nodeid,
        { fh: 0, offset, size: 1, direct: true, forWrite: false }));
    } catch (e) {
      ignoreOffline(e);
      return null;
    }
  }

  private requireAtMost(r: Request, node: Node, size: BytePos, lenBytes: number): void {
    if (node.sizeMax <= size) return;
    // the kernel asks again, for the one page that somebody needs
    if (r.duringDrain && lenBytes > PAGE_BYTES) throw errnoError('EAGAIN');
    if (r.sizeLooks >= (r.duringDrain ? DRAIN_LOOKS_MAX : LOOKS_MAX)) return;
    let look = this.looks.get(node);
    if (look === undefined) {
      look = { later: size, done: this.look(node, r.pid, size, r.sizeLooks) };
      this.looks.set(node, look);
    }
    r.sizeLooks++;
    const looked = look.done.then((seen) => { if (!seen) r.sizeLooks = LOOKS_MAX; });
    throw uninterruptibleWait(looked, true);
  }

  /** Brings `sizeMax` down to what the kernel has; if that is too large, sees to it and pauses. */
  private async look(node: Node, pid: number, size: BytePos, nr: number): Promise<boolean> {
    const startMs = this.clock.monotonicMs();
    const seen = await this.kernel.look(pid, node.ino);
    if (seen !== null && startMs >= (this.unsettledUntilMs.get(node) ?? 0)) {
      node.sizeMax = maxPos(toPos(seen.size), this.looks.get(node)?.later ?? size);
    }
    if (seen !== null && seen.size > size && !this.refreshing.has(node)) {
      this.refreshing.add(node);
      // not waited for: having got the size it waits for the pages of this READ
      void seen.refresh().finally(() => this.refreshing.delete(node));
    }
    if (node.sizeMax > size) await this.clock.sleep(nr + 1);
    this.looks.delete(node);
    return seen !== null;
  }
}
