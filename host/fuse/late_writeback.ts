/**
 * Keeps late writeback from overwriting newer write(2) data.
 *
 * Before Linux 6.16, a dirty page counts as written back as soon as the kernel has copied it. The
 * copies follow as WRITEs, serialized per page. The kernel holds them back while a process changes
 * the file's size or waits for its writeback, and pages can be dropped meanwhile. A copy may
 * therefore arrive after a write(2) to the same bytes, and would undo that write.
 *
 *   pages dropped for a WRITE  -->  bytes written since  -->  omitted from copies that arrive
 *                                          |
 *                 a READ refills the page: it has waited for all copies, so none is left
 *
 * Source: docs/decisions/0015.
 */
import type { Range } from './nodes.js';
import { NONE } from './nodes.js';
import { add, merge, overlaps, subtract } from './ranges.js';

/** Limit on tracked ranges; beyond it the first is forgotten. Writeback is only briefly late. */
const RANGES_MAX = 256;

export class LateWriteback {
  /** Pages that were dropped and have not been read since. */
  private dropped: readonly Range[] = NONE;
  /** Bytes in those pages that have been written since, not rounded to pages. */
  private newer: readonly Range[] = NONE;

  drop(pages: Range): void {
    this.dropped = add(this.dropped, pages, RANGES_MAX);
  }

  /** Records a write(2) to these bytes. Offsets above 2^53 are inexact and are not tracked. */
  noteWrite(bytes: Range): void {
    if (!overlaps(this.dropped, bytes) || bytes.end > Number.MAX_SAFE_INTEGER) return;
    const all = merge([...this.newer, bytes]);
    this.newer = all.length > RANGES_MAX ? all.slice(1) : all;
  }

  /** Records that pages were dropped because all of their contents change. */
  replace(pages: Range): void {
    this.drop(pages);
    this.newer = merge([...this.newer, pages]);
  }

  /** Records that the kernel has read these pages again. */
  filled(pages: Range): void {
    if (!overlaps(this.dropped, pages)) return;
    this.dropped = subtract(this.dropped, [pages]);
    this.newer = subtract(this.newer, [pages]);
  }

  /** The parts of a writeback that may still be applied; null if all of it may. */
  partsOf(copy: Range): readonly Range[] | null {
    return overlaps(this.newer, copy) ? subtract([copy], this.newer) : null;
  }
}
