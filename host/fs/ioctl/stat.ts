/**
 * File and volume attributes beyond stat(2) and statfs(2), and device resizing.
 *
 *   5 STAT_MORE       attributes of the open file or directory
 *  10 STATFS_MORE     attributes of the volume, through any descriptor
 *  12 ALLOC_DETAIL    one entry per pool of free space; all of them or EOVERFLOW
 *  14 RESIZE_DEVICES  makes the server use the space added to the devices
 *
 * Spec: ioctl.md 3.
 */
import type { NetResizeDevices } from '../../core/format.js';
import { MODE_READ } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { FreeCount } from '../../server/alloc_counts.js';
import type { Inodes } from '../inode.js';
import { InodeRec } from '../inode_item.js';
import type { Handlers } from './frame.js';
import type { LoggedDeps } from './once.js';
import { afterFsyncs, once } from './once.js';
import { ALLOC_AVAIL, ALLOC_META, AllocDetailEntry, StatMore, StatfsMore } from './table.js';

const MAX_COUNT = BigInt(Number.MAX_SAFE_INTEGER);

/** What STATFS_MORE reports. */
export interface StatfsNumbers {
  fsid: bigint;
  /** of this mount */
  rid: bigint;
  /** all transactions up to this one are committed on all mounts */
  committedSeq: number;
  totalMetaBlocks: number;
  totalDataBlocks: number;
  reservedMetaBlocks: number;
}

export interface StatDeps extends LoggedDeps {
  inodes: Inodes;
  statfsMore(): Promise<StatfsNumbers>;
  allocDetail(): Promise<FreeCount[]>;
  resizeDevices(totals: NetResizeDevices): Promise<void>;
}

export function statIoctls(d: StatDeps): Handlers {
  const rec = new InodeRec();
  return {
    STAT_MORE: ({ ino }) => (op) => {
      const r = d.inodes.read(op.lockInode(ino, MODE_READ), ino, rec);
      return { result: 0, reply: StatMore.encode({
        metaSeq: BigInt(r.metaSeq), dataSeq: BigInt(r.dataSeq),
        dataVersion: BigInt(r.dataVersion), onlineBlocks: BigInt(r.onlineBlocks),
        offlineBlocks: BigInt(r.offlineBlocks), crtimeSec: BigInt(r.crtimeSec),
        crtimeNsec: r.crtimeNsec,
      }) };
    },

    STATFS_MORE: () => {
      const numbers = once(() => d.statfsMore());
      return afterFsyncs(d, () => {
        const s = numbers();
        return { result: 0, reply: StatfsMore.encode({
          fsid: s.fsid, rid: s.rid, committedSeq: BigInt(s.committedSeq),
          totalMetaBlocks: BigInt(s.totalMetaBlocks), totalDataBlocks: BigInt(s.totalDataBlocks),
          reservedMetaBlocks: BigInt(s.reservedMetaBlocks),
        }) };
      });
    },

    ALLOC_DETAIL: ({ arg }) => {
      const pools = once(() => d.allocDetail());
      return afterFsyncs(d, () => {
        const all = pools();
        if (BigInt(all.length) > arg.entriesNr) throw errnoError('EOVERFLOW');
        const bytes = AllocDetailEntry.encodeAll(all.map((p) => ({
          id: p.id, blocks: BigInt(p.blocks),
          // The volume's recently freed metadata counts as available.
          flags: (p.meta ? ALLOC_META : 0)
            | (p.avail || (p.meta && p.id === 0n) ? ALLOC_AVAIL : 0),
        })));
        return { result: all.length, stores: [{ addr: arg.entriesPtr, bytes }] };
      });
    },

    RESIZE_DEVICES: ({ arg }) => {
      const [meta, data] = [arg.newTotalMetaBlocks, arg.newTotalDataBlocks];
      if (meta > MAX_COUNT || data > MAX_COUNT) throw errnoError('EINVAL');
      const resized = once(() => d.resizeDevices(
        { newTotalMetaBlocks: Number(meta), newTotalDataBlocks: Number(data) }));
      return () => {
        resized();
        return { result: 0 };
      };
    },
  };
}
