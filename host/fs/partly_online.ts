/**
 * Lets the kernel cache the online part of a file that also has offline blocks.
 *
 * Readahead of offline data fails, so that only a page that a process needs is recalled and waited
 * for. The kernel keeps the failed pages, and would read each with a request of its own. They are
 * therefore dropped when the first one is read, and the kernel then reads ahead again.
 *
 * Invariant: no notification covers an offline block. A READ of it could neither wait, because it
 * blocks the notification, nor fail, because a page fault would raise SIGBUS.
 * Spec: fuse.md 5.8.
 */
import { blocksRoundUp, posOfBlock } from '../core/bytepos.js';
import type { Op } from '../mount/op.js';
import { MODE_READ, Wait } from '../mount/op.js';
import { asScoutfsError } from '../observe/errors.js';
import { repeat } from './context.js';
import type { DataContext } from './data_context.js';
import type { BlockRange, KernelCache } from './exclusive.js';
import { rangesWithout } from './exclusive.js';
import { BLOCK_BYTES } from './ext.js';
import { isOffline } from './extent_scan.js';
import type { InodeRec } from './inode_item.js';
import type { ByteRange, OpSource } from './vfs.js';

/** One for each concurrent reader of a file. A forgotten run only costs requests. */
const FAILED_RUNS_MAX = 32;

export class PartlyOnline {
  /** The files whose pages may lie between offline blocks. */
  private readonly inos = new Set<number>();
  /** The blocks of failed readahead by inode, oldest first. */
  private readonly failedRuns = new Map<number, BlockRange[]>();

  constructor(private readonly d: Pick<DataContext, 'inodes' | 'extents' | 'guard'>,
    private readonly ops: OpSource, private readonly kernel: KernelCache) {}

  /** Call for each READ that fills pages. */
  noteRead({ ino, offlineBlocks }: InodeRec): void {
    if (offlineBlocks > 0) this.inos.add(ino);
    else this.inos.delete(ino);
  }

  noteFailedReadahead(ino: number, failed: BlockRange): void {
    const run = { ...failed };
    const others: BlockRange[] = [];
    for (const old of this.failedRuns.get(ino) ?? []) {
      if (old.first <= run.last + 1 && run.first <= old.last + 1) {
        run.first = Math.min(run.first, old.first);
        run.last = Math.max(run.last, old.last);
      } else {
        others.push(old);
      }
    }
    this.failedRuns.set(ino, [...others, run].slice(-FAILED_RUNS_MAX));
  }

  /**
   * Call before an online block is read into the cache.
   * @throws Wait until the pages of the failed readahead that included it are dropped
   */
  requireNoFailedReadahead(ino: number, block: number): void {
    const runs = this.failedRuns.get(ino);
    const run = runs?.find(({ first, last }) => first <= block && block <= last);
    if (run === undefined) return;

    const busy = this.d.guard.reserved(ino, run.first, run.last);
    if (busy !== null) throw new Wait(busy);

    const lenBytes = (run.last + 1 - run.first) * BLOCK_BYTES;
    const dropped = this.kernel.flushPages?.(ino, posOfBlock(run.first), lenBytes);

    // The rest of the run stays, because the pages of offline blocks are not dropped.
    this.noteFilled(ino, { first: block, last: block });
    if (dropped !== undefined) throw new Wait(dropped);
  }

  noteFilled(ino: number, filled: BlockRange): void {
    const runs = this.failedRuns.get(ino)?.flatMap(({ first, last }) => [
      { first, last: Math.min(last, filled.first - 1) },
      { first: Math.max(first, filled.last + 1), last },
    ]).filter(({ first, last }) => first <= last) ?? [];

    if (runs.length === 0) this.failedRuns.delete(ino);
    else this.failedRuns.set(ino, runs.slice(-FAILED_RUNS_MAX));
  }

  /** See `VfsOps.onlineParts`. */
  onlineParts(ino: number, ranges: readonly ByteRange[]): Promise<readonly ByteRange[]> | null {
    return this.inos.has(ino) ? this.withoutOffline(ino, ranges) : null;
  }

  /** Call when the inode has left the kernel's cache. */
  forget(ino: number): void {
    this.inos.delete(ino);
    this.failedRuns.delete(ino);
  }

  private async withoutOffline(ino: number, ranges: readonly ByteRange[]):
  Promise<readonly ByteRange[]> {
    const op = this.ops.begin(true);
    try {
      const { size } =
        await repeat(op, () => this.d.inodes.read(op.lockInode(ino, MODE_READ), ino));
      const parts: ByteRange[][] = [];
      for (const range of ranges) {
        parts.push(await this.partsOf(op, ino, range, blocksRoundUp(size)));
      }
      return parts.flat();
    } catch (e) {
      // A READ of a deleted or unreadable file fails too, so it does not wait.
      if (['ENOENT', 'EIO'].includes(asScoutfsError(e).errno)) return ranges;
      throw e;
    } finally {
      this.ops.end(op);
    }
  }

  /** No READ waits for the blocks from `eofBlock` on, and they can share a page with data. */
  private async partsOf(op: Op, ino: number, { start, end }: ByteRange, eofBlock: number):
  Promise<ByteRange[]> {
    const first = start / BLOCK_BYTES;
    const last = Math.min(end / BLOCK_BYTES, eofBlock) - 1;
    const online =
      await rangesWithout(this.d.extents, op, ino, { first, last }, MODE_READ, isOffline);
    const parts = online.map((blocks) =>
      ({ start: blocks.first * BLOCK_BYTES, end: (blocks.last + 1) * BLOCK_BYTES }));

    const pastEof = { start: Math.max(start, eofBlock * BLOCK_BYTES), end };
    return pastEof.start < end ? [...parts, pastEof] : parts;
  }
}
