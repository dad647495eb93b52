/**
 * Which mounts hold back the change feed, according to a committed super block.
 *
 * A walk of the seq indexes stops below the oldest open transaction, because that transaction can
 * still add entries at its seq. It holds the feed back if another mount has committed items at a
 * later seq. Those items are always in a log tree: a merge starts only after every transaction
 * that was open before them has ended.
 *
 * Only reads; mounts and the server each use their own core. Spec: trans.md 6.
 */
import type { Clock } from '../env/clock.js';
import type { Core } from '../core/core.js';
import { BtreeRoot } from '../core/format.js';
import type { LogTrees, SuperBlock } from '../core/format.js';
import { Rec, TreeReader } from '../core/trees.js';
import { allLogTrees, isFinalized } from './log_trees_items.js';
import { readMountedClient } from './mounted_clients.js';

/** A healthy mount commits a transaction that holds back the feed well within this time. */
export const FEED_LATE_MS = 15_000;

export interface FeedHolder {
  rid: bigint;
  /** IPv4 address of the mount */
  addr: number;
  /** of its open transaction */
  seq: number;
  /** when it was first seen to hold the feed back, on the monotonic clock */
  sinceMs: number;
}

export class FeedHolders {
  holders: readonly FeedHolder[] = [];
  /** A log merge is running, or the next transaction of any mount would start one. */
  isMergePending = false;
  /** `hdr.seq` of the super block that the fields describe. */
  private superSeq: bigint | null = null;

  constructor(private readonly core: Core, private readonly clock: Clock) {}

  /** @throws ESTALE when later commits have replaced the blocks; read errors */
  async update(sb: SuperBlock): Promise<void> {
    if (sb.hdr.seq === this.superSeq) return;
    const { core } = this;
    const reader = new TreeReader(core);
    const root = new Rec(core, BtreeRoot.size);
    try {
      const latest = new Map<bigint, LogTrees>();
      let committedSeq = 0;
      BtreeRoot.write(core.view, root.ptr, sb.logsRoot);
      for await (const { lt } of allLogTrees(reader, root.ptr)) {
        latest.set(lt.rid, lt);
        // An item's seq is at least that of its transaction; a lock can raise it.
        committedSeq = Math.max(committedSeq, Math.min(lt.maxItemSeq, lt.commitTransSeq));
      }
      const holders: FeedHolder[] = [];
      BtreeRoot.write(core.view, root.ptr, sb.mountedClients);
      for (const { rid, getTransSeq: seq, commitTransSeq } of latest.values()) {
        if (seq <= commitTransSeq || seq > committedSeq) continue;
        const mount = await readMountedClient(reader, root.ptr, rid);
        if (mount === null) continue;
        holders.push(this.holders.find((h) => h.rid === rid && h.seq === seq)
          ?? { rid, addr: mount.addr.addr, seq, sinceMs: this.clock.monotonicMs() });
      }
      this.holders = holders;
      this.isMergePending = sb.logMerge.height > 0 || [...latest.values()].some(isFinalized);
      this.superSeq = sb.hdr.seq;
    } finally {
      root.free();
    }
  }
}
