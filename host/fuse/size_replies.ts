/**
 * Callers that have been answered a new size, and may not be done with it.
 *
 * Such a caller sets the kernel's size, clears the last page from there on, and drops it. In
 * between it can be off the processor, or wait for the page while a READ waits for the cluster
 * lock: then it clears what has been appended since. Nobody sees that while the kernel's size is
 * still the one that it has set, so a larger one waits:
 *
 *   A is answered 100, sets the size, waits for the page ........ clears it, drops it, is done
 *                     another mount appends; B asks, and waits .............................. 110
 *
 * A caller is done when it asks again, sleeps or is gone. One that computes looks like one that is
 * not done, so a request waits once and briefly, and no caller is waited for twice. Only open files
 * that another mount has resized are concerned, and not while the kernel's size may be too large:
 * READs wait for an answer then (`eof_reads.ts`), and callers for them.
 * Source: docs/decisions/0024.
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

/** Looks at one caller, a millisecond apart. */
const LOOKS_MAX = 20;
/** Callers of one file; beyond it the first one counts as done. */
const CALLERS_MAX = 64;

export class NewSizes {
  constructor(private readonly vfs: VfsOps, private readonly kernel: KernelSizes,
    private readonly clock: Clock) {}

  /** The caller is answered attributes. Of several with a new size, any may set it. */
  answered(r: Request, node: Node, { mode, size }: Attr): void {
    if (node.mayHaveGrown && size !== node.sizeGiven) node.resized = (mode & S_IFMT) === S_IFREG;
    node.sizeGiven = size;
    if (!node.resized || node.handles === 0) return;
    const callers: Callers = node.callers ?? new Map<number, never>();
    node.callers = callers.set(r.pid, { size });
    if (callers.size > CALLERS_MAX) callers.delete(callers.keys().next().value ?? r.pid);
  }

  /** A WRITE of a handle is answered: the kernel's size becomes its end, unless it is larger. */
  wrote(node: Node, { append, offset, writtenAt }: WriteIn, lenBytes: number): void {
    const end = addPos(offset, lenBytes);
    if (writtenAt !== offset) {
      node.resized = true;
    } else if (append || end >= node.sizeMax) {
      node.sizeGiven = end;
      node.resized = false;
    }
  }

  /** The caller asks again. */
  heard(r: Request, node: Node): void {
    node.callers?.delete(r.pid);
  }

  /** Before the file's size is answered. @throws Wait for callers with a smaller one */
  beforeAnswer(r: Request, node: Node | undefined, size: BytePos): void {
    if (node !== undefined && node.callers !== null) this.requireDone(r, node, size, size);
  }

  /**
   * Before a change that may take the file's end to `end`, or anywhere.
   * @throws Wait, under I(ino) W so that the kernel's offset of an append stays right
   */
  beforeChange(op: Op, r: Request, node: Node | undefined, end: BytePos = Infinity): void {
    if (node === undefined || (node.callers?.size ?? 0) === 0 || r.duringDrain) return;
    op.lockInode(node.ino, MODE_WRITE);
    this.vfs.getattr(op, r, node.ino, r.entry);
    this.requireDone(r, node, r.entry.attr.size, end);
  }

  private requireDone(r: Request, node: Node, size: BytePos, end: BytePos): void {
    const { callers } = node;
    this.heard(r, node);
    if (callers === null || r.sizeLooks > 0 || node.sizeMax > size) return;
    const behind = [...callers].filter(([, given]) => given.size < end);
    if (behind.length === 0) return;
    r.sizeLooks++;
    throw new Wait(Promise.all(behind.map(([tid]) => this.done(callers, tid))));
  }

  private async done(callers: Callers, tid: number): Promise<void> {
    const given = callers.get(tid);
    const listed = (): boolean => callers.get(tid) === given;
    for (let nr = 0; nr < LOOKS_MAX && listed() && await this.kernel.isBusy(tid); nr++) {
      await this.clock.sleep(1);
    }
    if (listed()) callers.delete(tid);
  }
}
