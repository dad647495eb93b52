/**
 * Makes a process that writes through mmap wait for space, at its page fault.
 *
 * The kernel does not report when it dirties a page, and writeback cannot wait indefinitely: the
 * release that would make room may need the lock whose drain waits for it. But each page is read
 * before it is dirtied. A READ of a hole in a mapped file therefore waits at the reserve, as a
 * write does, and its pages count as blocks that writeback will need.
 *
 * Invariants
 *   - those pages fit in this mount's share of the reserve. Before they exceed it, they are written
 *     back and dropped, so the ones that were only read take no space
 *   - a READ that waits holds no lock. One that blocks a notification cannot wait, so it gets only
 *     the page that a process needs
 *
 * Spec: fuse.md 5.12. Reasons: docs/decisions/0061.
 */
import { posOfBlock } from '../core/bytepos.js';
import type { LockPtr } from '../core/items.js';
import type { Clock } from '../env/clock.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import type { BlockMap, SpaceGate } from './block_map.js';
import { repeat } from './context.js';
import type { BlockRange, KernelCache } from './exclusive.js';
import { BLOCK_BYTES } from './ext.js';
import type { DataGuard } from './guard.js';
import type { InodeRec } from './inode_item.js';
import type { Filler, OpSource } from './vfs.js';

/** After the agents have given up, READs that may come from read(2) do not wait for this long. */
const NO_WAIT_MS = 10_000;

/** The pages over holes that one file may have. The range contains all of them. */
interface Holes extends BlockRange {
  blocks: number;
}

export interface MappedHolesDeps {
  map: BlockMap;
  gate: SpaceGate;
  guard: DataGuard;
  kernel: KernelCache;
  ops: OpSource;
  clock: Clock;
}

export class MappedHoles {
  /** The files that may be mapped through a read-write handle. */
  private readonly mapped = new Set<number>();
  private readonly holes = new Map<number, Holes>();
  /** The sum over `holes`. */
  private blocks = 0;
  private flushing: Promise<void> | null = null;
  private refusedMs = -Infinity;

  constructor(private readonly d: MappedHolesDeps) {}

  /**
   * Call before a READ fills pages of a file that is open read-write.
   * @returns the holes of `range` that a mapping could dirty @throws Wait
   */
  count(lock: LockPtr, { ino, retained }: InodeRec, range: BlockRange, filler: Filler): number {
    if (filler !== 'reader') this.mapped.add(ino);
    if (!this.mapped.has(ino) || retained) return 0;

    return this.d.map.unmappedBlocks(lock, ino, range.first, range.last);
  }

  noteFilled(ino: number, { first, last }: BlockRange, blocks: number): void {
    const holes = this.holes.get(ino) ?? { first, last, blocks: 0 };
    holes.first = Math.min(holes.first, first);
    holes.last = Math.max(holes.last, last);
    holes.blocks += blocks;
    this.holes.set(ino, holes);
    this.blocks += blocks;
  }

  /** Records that writeback has allocated blocks. */
  noteAllocated(ino: number, blocks: number): void {
    const holes = this.holes.get(ino);
    if (holes === undefined || blocks <= 0) return;

    const counted = Math.min(blocks, holes.blocks);
    holes.blocks -= counted;
    this.blocks -= counted;
  }

  /** Records that the `nr` inodes from `ino` on have no dirty or writable pages. */
  noteDrained(ino: number, nr = 1): void {
    for (let at = ino; at < ino + nr && this.holes.size > 0; at++) {
      this.blocks -= this.holes.get(at)?.blocks ?? 0;
      this.holes.delete(at);
    }
  }

  /** Call after the last writable handle is closed. A mapping keeps its handle open. */
  forget(ino: number): void {
    this.mapped.delete(ino);
    this.noteDrained(ino);
  }

  /** Returns if a READ may fill that many holes now. @throws Wait */
  requireRoom({ ino, onlineBlocks }: InodeRec, blocks: number, filler: Filler): void {
    const { gate, clock } = this.d;
    const blocksMax = gate.writebackBlocksMax();
    if (this.flushing !== null || (this.blocks > 0 && this.blocks + blocks > blocksMax)) {
      this.flushing ??= this.flush().finally(() => { this.flushing = null; });
      throw new Wait(this.flushing, { unlock: true, uninterruptible: true });
    }

    const isExempt = filler === 'reader' ||
      (filler === 'unknown' && clock.monotonicMs() - this.refusedMs < NO_WAIT_MS);
    if (isExempt || gate.roomBlocks(ino, blocks) >= blocks) return;

    const wait = gate.waitForRoom(ino, onlineBlocks > 0, blocks);
    if (filler === 'fault') throw wait;
    throw new Wait(wait.ready.catch(() => { this.refusedMs = clock.monotonicMs(); }), wait);
  }

  /** Writes back and drops the pages of the files that have the most, until half are left. */
  private async flush(): Promise<void> {
    const wantedBlocks = this.blocks / 2;
    const largestFirst = [...this.holes].sort(([, a], [, b]) => b.blocks - a.blocks);
    for (const [ino] of largestFirst) {
      if (this.blocks <= wantedBlocks) return;
      await this.flushFile(ino);
    }
  }

  private async flushFile(ino: number): Promise<void> {
    const { ops, kernel } = this.d;
    const op = ops.begin(false);
    try {
      await repeat(op, () => {
        const holes = this.lockedHoles(op, ino);
        if (holes === undefined) return undefined;

        this.noteDrained(ino);
        const lenBytes = (holes.last + 1 - holes.first) * BLOCK_BYTES;
        return kernel.flushPages?.(ino, posOfBlock(holes.first), lenBytes);
      });
    } finally {
      ops.end(op);
    }
  }

  /** @throws Wait for the lock, and for a release, which could make the blocks offline */
  private lockedHoles(op: Op, ino: number): Holes | undefined {
    const holes = this.holes.get(ino);
    if (holes === undefined) return undefined;

    op.lockInode(ino, MODE_WRITE);
    const busy = this.d.guard.reserved(ino, holes.first, holes.last);
    if (busy !== null) throw new Wait(busy);
    return holes;
  }
}
