/**
 * Replays a sync log: writes what the dead mount's commit would have written, and returns the
 * log_trees value to commit. It needs no server, so offline tools can use it.
 *
 * Invariants
 *   - metadata goes only to free blocks of the mount's list, and never to the log, so replay can be
 *     repeated until its result is committed
 *   - file data is written last, so a log that contradicts the trees changes no file
 *   - memory is fixed: replay has its own core, and writes dirty blocks in batches
 *
 * Spec: sync-log.md 7.
 */
import { Core } from '../core/core.js';
import type { Ptr } from '../core/core.js';
import {
  AllocListHead, BLOCK_LG_SIZE, BLOCK_SM_SIZE, FS_ZONE, ITEM_FLAG_DELETION, Key, LogTrees,
  ORPHAN_ZONE,
} from '../core/format.js';
import type { SuperBlock } from '../core/format.js';
import { ITEM_WINDOWS } from '../core/item_exports.js';
import {
  compareKeyBytes, indexLockRange, inodeLockRange, keyBytes, orphanLockRange,
} from '../core/keys.js';
import { TreeSpace } from '../core/trees.js';
import { newBlock } from '../disk/block.js';
import { netChanges } from '../disk/sync_log/changes.js';
import type { SyncLogChanges } from '../disk/sync_log/changes.js';
import { EntryKind } from '../disk/sync_log/entries.js';
import type { Entries } from '../disk/sync_log/entries.js';
import { syncLogBlocks } from '../disk/sync_log/location.js';
import { syncLogCorruption } from '../disk/sync_log/read.js';
import type { SyncLog } from '../disk/sync_log/read.js';
import type { Device } from '../env/device.js';
import type { Random } from '../env/random.js';
import { decode, encode } from '../net/messages.js';
import { corruptionOf } from '../observe/corruption_log.js';
import { assert } from '../observe/errors.js';
import { LogTreesRec } from './records.js';

/** 460 slots: a batch, and the worst case of one more change. */
const CORE = { memoryBytes: 32 * 1024 * 1024, slotShare: 0.9 };
const BATCH_BLOCKS = 256;
const DATA_WRITES_MAX = 32;

export interface ReplayDeps {
  random: Random;
  /** Nothing else may flush through this object (flush_ledger.ts). */
  meta: Device;
  /** Opens the data device for writing. Called at most once, and only if the log has file data. */
  data(): Promise<Device>;
  /** Called between small steps and before writes. It may delay the replay, or throw to stop it. */
  step?(): Promise<void> | null;
}

class TreeWriter {
  private readonly core: Core;
  private readonly space: TreeSpace;
  private readonly rec: LogTreesRec;

  constructor(private readonly deps: ReplayDeps, sb: SuperBlock, private readonly lt: LogTrees,
    private readonly entries: Entries) {
    this.core = new Core(deps.random, CORE);
    this.core.setVolume(deps.meta, sb.hdr.fsid, sb.totalMetaBlocks);
    this.rec = new LogTreesRec(this.core, encode(LogTrees, lt));
    this.space = new TreeSpace(this.core);
    this.space.begin(encode(AllocListHead, lt.metaAvail), encode(AllocListHead, lt.metaFreed));
    this.space.reserve(syncLogBlocks(lt));
  }

  async write(changes: SyncLogChanges): Promise<LogTrees> {
    const { rec, lt } = this;
    const maxItemSeq = await this.applyItems(changes.items);
    await this.applyExtents(changes.allocs, 'ext_remove', rec.dataAvail);
    await this.applyExtents(changes.frees, 'ext_insert', rec.dataFreed);
    return {
      ...rec.read(), ...await this.writeBatch(), maxItemSeq,
      inodeCountDelta: changes.inodeCountDelta ?? lt.inodeCountDelta,
    };
  }

  /** @returns the tree's greatest item seq */
  private async applyItems(offsets: readonly number[]): Promise<number> {
    const { entries: e, rec, core: { x, bytes }, space: { al, ws } } = this;
    let maxSeq = this.lt.maxItemSeq;
    let lockEnd: Uint8Array = new Uint8Array(Key.size);
    for (const at of offsets) {
      const key = e.bytes.subarray(e.keyOffset(at), e.keyOffset(at) + Key.size);
      if (compareKeyBytes(key, 0, lockEnd, 0) > 0) lockEnd = await this.setBloom(e.key(at));
      const [seq, value] = [e.seq(at), e.value(at)];
      const flags = e.kind(at) === EntryKind.tombstone ? ITEM_FLAG_DELETION : 0;
      bytes.set(key, ITEM_WINDOWS.keyA);
      bytes.set(value, ITEM_WINDOWS.val);
      await this.change('applying an item', () => x.btree_apply(al, ws, rec.itemRoot,
        ITEM_WINDOWS.keyA, seq, flags, ITEM_WINDOWS.val, value.length));
      maxSeq = Math.max(maxSeq, seq);
    }
    return maxSeq;
  }

  /** Sets the bloom bits of the lock that covers a key. @returns that lock's last key */
  private async setBloom(key: Key): Promise<Uint8Array> {
    const { rec, core: { x, view }, space: { al, ws } } = this;
    const { start, end } = key.zone === FS_ZONE ? inodeLockRange(Number(key.first))
      : key.zone === ORPHAN_ZONE ? orphanLockRange() : indexLockRange(key.type, Number(key.second));
    Key.write(view, ITEM_WINDOWS.keyA, start);
    Key.write(view, ITEM_WINDOWS.keyB, end);
    const lock = x.lockAlloc();
    await this.change('setting bloom bits', () => x.forestSetBloom(rec.ptr, al, ws, lock));
    x.lockFree(lock);
    return keyBytes(end);
  }

  private async applyExtents(offsets: readonly number[], op: 'ext_remove' | 'ext_insert',
    root: Ptr): Promise<void> {
    const { entries: e, core: { x }, space: { al, ws } } = this;
    let count = 0;
    for (const [i, at] of offsets.entries()) {
      const end = e.blkno(at) + e.count(at);
      const next = offsets[i + 1];
      count += e.count(at);
      if (next !== undefined && e.blkno(next) === end) continue;
      await this.change(`${op === 'ext_remove' ? 'allocating' : 'freeing'} data blocks ${
        end - count} + ${count}`, () => x[op](al, ws, root, end - count, count));
      count = 0;
    }
  }

  /** I/O errors are thrown as they are. An error from the core would recur in every replay. */
  private async change(what: string, fn: () => number): Promise<void> {
    const r = await this.core.run(fn);
    if (r < 0) {
      const error = this.core.error(what, r);
      throw syncLogCorruption(this.lt.rid,
        corruptionOf(error)?.blkno ?? this.lt.metaAvail.ref.blkno, error.message);
    }
    await (this.space.dirtyBlocks >= BATCH_BLOCKS ? this.writeBatch() : this.deps.step?.());
  }

  /** Changes are sorted, so few of the written blocks are dirtied again. */
  private async writeBatch(): Promise<Pick<LogTrees, 'metaAvail' | 'metaFreed'>> {
    const { avail, freed } = this.space.finish();
    await this.deps.step?.();
    await this.space.write();
    this.space.forget(true);
    return { metaAvail: decode(AllocListHead, avail), metaFreed: decode(AllocListHead, freed) };
  }
}

async function writeData(deps: ReplayDeps, blocks: SyncLogChanges['data']): Promise<void> {
  const device = await deps.data();
  const all = [...blocks].sort(([a], [b]) => a - b);
  for (let i = 0; i < all.length; i += DATA_WRITES_MAX) {
    await deps.step?.();
    // No write may outlive a failed replay.
    const writes = await Promise.allSettled(all.slice(i, i + DATA_WRITES_MAX)
      .map(async ([blkno, bytes]) => device.write(blkno * BLOCK_SM_SIZE, bytes)));
    for (const write of writes) if (write.status === 'rejected') throw write.reason;
  }
  await device.flush();
}

/**
 * Replays the valid records of `log`, whatever its state, and flushes both devices.
 * @param lt the stored value of a mount that can neither write nor commit any more
 * @returns the value to commit. The volume's seq must be raised to its `maxItemSeq`
 * @throws SYNC_LOG_CORRUPT if the records cannot be applied to the trees; the devices' errors
 */
export async function replaySyncLog(deps: ReplayDeps, sb: SuperBlock, lt: LogTrees, log: SyncLog):
Promise<LogTrees> {
  assert(log.location !== null, 'a sync log with records has a location');
  const steps = netChanges(log.entries);
  let changes = steps.next();
  for (; changes.done !== true; changes = steps.next()) await deps.step?.();
  await deps.step?.();
  // Replay overwrites the blocks of a commit that the mount may have prepared. Without its list
  // block, no later server accepts that commit.
  await deps.meta.write(log.location.nextListBlkno * BLOCK_LG_SIZE, newBlock('small'));
  await deps.meta.flush();
  const replayed = await new TreeWriter(deps, sb, lt, log.entries).write(changes.value);
  await deps.meta.flush();
  if (changes.value.data.size > 0) await writeData(deps, changes.value.data);
  return replayed;
}
