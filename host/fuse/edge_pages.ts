/**
 * Keeps the kernel from zeroing another mount's write after a punch or a zero range.
 *
 * When the caller next runs after the reply, it drops the range's pages, and zeroes its part of the
 * two pages at its edges (`fuse_file_fallocate` in fs/fuse/file.c). By then, such a page could hold
 * a later write by another mount. The request therefore keeps its lock until the caller is done.
 *
 * Invariant: a READ whose page the caller may wait for runs under that lock, as it does for a
 * notification (`page_cache.ts`).
 *
 * Spec: fuse.md 5.13.
 */
import type { BytePos } from '../core/bytepos.js';
import type { Clock } from '../env/clock.js';
import type { CallerReturns } from './caller_returns.js';
import { RETURN_POLL_MS } from './caller_returns.js';
import type { Channel } from './channel.js';
import type { Node } from './nodes.js';
import type { PageCache } from './page_cache.js';
import { fillsCache } from './page_cache.js';
import type { Range } from './ranges.js';
import { intersect, merge, offsetInPage, pagesOf } from './ranges.js';
import type { Request } from './request.js';

export class EdgePages {
  constructor(private readonly channel: Channel, private readonly pages: PageCache,
    private readonly clock: Clock, private readonly callers: CallerReturns) {}

  /** Call right after the reply. The request must keep its lock until the result resolves. */
  async settle(node: Node, r: Request, offset: BytePos, end: BytePos): Promise<void> {
    const edges = [offset, end].filter((pos) => offsetInPage(pos) !== 0)
      .map((pos) => pagesOf(pos, 1));
    if (edges.length === 0) return;

    const range = { start: pagesOf(offset, 1).start, end: pagesOf(end, 0).end };
    const admitted = await this.awaitReturn(node, r, range);

    // Writeback may have taken a byte from a mapping before the caller zeroed it.
    const cached = edges.flatMap((page) => intersect(node.file.pages, page));
    const dropping = this.pages.drop(node, merge([...admitted, ...cached]));
    await this.pages.awaitBriefly(node, dropping, () => this.pages.hasParkedTruncate(node));
  }

  /** @returns the pages of the READs that it has admitted */
  private async awaitReturn(node: Node, r: Request, range: Range): Promise<Range[]> {
    const { file } = node;
    const { changes } = file;
    const hasReturned = this.callers.watch(r);

    const admitted: Range[] = [];
    for (;;) {
      await this.clock.sleep(RETURN_POLL_MS);
      if (hasReturned()) return admitted;

      // An admitted READ would overtake a later change, which the caller cannot be blocking.
      const isUnchanged = file.changes === changes && file.holds.length === 0;
      if (isUnchanged) admitted.push(...this.admitReads(node, range));
    }
  }

  /** Once another mount has asked for the lock, READs are parked with their pages locked. */
  private admitReads(node: Node, range: Range): Range[] {
    const reads = [...this.channel.parked()]
      .filter((r) => r.nodeid === node.ino && fillsCache(r) && !r.duringDrain && !r.waitsForData);
    if (reads.length === 0) return [];

    const zeroing = node.file.beginNotification(range);
    for (const r of reads) if (this.pages.blocksNotification(r, node)) this.channel.rerun(r);
    node.file.endNotification(zeroing);
    return zeroing.noted;
  }
}
