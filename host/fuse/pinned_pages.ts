/**
 * Records which threads may have pinned a page that has been dropped since.
 *
 * A direct read pins its buffer before the kernel sends the READ. If the buffer is a shared
 * mapping of another file, a notification still drops those pages, and the reply then fills pages
 * that belong to no file. The kernel also drops pages on its own, in mmap(2) and truncate(2).
 * Pinning dirties a page, so writeback precedes such a drop, and counts as one.
 * This class only records; `mapped_buffers.ts` acts on the record.
 *
 * Invariants
 *   - a thread is safe if it got a reply after the last drop, because it pins its next buffer later
 *   - only the main thread copies data into pages that may be mapped, so no writeback overlaps it
 *
 * Spec: fuse.md 5.14.
 */
import type { Node } from './nodes.js';

const SAFE_TIDS_MAX = 4096;

export class PinnedPages {
  /** The files that have had cached pages since they were opened read-write. */
  private readonly mappable = new Set<Node>();
  /** The files that may have lost pages since they were opened read-write. */
  private readonly files = new Set<Node>();
  private readonly safeTids = new Set<number>();
  private drops = 0;

  /** Whether the buffer of any direct READ may be a mapping. */
  get mayBeMapped(): boolean {
    return this.mappable.size > 0;
  }

  /** Whether the buffer of this thread's direct READ may contain a dropped page. */
  mayBeDropped(tid: number): boolean {
    return this.files.size > 0 && !this.safeTids.has(tid);
  }

  /** Call in the tick of the reply to a direct READ. */
  noteSafe(tid: number): void {
    if (this.drops > 0) return;

    if (this.safeTids.size >= SAFE_TIDS_MAX) this.safeTids.clear();
    this.safeTids.add(tid);
  }

  /** Call when a file has been opened, or pages of it have been filled. */
  noteCached(node: Node): void {
    if (node.file.rdwrHandles > 0 && node.file.pages.length > 0) this.mappable.add(node);
  }

  /** Records that pages of a file were dropped, or may be about to be. */
  noteDropped(node: Node): void {
    if (node.file.rdwrHandles === 0) return;

    this.mappable.add(node);
    this.files.add(node);
    this.safeTids.clear();
  }

  /** Call when an O_RDWR handle is released. A mapping keeps its handle open. */
  noteReleased(node: Node): void {
    if (node.file.rdwrHandles > 0) return;

    this.mappable.delete(node);
    this.files.delete(node);
  }

  /** Runs `drop`, which sends notifications for a file that is open read-write. */
  async whileDropping(node: Node, drop: () => Promise<void>): Promise<void> {
    this.noteDropped(node);
    this.drops += 1;
    try {
      await drop();
    } finally {
      this.drops -= 1;
    }
  }
}
