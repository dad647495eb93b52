/**
 * Where the data of a file lies on its device, from any file system that can tell.
 *
 * The kernel answers FS_IOC_FIEMAP for its own file systems and refuses it for FUSE. So a mount of
 * ours is asked first, in a way that passes (`host/fs/ioctl/carried.ts`); others do not know that.
 * Spec: ioctl.md 7, data.md 9.
 */
import type { Syscalls } from '../env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../fs/ioctl/carried.js';
import {
  FIEMAP_LAST, FIEMAP_UNKNOWN, FIEMAP_UNWRITTEN, Fiemap, FiemapExtent, IOCTLS,
} from '../fs/ioctl/table.js';
import { asScoutfsError } from '../observe/errors.js';

const U64_MAX = (1n << 64n) - 1n;
const ROOM = Math.floor((CARRY_BYTES - CARRY_ARG - Fiemap.size) / FiemapExtent.size);

/** A part of a file without a hole in it. All numbers are bytes. */
export interface FileExtent {
  offset: bigint;
  length: bigint;
  /** Place on the data device; 0 when there is none. */
  physical: bigint;
  /** The data is not on the device: offline. */
  unknown: boolean;
  /** Reserved, reads as zeros. */
  unwritten: boolean;
  /** The last one of the file. */
  last: boolean;
}

type Ask = (bytes: Uint8Array) => Promise<unknown>;

/** The first extents from `start` on. */
async function some(ask: Ask, start: bigint): Promise<FileExtent[]> {
  const bytes = new Uint8Array(CARRY_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, IOCTLS.FIEMAP.cmd, true);
  Fiemap.write(view, CARRY_ARG, { start, length: U64_MAX - start, extentCount: ROOM });
  await ask(bytes);
  const { mappedExtents } = Fiemap.read(view, CARRY_ARG);
  return Array.from({ length: mappedExtents }, (_, i) => {
    const e = FiemapExtent.read(view, CARRY_ARG + Fiemap.size + i * FiemapExtent.size);
    return {
      offset: e.logical, length: e.length, physical: e.physical,
      unknown: (e.flags & FIEMAP_UNKNOWN) !== 0, unwritten: (e.flags & FIEMAP_UNWRITTEN) !== 0,
      last: (e.flags & FIEMAP_LAST) !== 0,
    };
  });
}

/** The extents that end after byte `from`, in order. @throws EOPNOTSUPP without FIEMAP */
export async function* extentsOf(sys: Syscalls, fd: number, from = 0n):
AsyncGenerator<FileExtent, void, undefined> {
  const carried: Ask = (bytes) => sys.ioctl(fd, CARRY, bytes);
  const plain: Ask = (bytes) => sys.ioctl(fd, IOCTLS.FIEMAP.cmd, bytes.subarray(CARRY_ARG));
  let ask = carried;
  for (let start = from; ;) {
    const found = await some(ask, start).catch((e: unknown) => {
      if (ask !== carried || asScoutfsError(e).errno !== 'ENOTTY') throw e;
      ask = plain;
      return some(ask, start);
    });
    yield* found;
    const end = found.at(-1);
    if (end === undefined || end.last) return;
    start = end.offset + end.length;
  }
}
