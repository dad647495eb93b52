/**
 * Records which threads may have pinned a page that a notification has dropped since.
 *
 * A direct read pins its buffer before the kernel sends the READ. If the buffer is a shared
 * mapping of another file, a notification still drops those pages, and the reply then fills pages
 * that belong to no file. This class only records; `mapped_buffers.ts` acts on the record.
 *
 * Invariants
 *   - a thread is safe if it got a reply after the last drop, because it pins its next buffer later
 *   - no drop begins while the data of a direct READ is being copied
 *
 * Spec: fuse.md 5.14.
 */
import type { Node } from './nodes.js';

const SAFE_TIDS_MAX = 4096;

export class PinnedPages {
  /** The files that have lost pages since they were opened read-write. */
  private readonly files = new Set<Node>();
  private readonly safeTids = new Set<number>();
  private readonly replies = new Set<Promise<void>>();
  private drops = 0;

  /** Whether the buffer of this thread's direct READ may contain a dropped page. */
  mayBeDropped(tid: number): boolean {
    return this.files.size > 0 && !this.safeTids.has(tid);
  }

  /** Call in the tick of the reply to a READ whose buffer is in no mapping. */
  noteSafe(tid: number): void {
    if (this.drops > 0) return;

    if (this.safeTids.size >= SAFE_TIDS_MAX) this.safeTids.clear();
    this.safeTids.add(tid);
  }

  /** Records a reply that another thread is copying. */
  noteReplying(reply: Promise<void>): void {
    const ended = (): void => { this.replies.delete(reply); };
    this.replies.add(reply);
    reply.then(ended, ended);
  }

  /** Records that pages of a file were dropped, or are about to be. */
  noteDropped(node: Node): void {
    if (node.file.rdwrHandles === 0) return;

    this.files.add(node);
    this.safeTids.clear();
  }

  /** Call when an O_RDWR handle is released. A mapping keeps its handle open. */
  noteReleased(node: Node): void {
    if (node.file.rdwrHandles === 0) this.files.delete(node);
  }

  /** Runs `drop`, which sends notifications for a file that is open read-write. */
  async whileDropping(node: Node, drop: () => Promise<void>): Promise<void> {
    this.noteDropped(node);
    this.drops += 1;
    try {
      if (this.replies.size > 0) await Promise.allSettled(this.replies);
      await drop();
    } finally {
      this.drops -= 1;
    }
  }
}
