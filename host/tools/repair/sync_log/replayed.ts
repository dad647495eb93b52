/**
 * The net effect of the sync logs that a repair replays, as input for its rebuild.
 *
 * `ReplayedView` needs the mount's list and trees, which may be the damaged ones. Here the
 * items of each log become one more log tree, in blocks past the end of the device. Their seqs are
 * the greatest, so every walk sees the replayed state, and the rebuild stores it.
 */
import { BLOCK_LG_SIZE, ITEM_FLAG_DELETION, Key, LogTrees } from '../../../core/format.js';
import type { SuperBlock } from '../../../core/format.js';
import { deviceBlocks } from '../../../disk/block.js';
import { readOnlyDevice } from '../../../disk/read_only.js';
import type { SyncLogChanges } from '../../../disk/sync_log/changes.js';
import { EntryKind } from '../../../disk/sync_log/entries.js';
import type { Entries } from '../../../disk/sync_log/entries.js';
import type { Device } from '../../../env/device.js';
import type { Random } from '../../../env/random.js';
import { viewOf } from '../../../util/bytes.js';
import { DataMap } from '../../check/data_map.js';
import type { LogTree } from '../../check/logs.js';
import type { MemoryBudget } from '../../check/memory.js';
import { BlockOut } from '../../rewrite/out.js';
import { TreeBuilder } from '../../rewrite/tree.js';

const WHAT = 'the sync logs';

export class Replayed {
  readonly logs: LogTree[] = [];
  readonly allocated: DataMap;
  readonly freed: DataMap;
  /** File data that the data device may still lack, and the numbers of those blocks. */
  readonly data = new Map<number, Uint8Array>();
  readonly pending: DataMap;
  /** The metadata device, followed by the new blocks. */
  readonly meta: Device;
  private readonly blocks: Uint8Array[] = [];
  private readonly out: BlockOut;

  constructor(meta: Device, private readonly dataDevice: Device, private readonly base: SuperBlock,
    private readonly memory: MemoryBudget, random: Random) {
    const map = (): DataMap => new DataMap(base.totalDataBlocks, memory);
    [this.allocated, this.freed, this.pending] = [map(), map(), map()];
    this.out = new BlockOut(base.hdr.fsid, random, { write: (_, block) => {
      memory.charge(block.length, WHAT);
      this.blocks.push(block);
      return Promise.resolve();
    } }, { isUsable: (blkno) => blkno >= base.totalMetaBlocks, headerSeq: () => random.u64() });
    this.meta = readOnlyDevice(meta.path, meta.sizeBytes, (offset, buf) => {
      const block = this.blocks[offset / BLOCK_LG_SIZE - base.totalMetaBlocks];
      if (block === undefined) meta.readSync(offset, buf);
      else buf.set(block);
    });
  }

  /** The super block for walks of `meta`. */
  get sb(): SuperBlock {
    return { ...this.base, totalMetaBlocks: this.base.totalMetaBlocks + this.blocks.length };
  }

  /** @param storedDelta the inode count delta of the mount's own log tree */
  async add(name: string, e: Entries, changes: SyncLogChanges, storedDelta: bigint): Promise<void> {
    this.memory.charge(e.bytes.length, WHAT);
    const tree = new TreeBuilder(this.out);
    const lt = LogTrees.read(viewOf(new Uint8Array(LogTrees.size)), 0);
    for (const at of changes.items) {
      const key = e.bytes.subarray(e.keyOffset(at), e.keyOffset(at) + Key.size);
      tree.add({ key, seq: e.seq(at), value: e.value(at) },
        e.kind(at) === EntryKind.tombstone ? ITEM_FLAG_DELETION : 0);
      lt.maxItemSeq = Math.max(lt.maxItemSeq, e.seq(at));
    }
    lt.itemRoot = tree.finish();
    lt.inodeCountDelta = (changes.inodeCountDelta ?? storedDelta) - storedDelta;
    await this.out.drain();
    this.logs.push({ lt, name, finalized: false, isSyncLog: true });
    for (const at of changes.allocs) this.allocated.mark(e.blkno(at), e.count(at));
    for (const at of changes.frees) this.freed.mark(e.blkno(at), e.count(at));
    for (const [blkno, block] of changes.data) {
      // Files with blocks past the end of a short device are reported as lost (data_device.ts).
      if (blkno >= deviceBlocks(this.dataDevice, 'small')) continue;
      this.data.set(blkno, block);
      this.pending.mark(blkno, 1);
    }
  }

  /** The free data blocks after the replay. */
  freeAfter(before: DataMap): DataMap {
    const free = new DataMap(before.totalBlocks, this.memory);
    for (const run of before.marked(0, Infinity)) free.markExcept(...run, this.allocated);
    for (const run of this.freed.marked(0, Infinity)) free.mark(...run);
    return free;
  }
}
