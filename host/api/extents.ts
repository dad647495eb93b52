/**
 * Lists the extents of a file on any file system that supports FIEMAP.
 *
 * The kernel handles FS_IOC_FIEMAP for its own file systems and rejects it for FUSE. So the request
 * is first sent through CARRY (`host/fs/ioctl/carried.ts`), which only our mounts accept, and then
 * as the plain ioctl. Spec: ioctl.md 7, data.md 9.
 */
import type { Syscalls } from '../env/os/syscalls.js';
import { CARRY, CARRY_ARG, CARRY_BYTES } from '../fs/ioctl/carried.js';
import {
  FIEMAP_LAST, FIEMAP_UNKNOWN, FIEMAP_UNWRITTEN, Fiemap, FiemapExtent, IOCTLS,
} from '../fs/ioctl/table.js';
import { asScoutfsError } from '../observe/errors.js';
import { U64_MAX } from '../util/bytes.js';

const ROOM = Math.floor((CARRY_BYTES - CARRY_ARG - Fiemap.size) / FiemapExtent.size);

/** A contiguous range of a file without holes. All numbers are bytes. */
export interface FileExtent {
  offset: bigint;
  length: bigint;
  /** Offset on the data device; 0 if no blocks are allocated. */
  physical: bigint;
  /** The data is not on the device: offline. */
  unknown: boolean;
  /** Preallocated; reads as zeros. */
  unwritten: boolean;
  /** The last extent of the file. */
  last: boolean;
}

type FiemapCall = (bytes: Uint8Array) => Promise<unknown>;

/** One batch of extents, beginning at byte `start`. */
async function some(fiemap: FiemapCall, start: bigint): Promise<FileExtent[]> {
  const bytes = new Uint8Array(CARRY_BYTES);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, IOCTLS.FIEMAP.cmd, true);
  Fiemap.write(view, CARRY_ARG, { start, length: U64_MAX - start, extentCount: ROOM });
  await fiemap(bytes);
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
  const carried: FiemapCall = (bytes) => sys.ioctl(fd, CARRY, bytes);
  const plain: FiemapCall = (bytes) => sys.ioctl(fd, IOCTLS.FIEMAP.cmd, bytes.subarray(CARRY_ARG));
  let fiemap = carried;
  for (let start = from; ;) {
    const found = await some(fiemap, start).catch((e: unknown) => {
      if (fiemap !== carried || asScoutfsError(e).errno !== 'ENOTTY') throw e;
      fiemap = plain;
      return some(fiemap, start);
    });
    yield* found;
    const end = found.at(-1);
    if (end === undefined || end.last) return;
    start = end.offset + end.length;
  }
}
