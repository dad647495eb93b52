/**
 * Raises the kernel's cached file size before a reply can.
 *
 * A process whose reply changes the size zeroes the last page from that size on and drops all
 * pages. It does so when it next runs, when the page may already hold a later append. After SETATTR
 * and FALLOCATE it also zeroes from the old size on. A STORE raises the size and zeroes nothing.
 * Hence the rule: **before a reply that may raise the size, store the file's last byte, under the
 * lock.** The kernel then ignores the reply, or already has its size.
 *
 * Invariants
 *   - a STORE never replaces a byte that a mapping may have dirtied
 *   - no STORE follows a truncate that has not returned: it waits for READs at EOF, which would
 *     wait for a smaller size, which the kernel does not accept during a truncate
 *   - no local change overtakes a STORE, unless the STORE may be waiting for it
 *   - no reply changes the size while a request waits for offline data with a page locked: the
 *     caller, who may be the stager, would sleep on that page (fuse.md 5.8)
 *
 * The cases in which no STORE is possible: docs/decisions/0024.
 */
import { O_NOATIME } from '../env/arch.js';
import type { BytePos } from '../core/bytepos.js';
import { addPos, maxPos, minPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { KernelSizes } from '../env/fuse/kernel_size.js';
import { S_IFMT, S_IFREG } from '../fs/inode_item.js';
import type { VfsOps } from '../fs/vfs.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import type { Done } from './arguments.js';
import { op } from './arguments.js';
import type { EofReads } from './eof_reads.js';
import type { Invalidator } from './invalidate.js';
import type { Node } from './nodes.js';
import { isTruncate } from './page_cache.js';
import type { Request } from './request.js';

/** Call before a local change of the file, or an O_RDWR open. @throws Wait */
export function requireNoStore(node: Node | undefined): void {
  const storing = node?.file.heldBy('store') ?? null;
  if (storing !== null) throw new Wait(storing);
}

/** The `Done` of these methods rejects with `Wait`: the request then runs again. */
export class SizeGrowth {
  constructor(private readonly vfs: VfsOps, private readonly drain: Invalidator,
    private readonly eof: EofReads, private readonly kernel: KernelSizes,
    private readonly clock: Clock) {}

  /** Call before a SETATTR reply. */
  noteSetattr(r: Request, { file }: Node): void {
    file.noteSetattr(r.entry.attr.size,
      isTruncate(r) ? { tid: r.pid, repliedMs: this.clock.monotonicMs() } : null);
  }

  /** Call before a LOOKUP, GETATTR or STATX reply. May change `r.entry`. @throws Wait */
  beforeReply(r: Request, node: Node | undefined): Done {
    const { attr } = r.entry;
    if (node === undefined || r.replyIgnored || (attr.mode & S_IFMT) !== S_IFREG) return undefined;
    const { file } = node;
    file.noteReturned(r.pid);
    if (attr.size < file.sizeMax) this.eof.beforeReply(r, node);
    if (file.sizeMin === attr.size && file.sizeMax === attr.size) return undefined;
    // A READ at EOF needs the kernel to adopt a smaller size, or it returns zeros.
    if (this.drain.pages.hasOfflineWaiter(node) && !this.eof.isRefreshing(node)) {
      this.keepSize(r, node);
      return undefined;
    }
    // While the size may be too large, READs at EOF wait for this reply with their page locked.
    if (attr.size <= file.sizeMin || attr.size < file.sizeMax || r.sizeRaised) return undefined;
    if (file.isTruncating(this.clock.monotonicMs())) return undefined;
    // An ignored reply would leave permission checks with the old mode and owner.
    if (!file.hasAccessOf(attr)) return undefined;
    const changing = file.heldBy('store') ?? file.heldBy('write');
    if (changing !== null) throw new Wait(changing);
    if (attr.size > file.sizeMax || file.rdwrHandles === 0) return this.raise(r, node);
    // The kernel may have this size already, so a mapping may have changed the last byte.
    if (!file.isRaisedByWrite(attr.size)) return undefined;
    // The writer will raise the size, and the kernel ignores a reply that this overtakes.
    r.sizeRaised = true;
    throw new Wait(this.drain.dropAttributes(node.ino));
  }

  /** Call before SETATTR, and before a FALLOCATE that can change the size. @throws Wait */
  beforeChange(r: Request, node: Node): Done {
    const { file } = node;
    requireNoStore(node);
    file.noteReturned();
    if (!file.mayHaveGrown || node.handles === 0 || r.sizeRaised) return undefined;
    op(r).lockInode(node.ino, MODE_WRITE);
    this.vfs.getattr(op(r), r, node.ino, r.entry);
    const { mode, size } = r.entry.attr;
    file.mayHaveGrown = size > file.sizeMin && (mode & S_IFMT) === S_IFREG;
    if (!file.mayHaveGrown) return undefined;
    if (size > file.sizeMax || r.sizePolls++ > 0) return this.raise(r, node);
    // A dirty last byte is lost by a needless STORE, and by a missing one: read the kernel's size.
    throw new Wait(this.kernel.probe(r.pid, node.ino).then((seen) => {
      file.mayHaveGrown = seen !== null && seen.size < size;
    }), { uninterruptible: true });
  }

  /** Stores the last byte of the file in `r.entry`. Each request tries this once. @throws Wait */
  private raise(r: Request, node: Node): Done {
    const { file } = node;
    const { pages } = this.drain;
    const last = addPos(r.entry.attr.size, -1);
    const reading = this.byteAt(r, node, last);
    r.sizeRaised = true;
    if (reading === null) return undefined;
    // Released when the request runs again, so that its reply precedes the changes that wait.
    r.hold = file.hold('store');
    const { changes } = file;
    return reading.then(async ([byte]) => {
      if (byte === undefined || file.changes !== changes) return;
      const storing = pages.storeLast(node, last, byte);
      if (r.duringDrain) pages.detach(node, storing);
      // A truncate blocks writeback, and so any task that has locked a dirty page to write it back.
      // The kernel raises the size before it waits for the page.
      await pages.awaitBriefly(node, storing,
        () => file.rdwrHandles > 0 && (isTruncate(r) || pages.hasParkedTruncate(node)));
    }, cancelWait).then(() => { throw new Wait(Promise.resolve()); });
  }

  /** Null if the byte is offline or unreadable; the request itself may still succeed. */
  private byteAt(r: Request, { ino, file }: Node, offset: BytePos): Promise<Uint8Array> | null {
    try {
      // `forWrite` takes what a READ needs that the STORE admits.
      return Promise.resolve(this.vfs.read(op(r), r, ino, { fh: O_NOATIME, offset, size: 1,
        direct: true, stored: true, forWrite: file.rdwrHandles > 0 }));
    } catch (e) {
      if (e instanceof Wait && !e.isOffline) throw e;
      cancelWait(e);
      return null;
    }
  }

  /** Makes the kernel ignore the reply or, if it needs the mode and owner, sends its own size. */
  private keepSize(r: Request, { ino, file }: Node): void {
    const { entry } = r;
    if (file.hasAccessOf(entry.attr)) {
      r.replyIgnored = true;
      throw new Wait(this.drain.dropAttributes(ino));
    }
    entry.attr.size = minPos(maxPos(entry.attr.size, file.sizeMin), file.sizeMax);
    entry.attrCacheable = false;
  }
}

function cancelWait(e: unknown): void {
  if (e instanceof Wait) e.abandon?.();
}
