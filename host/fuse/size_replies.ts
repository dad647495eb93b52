/**
 * Tracks callers that have received a new file size and may still be applying it.
 *
 * Such a caller sets the kernel's cached size, zeroes the last page from that size on, and drops
 * the page. In between it can be preempted, or block on the page while a READ waits for the cluster
 * lock. It then zeroes data that has been appended since. The zeros are invisible while the
 * kernel's size is still the one that the caller set, so a reply with a larger size waits:
 *
 *   A receives 100, sets the size, waits for the page ........... zeroes it, drops it, is done
 *                     another mount appends; B sends GETATTR and waits ...................... 110
 *
 * A caller is done when it sends another request, sleeps or exits. A CPU-bound caller cannot be
 * distinguished from one that is not done, so a request waits only once and briefly, and no caller
 * is waited for twice. This applies only to open files that another mount has resized. It does not
 * apply while the kernel's size may be too large, because READs then wait for a size reply
 * (`eof_reads.ts`), and callers wait for those READs. Source: docs/decisions/0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { addPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { KernelSizes } from '../env/fuse/kernel_size.js';
import { S_IFMT, S_IFREG } from '../fs/inode_item.js';
import type { Attr, VfsOps, WriteIn } from '../fs/vfs.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import type { Callers, Node } from './nodes.js';
import type { Request } from './request.js';

/** Limit on polls of one caller, which are 1 ms apart. */
const CALLER_POLLS_MAX = 20;
/** Limit on tracked callers per file. Beyond it, the oldest counts as done. */
const CALLERS_MAX = 64;

export class SizeReplies {
  constructor(private readonly vfs: VfsOps, private readonly kernel: KernelSizes,
    private readonly clock: Clock) {}

  /** Records an attribute reply. If several callers receive a new size, any of them may set it. */
  noteReply(r: Request, node: Node, { mode, size }: Attr): void {
    if (node.mayHaveGrown && size !== node.sizeSent) node.resized = (mode & S_IFMT) === S_IFREG;
    node.sizeSent = size;
    if (!node.resized || node.handles === 0) return;
    const callers: Callers = node.callers ?? new Map<number, never>();
    node.callers = callers.set(r.pid, { size });
    if (callers.size > CALLERS_MAX) callers.delete(callers.keys().next().value ?? r.pid);
  }

  /** Records the reply to a write(2). The kernel raises its size to the end of the write. */
  noteWrite(node: Node, { append, offset, writtenAt }: WriteIn, lenBytes: number): void {
    const end = addPos(offset, lenBytes);
    if (writtenAt !== offset) {
      node.resized = true;
    } else if (append || end >= node.sizeMax) {
      node.sizeSent = end;
      node.resized = false;
    }
  }

  /** The caller has sent another request, so it has finished applying its size. */
  noteRequest(r: Request, node: Node): void {
    node.callers?.delete(r.pid);
  }

  /** Call before replying with the file's size. @throws Wait for callers with a smaller size */
  beforeReply(r: Request, node: Node | undefined, size: BytePos): void {
    if (node !== undefined && node.callers !== null) this.requireDone(r, node, size, size);
  }

  /**
   * Call before a change that may move EOF to `end`, or by default to any offset.
   * @throws Wait, under I(ino) W so that the kernel's offset of an append stays correct
   */
  beforeChange(op: Op, r: Request, node: Node | undefined, end: BytePos = Infinity): void {
    if (node === undefined || (node.callers?.size ?? 0) === 0 || r.duringDrain) return;
    op.lockInode(node.ino, MODE_WRITE);
    this.vfs.getattr(op, r, node.ino, r.entry);
    this.requireDone(r, node, r.entry.attr.size, end);
  }

  private requireDone(r: Request, node: Node, size: BytePos, end: BytePos): void {
    const { callers } = node;
    this.noteRequest(r, node);
    if (callers === null || r.sizePolls > 0 || node.sizeMax > size) return;
    const stale = [...callers].filter(([, sent]) => sent.size < end);
    if (stale.length === 0) return;
    r.sizePolls++;
    throw new Wait(Promise.all(stale.map(([tid]) => this.done(callers, tid))));
  }

  private async done(callers: Callers, tid: number): Promise<void> {
    const sent = callers.get(tid);
    const listed = (): boolean => callers.get(tid) === sent;
    for (let nr = 0; nr < CALLER_POLLS_MAX && listed() && await this.kernel.isBusy(tid); nr++) {
      await this.clock.sleep(1);
    }
    if (listed()) callers.delete(tid);
  }
}
