/**
 * Keeps the zeros past EOF from readers while the kernel's cached size is too large.
 *
 * The kernel pads the pages of a short READ with zeros, and read(2) copies from them up to the
 * cached size. No message lowers that size. A READ that reaches EOF therefore waits, without its
 * lock and for a limited time, until the cached size is not past EOF. The size is probed only after
 * the file has shrunk.
 *
 * Invariants
 *   - a READ that is known to expose zeros fails instead
 *   - while a READ waits, no append makes the kernel ignore or undo the lower size
 *   - an open file does not grow until a caller has applied the reply that lowers the size, because
 *     that caller zeroes the last page from the lower size on
 *
 * Reasons and limits: docs/decisions/0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { distance, toPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { KernelSizes } from '../env/fuse/kernel_size.js';
import { S_IFMT, S_IFREG } from '../fs/inode_item.js';
import type { VfsOps } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import { errnoError } from '../observe/errors.js';
import type { Done } from './arguments.js';
import { op } from './arguments.js';
import type { CallerReturns } from './caller_returns.js';
import { RETURN_POLL_MS } from './caller_returns.js';
import type { Node } from './nodes.js';
import type { PageCache } from './page_cache.js';
import { PAGE_BYTES } from './ranges.js';
import type { Request } from './request.js';

/** Size probes that one READ waits for: two seconds in total, not counting lock waits. */
const SIZE_POLLS_MAX = 64;
/** The limit for a READ that blocks a notification, and so possibly other mounts. */
const DRAIN_SIZE_POLLS_MAX = 16;
/** How often a reply waits for a steady appender. */
const WRITER_POLLS_MAX = 16;
/** In `Request.sizePolls`: the kernel's size cannot be probed. */
const UNKNOWN = Infinity;

export class EofReads {
  /** Probes in progress. Each resolves to whether it could read the size. */
  private readonly probes = new Map<Node, Promise<boolean>>();
  /** Nodes for which the kernel is being made to fetch new attributes. */
  private readonly refreshing = new Set<Node>();
  /** Whether a writer has returned that makes the kernel adopt a size that the file never had. */
  private readonly writers = new WeakMap<Node, () => boolean>();

  constructor(private readonly vfs: VfsOps, private readonly kernel: KernelSizes,
    private readonly clock: Clock, private readonly callers: CallerReturns,
    private readonly pages: PageCache) {}

  /** Whether a READ at EOF is waiting for the kernel to fetch the file's size. */
  isRefreshing(node: Node): boolean {
    return this.refreshing.has(node);
  }

  /** Call in the tick of an append that the kernel issued past EOF, and after its reply. */
  noteAppendPastEof(r: Request, node: Node, end: BytePos): void {
    node.file.mayRaise(end);
    node.file.lowestApplied = Infinity;
    const { unique } = r;
    // A writer that is blocked on a page is in its next call, unless `awaitProbe` frees it.
    const hasReturned = r.replied ? this.callers.watch(r, false)
      : (): boolean => r.unique !== unique || r.replied;
    this.writers.set(node, hasReturned);
  }

  /** Call after a reply with attributes. The request must keep its lock until it is done. */
  afterReply(r: Request, node: Node | undefined): Done {
    const { size } = r.entry.attr;
    if (node?.drainedOpen !== true || r.replyIgnored || size >= node.file.sizeMax) return undefined;
    if ((r.entry.attr.mode & S_IFMT) !== S_IFREG) return undefined;
    // Only a probe lowers `sizeMax`, and that needs a reader.
    const hasReader = this.probes.has(node) || this.refreshing.has(node);
    if (size >= node.file.lowestApplied && !hasReader) return undefined;

    r.hold = node.file.hold('shrink');
    const hasReturned = this.callers.watch(r);
    // During a truncate the kernel ignores replies, so the caller could wait for a READ at EOF.
    const isDone = (): boolean => this.pages.hasParkedTruncate(node) || hasReturned();
    return this.callers.until(isDone).then(() => {
      if (!r.isOvertaken && !this.pages.hasParkedTruncate(node)) node.file.lowestApplied = size;
    });
  }

  /** Call before a direct WRITE. @throws Wait until the kernel has lowered its size */
  beforeWrite(r: Request, node: Node, isAppend: boolean): void {
    const shrinking = node.file.heldBy('shrink');
    if (shrinking !== null) throw new Wait(shrinking);

    // Each append would make the kernel ignore the lower size, or raise it again.
    if (isAppend && node.drainedOpen && this.pages.hasEofWaiter(node)) {
      op(r).unlockAll();
      throw new Wait(this.clock.sleep(RETURN_POLL_MS));
    }
  }

  /** Call before a reply with attributes. @throws Wait for a writer that would undo it */
  beforeReply(r: Request, node: Node): void {
    if (this.writers.get(node)?.() !== false) return;

    r.isOvertaken = true;
    // Only a READ holds back further appends.
    if (r.sizePolls++ >= WRITER_POLLS_MAX && !this.pages.hasEofWaiter(node)) return;
    throw new Wait(this.clock.sleep(RETURN_POLL_MS));
  }

  /**
   * Returns how many of the bytes that a page cache READ requests are before EOF.
   * @throws Wait while the kernel's size may be too large; EAGAIN for readahead that cannot wait
   */
  fillBytes(r: Request, node: Node, offset: BytePos, wantBytes: number): number {
    this.vfs.getattr(op(r), r, node.ino, r.entry);
    const { size } = r.entry.attr;
    const leftBytes = Math.max(0, distance(offset, size));
    if (leftBytes >= wantBytes) return wantBytes;
    if (node.file.sizeMax <= size) return leftBytes;
    this.awaitProbe(r, node, size, wantBytes);
    node.file.mayLower(size);
    return leftBytes;
  }

  private awaitProbe(r: Request, node: Node, size: BytePos, lenBytes: number): void {
    // The kernel retries with only the page that a process needs.
    const isInTheWay = r.duringDrain || this.writers.has(node);
    if (isInTheWay && lenBytes > PAGE_BYTES) throw errnoError('EAGAIN');
    if (r.sizePolls === UNKNOWN) return;
    if (r.sizePolls >= (r.duringDrain ? DRAIN_SIZE_POLLS_MAX : SIZE_POLLS_MAX)) {
      throw errnoError('EIO', 'the kernel keeps the size from before a truncate; read it again');
    }
    // Another thread's probe fails if that thread has no descriptor of the file.
    const isOwn = !this.probes.has(node);
    const probe = this.probes.get(node) ?? this.probe(node, r.pid, size, r.sizePolls);
    this.probes.set(node, probe);
    r.sizePolls++;
    throw new Wait(probe.then((seen) => { if (isOwn && !seen) r.sizePolls = UNKNOWN; }),
      { unlock: true, uninterruptible: true });
  }

  /** Lowers `sizeMax` to the kernel's size. If that is too large, starts a refresh and sleeps. */
  private async probe(node: Node, pid: number, size: BytePos, nr: number): Promise<boolean> {
    const writer = this.writers.get(node);
    const hasReturned = writer?.() === true;
    node.file.beginProbe(size);
    const seen = await this.kernel.probe(pid, node.ino);
    if (hasReturned && this.writers.get(node) === writer) this.writers.delete(node);
    const settled = seen !== null && !this.writers.has(node);
    node.file.endProbe(settled ? toPos(seen.size) : null);
    if (seen !== null && seen.size > size && !this.refreshing.has(node)) {
      this.refreshing.add(node);
      // Not awaited: after fetching the size, the refresh blocks on the pages of this READ.
      void seen.refresh().finally(() => this.refreshing.delete(node));
    }
    if (node.file.sizeMax > size) await this.clock.sleep(nr + 1);
    this.probes.delete(node);
    return seen !== null;
  }
}
