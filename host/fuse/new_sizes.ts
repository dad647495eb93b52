/**
 * Callers that have been answered a new size, and may not be done with it.
 *
 * Such a caller sets the kernel's size, clears the last page from there on, and drops it. In between
 * it can be off the processor, or wait for the page while a READ waits for the cluster lock: then it
 * clears what has been appended since. Nobody sees that while the kernel's size is still the one
 * that it has set, so a larger one waits:
 *
 *   A is answered 100, sets the size, waits for the page ........ clears it, drops it, is done
 *                     another mount appends; B asks, and waits .............................. 110
 *
 * A caller is done when it asks again, sleeps or is gone. One that computes looks like one that is
 * not done, so no request waits long, and no caller is waited for twice. Only open files that
 * another mount has resized are concerned. Source: docs/decisions/0024.
 */
import type { BytePos } from '../core/bytepos.js';
import { maxPos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { KernelSizes } from '../env/kernel_size.js';
import { S_IFMT, S_IFREG } from '../fs/inode_item.js';
import type { Attr } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import type { Node } from './nodes.js';
import type { Request } from './request.js';

/** Looks at one caller, a millisecond apart. */
const LOOKS_MAX = 20;
/** Waits of one request: while it has no lock, there can be ever new callers. */
const WAITS_MAX = 3;
/** Callers of one file; beyond it the first one counts as done. */
const CALLERS_MAX = 64;

export class NewSizes {
  constructor(private readonly kernel: KernelSizes, private readonly clock: Clock) {}

  /** The caller is answered attributes. Of several with a new size, any may be the one to set it. */
  answered(r: Request, node: Node, { mode, size }: Attr): void {
    if (node.mayHaveGrown && size !== node.sizeGiven) node.resized = (mode & S_IFMT) === S_IFREG;
    node.sizeGiven = size;
    if (!node.resized || node.handles === 0) return;
    const callers = node.callers ??= new Map<number, BytePos>();
    callers.set(r.pid, size);
    if (callers.size > CALLERS_MAX) callers.delete(callers.keys().next().value ?? r.pid);
  }

  /** A WRITE of a handle is answered: the kernel follows it without clearing anything. */
  wrote(node: Node, end: BytePos): void {
    node.sizeGiven = maxPos(node.sizeGiven, end);
    node.resized = false;
  }

  /** The caller asks again. */
  heard(r: Request, node: Node): void {
    node.callers?.delete(r.pid);
  }

  /**
   * Before the kernel's size may become `size`, or any if that is not known.
   * @throws Wait for callers with a smaller one
   */
  requireDone(r: Request, node: Node | undefined, size: BytePos = Infinity): void {
    const callers = node?.callers ?? null;
    if (callers === null || r.duringDrain || r.sizeLooks >= WAITS_MAX) return;
    callers.delete(r.pid);
    const behind = [...callers].filter(([, theirs]) => theirs < size);
    if (behind.length === 0) return;
    r.sizeLooks++;
    throw new Wait(Promise.all(behind.map(([tid, theirs]) => this.done(callers, tid, theirs))));
  }

  private async done(callers: Map<number, BytePos>, tid: number, size: BytePos): Promise<void> {
    const listed = (): boolean => callers.get(tid) === size;
    for (let nr = 0; nr < LOOKS_MAX && listed() && await this.kernel.isBusy(tid); nr++) {
      await this.clock.sleep(1);
    }
    if (listed()) callers.delete(tid);
  }
}
