/**
 * Write-back of pages that comes too late.
 *
 * Before Linux 6.16 dirty pages count as written back as soon as the kernel has copied them. The
 * copies follow as WRITEs, one after another for each page, and the kernel holds them back while
 * somebody changes the file's size or waits for its write-back. Pages can be dropped meanwhile; so
 * a copy may arrive after a write(2) that has changed the same bytes, and would undo it.
 *
 *   pages dropped for a WRITE  -->  bytes written since  -->  left out of copies that arrive
 *                                          |
 *                 a READ brings the page back: it has waited for all copies, so there are none
 *
 * Source: docs/decisions/0015.
 */
import type { Range } from './nodes.js';
import { NONE } from './nodes.js';
import { add, merge, overlaps, subtract } from './ranges.js';

/** Beyond it the first place is forgotten: copies are late for moments, not for long. */
const PLACES_MAX = 256;

export class LateCopies {
  /** Pages that were dropped, and not read since. */
  private dropped: readonly Range[] = NONE;
  /** Bytes of them that were written since: not rounded to pages. */
  private newer: readonly Range[] = NONE;

  drop(pages: Range): void {
    this.dropped = add(this.dropped, pages, PLACES_MAX);
  }

  /** A WRITE of a handle has changed these bytes. Places beyond 2^53 are not exact: not kept. */
  wrote(bytes: Range): void {
    if (!overlaps(this.dropped, bytes) || bytes.end > Number.MAX_SAFE_INTEGER) return;
    const all = merge([...this.newer, bytes]);
    this.newer = all.length > PLACES_MAX ? all.slice(1) : all;
  }

  /** Pages were dropped because all of their contents change. */
  replace(pages: Range): void {
    this.drop(pages);
    this.newer = merge([...this.newer, pages]);
  }

  /** The kernel has read pages anew. */
  filled(pages: Range): void {
    if (!overlaps(this.dropped, pages)) return;
    this.dropped = subtract(this.dropped, [pages]);
    this.newer = subtract(this.newer, [pages]);
  }

  /** What a copy that arrives now may change; null when that is all of it. */
  partsOf(copy: Range): readonly Range[] | null {
    return overlaps(this.newer, copy) ? subtract([copy], this.newer) : null;
  }
}
