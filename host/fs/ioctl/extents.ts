/**
 * FS_IOC_FIEMAP: the extents of a file. The kernel does not forward it to FUSE, so it arrives
 * inside CARRY (`carried.ts`).
 *
 * Every extent that overlaps the range is reported whole; holes are omitted. With an extent count
 * of 0 they are only counted. The first matching rule gives an extent's flags:
 *
 *   offline     UNKNOWN and DELALLOC, physical 0
 *   unwritten   UNWRITTEN
 *   the file's last extent also has LAST
 *
 * Spec: data.md 9.
 */
import { SEF_OFFLINE, SEF_UNWRITTEN } from '../../core/constants.js';
import type { LockPtr } from '../../core/items.js';
import { MODE_READ } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { DataContext } from '../data_context.js';
import type { Ext, Extents } from '../ext.js';
import { BLOCK_MAX, extEnd, newExt } from '../ext.js';
import type { Handlers } from './frame.js';
import {
  FIEMAP_DELALLOC, FIEMAP_LAST, FIEMAP_UNKNOWN, FIEMAP_UNWRITTEN, Fiemap, FiemapExtent,
} from './table.js';

const BLOCK_BYTES = 4096n;
/** Extents per step; other requests run between steps. */
const STEP_MAX = 1024;

export interface ExtentDeps {
  data: Pick<DataContext, 'extents' | 'inodes'>;
}

function flagsOf(e: Ext): number {
  if ((e.flags & SEF_OFFLINE) !== 0) return FIEMAP_UNKNOWN | FIEMAP_DELALLOC;
  return (e.flags & SEF_UNWRITTEN) !== 0 ? FIEMAP_UNWRITTEN : 0;
}

/** At most `max` extents from block `first` to `last`. @throws Wait, EIO */
function extentsOf(extents: Extents, lock: LockPtr, ino: number, first: number, last: number,
  max: number): { found: Ext[]; isEnd: boolean } {
  const found: Ext[] = [];
  const e = newExt();
  let more = extents.find(lock, ino, first, e);
  for (; more && e.start <= last && found.length < max; more = extents.after(lock, ino, e, e)) {
    found.push({ ...e });
  }
  return { found, isEnd: !more };
}

function recordOf(e: Ext, isLast: boolean): Uint8Array {
  const flags = flagsOf(e);
  return FiemapExtent.encode({
    logical: BigInt(e.start) * BLOCK_BYTES, length: BigInt(e.len) * BLOCK_BYTES,
    physical: (flags & FIEMAP_UNKNOWN) !== 0 ? 0n : BigInt(e.blkno) * BLOCK_BYTES,
    flags: flags | (isLast ? FIEMAP_LAST : 0),
  });
}

export function extentIoctls({ data }: ExtentDeps): Handlers {
  return {
    FIEMAP: ({ arg, argPtr, ino }) => {
      const { start, length, flags, extentCount } = arg;
      if (length === 0n) throw errnoError('EINVAL');
      if (flags !== 0) throw errnoError('EBADR');
      const blockOf = (pos: bigint): number =>
        pos / BLOCK_BYTES > BigInt(BLOCK_MAX) ? BLOCK_MAX : Number(pos / BLOCK_BYTES);
      const last = blockOf(start + length - 1n);
      let next = blockOf(start);
      let result = 0;
      return (op) => {
        const lock = op.lockInode(ino, MODE_READ);
        if (!data.inodes.read(lock, ino).isReg) throw errnoError('EOPNOTSUPP');
        const room = extentCount === 0 ? STEP_MAX : Math.min(STEP_MAX, extentCount - result);
        const { found, isEnd } = extentsOf(data.extents, lock, ino, next, last, room);
        const bytes = extentCount === 0 ? [] : found.map((e, i) =>
          recordOf(e, isEnd && i === found.length - 1));
        const at = argPtr + BigInt(Fiemap.size + result * FiemapExtent.size);
        const end = found.at(-1);
        result += found.length;
        if (end !== undefined) next = extEnd(end);
        return {
          result: 0, stores: [{ addr: at, bytes: Buffer.concat(bytes) }],
          reply: Fiemap.encode({ ...arg, mappedExtents: result }),
          more: !isEnd && found.length === STEP_MAX && result !== extentCount,
        };
      };
    },
  };
}
