/**
 * A task of the pipeline that compares directory entries with what is expected of them. Its system
 * calls are synchronous, which costs a fraction of asynchronous ones, so it needs a thread that
 * may block.
 *
 * Invariants
 *   - it follows no symlink, and opens only regular files that are not `InVolume`
 *   - a file is `same` only if its ctime and size were constant while it was read
 */
import type { Hash } from 'node:crypto';
import { createHash, hash as hashOnce } from 'node:crypto';
import * as fs from 'node:fs';
import type { ErrnoName } from '../../observe/errors.js';
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { OPEN_OFFLINE, O_PATH } from '../arch.js';
import { nextData } from '../device/holes.js';
import type { Task } from '../pipeline/task.js';
import { pathOfFd } from './tree_calls.js';

const { O_NOATIME, O_NOFOLLOW, O_RDONLY, S_IFLNK, S_IFMT } = fs.constants;
const READ_BYTES = 256 << 10;
const PROGRESS_BYTES = 4 << 20;

/** An inode of the volume. */
export interface InVolume {
  dev: bigint;
  ino: bigint;
  ctimeNs: bigint;
}

export interface ExpectedRange {
  offset: number;
  length: number;
  /** Null for zeros. */
  sha256: string | null;
}

export interface ExpectedInode extends InVolume {
  mode: number;
  uid: number;
  gid: number;
  rdev: bigint;
  target: string | null;
  size: number;
  mtimeNs: bigint;
  /** Null if the file is not to be read. */
  ranges: readonly ExpectedRange[] | null;
}

/** Names are latin1 strings, because cloning a small Buffer copies its whole pool. */
export interface Expected {
  dirFd: number;
  name: string;
  inode: ExpectedInode;
}

export type Difference = 'inVolume' | 'unstable' | 'type' | 'target' | 'rdev' | 'size' | 'bytes'
  | 'bytesAndMtime' | 'wrongSize';

/** `version` identifies the inode of an equal entry, and its last change. */
export type Finding = { version: string; hasOtherOwnerOrMode: boolean } |
  { difference: Difference } | { errno: ErrnoName };

/** The mode of a symlink has no effect, and not every file system stores it. */
export function hasOtherOwnerOrMode(stat: Record<'mode' | 'uid' | 'gid', bigint>,
  { mode, uid, gid }: Pick<ExpectedInode, 'mode' | 'uid' | 'gid'>): boolean {
  return Number(stat.uid) !== uid || Number(stat.gid) !== gid ||
    (Number(stat.mode) !== mode && (mode & S_IFMT) !== S_IFLNK);
}

/** An NFS export of the volume has its own device number, but the same inode and ctime. */
export function isInVolume(stat: InVolume, own: InVolume): boolean {
  return stat.dev === own.dev || (stat.ino === own.ino && stat.ctimeNs === own.ctimeNs);
}

function reopen(pathFd: number): number {
  const flags = O_RDONLY | OPEN_OFFLINE;
  try {
    return fs.openSync(pathOfFd(pathFd), flags | O_NOATIME);
  } catch (e) {
    // Only the owner and root may set O_NOATIME.
    if (asScoutfsError(e).errno !== 'EPERM') throw e;
    return fs.openSync(pathOfFd(pathFd), flags);
  }
}

let buffers: { data: Buffer; zeros: Buffer } | undefined;

class EntryComparison {
  private readonly buffers =
    buffers ??= { data: Buffer.alloc(READ_BYTES), zeros: Buffer.alloc(READ_BYTES) };
  private unreportedBytes = 0;

  constructor(private readonly onProgress: (readBytes: number) => void) {}

  reportProgress(): void {
    this.onProgress(this.unreportedBytes);
    this.unreportedBytes = 0;
  }

  compare({ dirFd, name, inode }: Expected): Finding {
    const path = Buffer.from(`${pathOfFd(dirFd)}/${name}`, 'latin1');
    let pathFd: number | undefined;
    try {
      pathFd = fs.openSync(path, O_PATH | O_NOFOLLOW);
      const stat = fs.fstatSync(pathFd, { bigint: true });
      const difference = this.differenceOf(path, pathFd, stat, inode);
      if (difference !== null) return { difference };
      return { version: `${stat.dev} ${stat.ino} ${stat.ctimeNs}`,
        hasOtherOwnerOrMode: hasOtherOwnerOrMode(stat, inode) };
    } catch (e) {
      const { errno } = asScoutfsError(e);
      return errno === 'ENOENT' ? { difference: 'unstable' } : { errno };
    } finally {
      if (pathFd !== undefined) fs.closeSync(pathFd);
    }
  }

  private differenceOf(path: Buffer, pathFd: number, stat: fs.BigIntStats,
    expected: ExpectedInode): Difference | null {
    if (isInVolume(stat, expected)) return 'inVolume';
    if (((Number(stat.mode) ^ expected.mode) & S_IFMT) !== 0) return 'type';

    // The caller enters directories, unless they were listed with another type.
    if (stat.isDirectory()) return 'unstable';
    if (stat.isSymbolicLink()) {
      return fs.readlinkSync(path, 'latin1') === expected.target ? null : 'target';
    }
    if (!stat.isFile()) {
      const isDevice = stat.isBlockDevice() || stat.isCharacterDevice();
      return isDevice && stat.rdev !== expected.rdev ? 'rdev' : null;
    }

    if (stat.size !== BigInt(expected.size)) return 'size';
    if (expected.ranges === null) return null;

    const difference = this.differenceOfData(pathFd, expected.size, expected.ranges);
    const after = fs.fstatSync(pathFd, { bigint: true });
    if (after.ctimeNs !== stat.ctimeNs || after.size !== stat.size) return 'unstable';
    return difference === 'bytes' && stat.mtimeNs !== expected.mtimeNs ? 'bytesAndMtime'
      : difference;
  }

  private differenceOfData(pathFd: number, size: number, ranges: readonly ExpectedRange[]):
  Difference | null {
    const fd = reopen(pathFd);
    try {
      const isEqual = ranges.every(({ offset, length, sha256 }) => (sha256 === null
        ? this.isZero(fd, offset, offset + length)
        : this.sha256(fd, offset, offset + length) === sha256));
      if (!isEqual) return 'bytes';

      // Some FUSE file systems report a size of 0 if they do not know it.
      return fs.readSync(fd, this.buffers.data, 0, 1, size) === 0 ? null : 'wrongSize';
    } catch (e) {
      if (asScoutfsError(e).errno !== 'ENODATA') throw e;
      return 'wrongSize';
    } finally {
      fs.closeSync(fd);
    }
  }

  private sha256(fd: number, start: number, end: number): string {
    let hash: Hash | undefined;
    for (const chunk of this.read(fd, start, end)) {
      // A Hash object costs more than hashing a small file.
      if (chunk.length === end - start) return hashOnce('sha256', chunk);
      hash ??= createHash('sha256');
      hash.update(chunk);
    }
    return hash?.digest('hex') ?? hashOnce('sha256', '');
  }

  private isZero(fd: number, start: number, end: number): boolean {
    for (let at = start; at < end;) {
      const [offset, hole] = nextData(pathOfFd(fd), at) ?? [end, end];
      // A file system that reports no progress is read to the end.
      at = hole > offset ? Math.min(hole, end) : end;
      for (const chunk of this.read(fd, offset, at)) {
        if (!chunk.equals(this.buffers.zeros.subarray(0, chunk.length))) return false;
      }
    }
    return true;
  }

  /** The chunks share one buffer. @throws ENODATA if the file ends before `end` */
  private *read(fd: number, start: number, end: number): Generator<Buffer> {
    const { data } = this.buffers;
    for (let at = start; at < end;) {
      const length = fs.readSync(fd, data, 0, Math.min(data.length, end - at), at);
      if (length === 0) throw errnoError('ENODATA');

      at += length;
      this.unreportedBytes += length;
      if (this.unreportedBytes >= PROGRESS_BYTES) this.reportProgress();
      yield data.subarray(0, length);
    }
  }
}

/**
 * Its progress is the number of bytes that it has read since the last report. `position` is shared
 * memory for the index of the current entry, which the caller can read while a system call hangs.
 */
export const COMPARE_ENTRIES: Task<{ entries: Expected[]; position: Int32Array }, Finding[]> = {
  name: 'compare entries',
  run({ entries, position }, { progress }) {
    const comparison = new EntryComparison(progress);
    const findings = entries.map((expected, index) => {
      Atomics.store(position, 0, index);
      return comparison.compare(expected);
    });
    comparison.reportProgress();
    return findings;
  },
};
