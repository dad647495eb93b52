/**
 * The output blocks of a rebuild, numbered in the order in which they are finished.
 *
 * The tree builders are synchronous; finished blocks collect here until `drain` writes them. No
 * block is referenced before it has its number, so a tree's root has the greatest one. Spec:
 * dump.md 5.
 */
import { BLOCK_LG_SIZE, META_DEV_START_BLKNO } from '../../core/format.js';
import type { BlockRef } from '../../core/format.js';
import type { Device } from '../../env/device.js';
import { writeParts } from '../../env/device.js';
import type { Random } from '../../env/random.js';
import { sealBlock } from '../../disk/block.js';
import { MemoryBudget } from '../check/memory.js';
import { Table } from '../check/table.js';

/** Maximum concurrent writes. */
const WRITES_MAX = 4;
/** Adjacent blocks go out in one write. */
const RUN_BLOCKS_MAX = 16;

/** Takes finished large blocks in ascending order. */
export interface BlockSink {
  write(blkno: number, block: Uint8Array): Promise<void>;
}

/** Calls `use` with a sink that writes to a device, and makes the blocks durable. */
export async function withDeviceSink<T>(dev: Device, use: (sink: BlockSink) => Promise<T>):
Promise<T> {
  const underWay: Promise<void>[] = [];
  const run: Uint8Array[] = [];
  let start = 0;
  const writeRun = async (): Promise<void> => {
    const write = writeParts(dev, start * BLOCK_LG_SIZE, run.splice(0));
    write.catch(() => undefined);
    if (underWay.push(write) >= WRITES_MAX) await underWay.shift();
  };

  try {
    const result = await use({
      write: async (blkno, block) => {
        const isApart = run.length > 0 && blkno !== start + run.length;
        if (isApart || run.length === RUN_BLOCKS_MAX) await writeRun();
        if (run.push(block) === 1) start = blkno;
      },
    });
    await writeRun();
    await Promise.all(underWay);
    await dev.flush();
    return result;
  } finally {
    await Promise.allSettled(underWay);
  }
}

/** Where and how a repair writes, on a device that still holds the old trees. */
export interface Placement {
  /** False for blocks that must stay as they are. They are free in the new volume. */
  isUsable(blkno: number): boolean;
  headerSeq(): bigint;
}

export class BlockOut {
  /** Runs of blocks below `nextBlkno` that were not usable: start 8 | length 8. */
  readonly skipped = new Table(16, new MemoryBudget(), 'the free metadata extents');
  /** Numbers from `take` that the next blocks get, from the end. */
  reserved: number[] = [];
  private next = META_DEV_START_BLKNO;
  private ready: { blkno: number; block: Uint8Array }[] = [];

  constructor(readonly fsid: bigint, private readonly random: Random,
    private readonly sink: BlockSink, private readonly placement?: Placement) {}

  /** No block from this number on has been taken. */
  get nextBlkno(): number {
    return this.next;
  }

  get hasReady(): boolean {
    return this.ready.length > 0;
  }

  /** Takes the lowest usable block number. */
  take(): number {
    const start = this.next;
    while (this.placement?.isUsable(this.next) === false) this.next++;
    if (this.next > start) this.skipped.push(start, this.next - start);
    return this.next++;
  }

  /** Adds a block that is complete except for its header. */
  add(block: Uint8Array, magic: number): BlockRef {
    const ref = {
      blkno: this.reserved.pop() ?? this.take(),
      seq: this.placement?.headerSeq() ?? this.random.u64(),
    };
    sealBlock(block, { magic, fsid: this.fsid, ...ref });
    this.ready.push({ blkno: ref.blkno, block });
    return ref;
  }

  /** Writes the finished blocks. */
  async drain(): Promise<void> {
    const { ready } = this;
    if (ready.length === 0) return;
    this.ready = [];
    for (const { blkno, block } of ready) await this.sink.write(blkno, block);
  }
}
