/**
 * Keeps the zeros that the kernel puts in pages past EOF from appearing as file data.
 *
 * The kernel caches each file's size, and that size lags behind the real one.
 *
 *   too large   The kernel pads the pages of a short READ with zeros, and read(2) copies from them
 *               up to the cached size. A READ that reaches EOF therefore waits, without its lock
 *               and for a limited time, until the cached size is not past EOF (`fillBytes`).
 *   too small   After SETATTR and FALLOCATE the kernel zeroes its pages from the cached size on,
 *               including data that other mounts have appended. The cached size is therefore
 *               raised first (`requireFullSize`).
 *
 * The kernel's size is probed only when the node's record is inconclusive: the file has shrunk
 * (`sizeMax`), or another mount has held its lock (`mayHaveGrown`). Pages that are already padded
 * are dropped before a WRITE (`Node.padded`). Reasons and limits: docs/decisions/0024.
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
import { PAGE_BYTES, offsetInPage } from './ranges.js';
import type { Request } from './request.js';

/** Size probes that one READ waits for: two seconds in total, not counting lock waits. */
const SIZE_POLLS_MAX = 64;
/** The limit for a READ that blocks a notification, and so possibly other mounts. */
const DRAIN_SIZE_POLLS_MAX = 16;
/** How long a writer may take to be scheduled after the reply to its WRITE. */
const WRITER_WAKEUP_MS = 20;

/** A probe of the kernel's cached size that is in progress. */
interface SizeProbe {
  /** The largest size that the kernel may adopt after the probe has read its size. */
  later: BytePos;
  /** Resolves to whether the probe could read the size. */
  readonly done: Promise<boolean>;
}

/** A wait that signals do not interrupt. */
function uninterruptibleWait(ready: Promise<void>, unlock = false): Wait {
  return new Wait(ready, { unlock, uninterruptible: true });
}

/** Cancels a wait for offline data. @throws any other `e` */
function ignoreOffline(e: unknown): void {
  if (!(e instanceof Wait && e.isOffline)) throw e;
  e.abandon?.();
}

export class EofReads {
  private readonly probes = new Map<Node, SizeProbe>();
  /** Nodes for which the kernel is being made to fetch new attributes. */
  private readonly refreshing = new Set<Node>();
  /** The time until which the kernel may still adopt a size that the file never had. */
  private readonly unsettledUntilMs = new WeakMap<Node, number>();

  constructor(private readonly vfs: VfsOps, private readonly drain: Invalidator,
    private readonly kernel: KernelSizes, private readonly clock: Clock) {}

  /** Records that the kernel may adopt this size from now on. */
  noteSizeSent(node: Node, size: BytePos): void {
    if (size > node.sizeMax) node.sizeMax = size;
    if (node.sizeSinceTruncate !== null) {
      node.sizeSinceTruncate = maxPos(node.sizeSinceTruncate, size);
    }
    const probe = this.probes.size === 0 ? undefined : this.probes.get(node);
    if (probe !== undefined) probe.later = maxPos(probe.later, size);
  }

  /** Whether a READ at EOF is waiting for the kernel to fetch the file's size. */
  isRefreshing(node: Node): boolean {
    return this.refreshing.has(node);
  }

  /** Records the reply to a truncate. The kernel adopts the size when the caller next runs. */
  noteTruncate(node: Node, size: BytePos): void {
    node.sizeSinceTruncate = size;
  }

  /** Records a write(2) that the kernel issued for `offset` and that was applied at `at`. */
  noteWrite(node: Node, offset: BytePos, at: BytePos, lenBytes: number): void {
    // The kernel serializes writes and truncates, so the last truncate has completed.
    node.sizeMax = node.sizeSinceTruncate ?? node.sizeMax;
    node.sizeSinceTruncate = null;
    this.noteSizeSent(node, addPos(maxPos(offset, at), lenBytes));
    if (at < offset) this.unsettledUntilMs.set(node, this.clock.monotonicMs() + WRITER_WAKEUP_MS);
  }

  /** Takes I(ino) W if the kernel's size may be too small. @throws Wait until it is raised */
  requireFullSize(op: Op, r: Request, node: Node): void {
    if (!node.mayHaveGrown) return;
    op.lockInode(node.ino, MODE_WRITE);
    if (r.kernelSize === null) {
      throw uninterruptibleWait(this.kernel.probe(r.pid, node.ino).then((seen) => {
        r.kernelSize = seen?.size ?? node.sizeMax;
      }));
    }
    const size = this.sizeOf(op, r);
    // Storing a page's first byte would mark the page up to date, and it could outlive a drain.
    const last = addPos(size, r.duringDrain && offsetInPage(size) === 1 ? -2 : -1);
    const data = r.kernelSize <= last ? this.byteAt(op, r, last) : null;
    if (data === null) {
      node.mayHaveGrown = r.kernelSize < size;
      r.kernelSize = null;
      return;
    }
    r.kernelSize = size;
    this.noteSizeSent(node, size);
    throw uninterruptibleWait(
      data.then(([byte = 0]) => this.drain.raiseSize(node.ino, last, byte), ignoreOffline));
  }

  /**
   * Returns how many of the bytes that a page cache READ requests are before EOF.
   * @throws Wait while the kernel's size may be too large; EAGAIN for readahead that cannot wait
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

  /** Reads one byte. Null if it is offline: such a file has no dirty pages. @throws Wait */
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
    // The kernel retries with only the page that a process needs.
    if (r.duringDrain && lenBytes > PAGE_BYTES) throw errnoError('EAGAIN');
    if (r.sizePolls >= (r.duringDrain ? DRAIN_SIZE_POLLS_MAX : SIZE_POLLS_MAX)) return;
    let probe = this.probes.get(node);
    if (probe === undefined) {
      probe = { later: size, done: this.probe(node, r.pid, size, r.sizePolls) };
      this.probes.set(node, probe);
    }
    r.sizePolls++;
    const probed = probe.done.then((seen) => { if (!seen) r.sizePolls = SIZE_POLLS_MAX; });
    throw uninterruptibleWait(probed, true);
  }

  /** Lowers `sizeMax` to the kernel's size. If that is too large, starts a refresh and sleeps. */
  private async probe(node: Node, pid: number, size: BytePos, nr: number): Promise<boolean> {
    const startMs = this.clock.monotonicMs();
    const seen = await this.kernel.probe(pid, node.ino);
    if (seen !== null && startMs >= (this.unsettledUntilMs.get(node) ?? 0)) {
      node.sizeMax = maxPos(toPos(seen.size), this.probes.get(node)?.later ?? size);
    }
    if (seen !== null && seen.size > size && !this.refreshing.has(node)) {
      this.refreshing.add(node);
      // Not awaited: after fetching the size, the refresh blocks on the pages of this READ.
      void seen.refresh().finally(() => this.refreshing.delete(node));
    }
    if (node.sizeMax > size) await this.clock.sleep(nr + 1);
    this.probes.delete(node);
    return seen !== null;
  }
}
