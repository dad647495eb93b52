/**
 * DESCRIBE_INODES: everything that an archive agent reads about an inode, as one result record.
 *
 * The record is built in place, in one tick under I(ino). File data is read at the end of the
 * slice, under that lock, so that adjacent blocks of several files take one device read. Data comes
 * from the device or its write buffer, never from a cache of contents. A file that this mount
 * changes while its read is in flight gets EBUSY. Spec: ioctl.md 7.4.
 */
import { blocksRoundUp, setPos } from '../../core/bytepos.js';
import { SEF_OFFLINE, SEF_UNWRITTEN } from '../../core/constants.js';
import type { LockPtr } from '../../core/items.js';
import { setSeconds } from '../../core/seconds.js';
import { setAnyU64, setU64 } from '../../core/u64.js';
import type { Op } from '../../mount/op.js';
import { MODE_READ } from '../../mount/op.js';
import { errnoError } from '../../observe/errors.js';
import type { AccessTimes } from '../access_times.js';
import { refsOf } from '../backrefs.js';
import { repeat } from '../context.js';
import type { DataContext } from '../data_context.js';
import type { Dirs } from '../dir.js';
import { BLOCK_BYTES, BLOCK_MAX, newExt } from '../ext.js';
import { fillAttr } from '../inode.js';
import { InodeRec } from '../inode_item.js';
import { zeroGaps } from '../read_map.js';
import type { Attr } from '../vfs.js';
import type { Piece } from '../whole_blocks.js';
import { placeIn } from '../whole_blocks.js';
import { parseTags } from '../xattr_tags.js';
import type { Handles } from './changes.js';
import { readLinked } from './changes.js';
import {
  BATCH_LINKS_BYTES_MAX, BATCH_PREALLOC_EXTENTS_MAX, BATCH_XATTRS_BYTES_MAX, BATCH_XATTRS_MAX,
  DESCRIBED_DATA, DESCRIBED_PREALLOC, DESCRIBED_RETENTION, DESCRIBED_TARGET, DESCRIPTION as D,
  XATTR_IS_HIDDEN, putXattrHead, xattrBytes,
} from './format.js';
import type { Results } from './results.js';

const READ_BLOCKS_MAX = 64;
const U32_MAX = 2 ** 32 - 1;
const NO_CONTENTS = new Uint8Array(0);

export interface DescribeDeps {
  data: DataContext;
  dirs: Pick<Dirs, 'readlink'>;
  atimes: Pick<AccessTimes, 'overlay'> | null;
  handles: Handles;
}

/** A described file whose data is not read yet. */
interface Unread {
  inode: InodeRec;
  /** The offset of its result. */
  at: number;
  /** Where its data belongs in the results. */
  image: Uint8Array;
  error: Error | null;
}

interface FilePiece {
  file: Unread;
  piece: Piece;
}

/** The state of one call. */
export class Describer {
  private unread: Unread[] = [];
  private pieces: FilePiece[] = [];
  private unreadBlocks = 0;
  private readonly attr = {} as Attr;
  private readonly e = newExt();
  private readonly now = new InodeRec();

  constructor(private readonly d: DescribeDeps, private readonly results: Results,
    private readonly dataBytesMax: number, private readonly refusesOpen: boolean) {}

  /** Whether data is waiting to be read, and more would fit into the same device read. */
  get isGatheringReads(): boolean {
    return this.unreadBlocks > 0 && this.unreadBlocks < READ_BLOCKS_MAX;
  }

  /**
   * Adds the inode's result, except for data on the device.
   * @returns false if there is no room for it @throws Wait, ENOENT, E2BIG, EBUSY, EIO
   */
  add(op: Op, ino: number): boolean {
    const { results, d: { data: { inodes, guard, cx, readMap }, dirs, handles } } = this;
    const lock = op.lockInode(ino, MODE_READ);
    const inode = readLinked(inodes, lock, ino);
    if (this.refusesOpen && inode.isReg && handles(ino) !== 'none') throw errnoError('EBUSY');
    const refs = refsOf(cx.items, op, BigInt(ino), 0n, 0n, BATCH_LINKS_BYTES_MAX);
    if (refs?.next !== null) throw errnoError('E2BIG');

    // Bytes past the last complete record do not count, so a `Wait` can leave them behind.
    const xattrsBytes = this.putXattrs(lock, ino, D.END + refs.bytes.length);
    if (xattrsBytes === null) return false;

    const target = inode.isLnk ? dirs.readlink(op, ino) : null;
    const prealloc = inode.isReg ? this.preallocBlocks(lock, inode) : 0;
    const hasData = this.dataBytesMax > 0 && inode.isReg && inode.size <= this.dataBytesMax
      && inode.offlineBlocks === 0;
    if (hasData && (handles(ino) === 'rdwr' || guard.conflict(ino, 0, BLOCK_MAX) !== null)) {
      throw errnoError('EBUSY');
    }
    const contentsBytes = hasData ? Number(inode.size) : target?.length ?? 0;
    const lenBytes = D.END + refs.bytes.length + xattrsBytes + contentsBytes;
    if (!results.fits(lenBytes)) return false;

    const { bytes, view, end: at } = results;
    const image = contentsBytes === 0 ? NO_CONTENTS :
      new Uint8Array(bytes.buffer, bytes.byteOffset + at + lenBytes - contentsBytes, contentsBytes);
    const pieces = !hasData || contentsBytes === 0 ? []
      : readMap.pieces(lock, ino, { first: 0, last: blocksRoundUp(inode.size) - 1 });
    if (hasData) zeroGaps(image, 0, pieces);
    if (target !== null) image.set(target);
    this.putAttributes(at, inode);
    view.setUint32(at + D.FLAGS, (inode.retained ? DESCRIBED_RETENTION : 0)
      | (hasData ? DESCRIBED_DATA : 0) | (target === null ? 0 : DESCRIBED_TARGET)
      | (prealloc === null ? 0 : DESCRIBED_PREALLOC), true);
    view.setUint32(at + D.LINKS_BYTES, refs.bytes.length, true);
    view.setUint32(at + D.XATTRS_BYTES, xattrsBytes, true);
    view.setUint32(at + D.CONTENTS_BYTES, contentsBytes, true);
    view.setUint32(at + D.PREALLOC_BLOCKS, prealloc ?? 0, true);
    bytes.set(refs.bytes, at + D.END);
    results.add(lenBytes);

    if (pieces.length > 0) this.readLater({ inode, at, image, error: null }, pieces);
    return true;
  }

  private readLater(file: Unread, pieces: readonly Piece[]): void {
    this.unread.push(file);
    for (const piece of pieces) {
      this.pieces.push({ file, piece });
      this.unreadBlocks += piece.lenBlocks;
    }
  }

  /** Reads the data of the files added since the last call. `op` must still hold their lock. */
  async readData(op: Op): Promise<void> {
    const { unread, pieces } = this;
    if (unread.length === 0) return;
    this.unread = [];
    this.pieces = [];
    this.unreadBlocks = 0;
    await Promise.all(adjacentRuns(pieces).map((run) => this.readRun(run)));
    await repeat(op, () => {
      for (const file of unread) {
        if (this.hasChanged(op, file.inode)) file.error = errnoError('EBUSY');
      }
    }).catch((e: unknown) => {
      for (const file of unread) file.error = e as Error;
    });
    for (const { at, inode, error } of unread) {
      if (error !== null) this.results.fail(at, inode.ino, error);
    }
  }

  /** Whether the blocks that were read may have been written or freed meanwhile. @throws Wait */
  private hasChanged(op: Op, before: InodeRec): boolean {
    const { inodes } = this.d.data;
    const lock = op.lockInode(before.ino, MODE_READ);
    if (!inodes.exists(lock, before.ino)) return true;
    const now = inodes.read(lock, before.ino, this.now);
    return now.version !== before.version || now.dataVersion !== before.dataVersion
      || now.offlineBlocks > 0 || now.onlineBlocks !== before.onlineBlocks || now.nlink === 0;
  }

  /** Never rejects. After an error it reads each piece alone, to find the affected files. */
  private async readRun(run: readonly FilePiece[]): Promise<void> {
    const { buffers, device } = this.d.data;
    const [first] = run;
    if (first === undefined) return;
    const { blkno } = first.piece;
    const read = buffers.acquire(run.reduce((n, p) => n + p.piece.lenBlocks, 0) * BLOCK_BYTES);
    try {
      if (!device.readHeld(blkno * BLOCK_BYTES, read)) await device.read(blkno * BLOCK_BYTES, read);
      for (const { file, piece } of run) {
        const place = placeIn(file.image, 0, piece);
        const from = (piece.blkno - blkno) * BLOCK_BYTES;
        place.set(read.subarray(from, from + place.length));
      }
    } catch (e) {
      if (run.length === 1) first.file.error = e as Error;
      else await Promise.all(run.map((one) => this.readRun([one])));
    } finally {
      buffers.release(read);
    }
  }

  /** @returns null unless DESCRIBED_PREALLOC applies @throws Wait, EIO */
  private preallocBlocks(lock: LockPtr, { ino, size }: InodeRec): number | null {
    const { e, d: { data: { extents } } } = this;
    let blocks = 0;
    let more = extents.find(lock, ino, 0, e);
    for (let n = 0; more; more = extents.after(lock, ino, e, e)) {
      if (++n > BATCH_PREALLOC_EXTENTS_MAX) return null;
      // An offline extent is counted in the inode, also when blocks are reserved for it.
      if ((e.flags & (SEF_UNWRITTEN | SEF_OFFLINE)) !== SEF_UNWRITTEN) continue;
      if (e.start < blocksRoundUp(size)) return null;
      blocks += e.len;
    }
    return blocks > U32_MAX ? null : blocks;
  }

  /**
   * Writes the xattrs at `offset` in the next result.
   * @returns their size, or null if they do not fit @throws Wait, E2BIG, EIO
   */
  private putXattrs(lock: LockPtr, ino: number, offset: number): number | null {
    const { results } = this;
    let nr = 0;
    let totalBytes = 0;
    const isComplete = this.d.data.xattrs.copyValues(lock, ino, results.bytes, (name, valLen) => {
      const at = results.end + offset + totalBytes;
      totalBytes += xattrBytes(name, valLen);
      if (totalBytes > BATCH_XATTRS_BYTES_MAX || ++nr > BATCH_XATTRS_MAX) throw errnoError('E2BIG');
      if (!results.fits(offset + totalBytes)) return null;

      const flags = parseTags(name)?.hide === true ? XATTR_IS_HIDDEN : 0;
      return putXattrHead(results.bytes, at, name, valLen, flags);
    });
    return isComplete ? totalBytes : null;
  }

  private putAttributes(at: number, inode: InodeRec): void {
    const { attr, results: { view: v } } = this;
    fillAttr(inode, attr);
    this.d.atimes?.overlay(attr);
    const putTime = (field: number, sec: Attr['atimeSec'], nsec: number): void => {
      setSeconds(v, at + field, sec);
      v.setUint32(at + field + 8, nsec, true);
    };
    setPos(v, at + D.SIZE, attr.size);
    setU64(v, at + D.META_SEQ, inode.metaSeq);
    setU64(v, at + D.DATA_SEQ, inode.dataSeq);
    setAnyU64(v, at + D.DATA_VERSION, inode.dataVersion);
    v.setBigInt64(at + D.ONLINE_BLOCKS, BigInt(inode.onlineBlocks), true);
    v.setBigInt64(at + D.OFFLINE_BLOCKS, BigInt(inode.offlineBlocks), true);
    v.setUint32(at + D.PROJECT_ID, inode.projLo, true);
    v.setUint32(at + D.PROJECT_ID + 4, inode.projHi, true);
    putTime(D.ATIME, attr.atimeSec, attr.atimeNsec);
    putTime(D.MTIME, attr.mtimeSec, attr.mtimeNsec);
    putTime(D.CTIME, attr.ctimeSec, attr.ctimeNsec);
    putTime(D.CRTIME, attr.crtimeSec, attr.crtimeNsec);
    v.setUint32(at + D.MODE, attr.mode, true);
    v.setUint32(at + D.UID, attr.uid, true);
    v.setUint32(at + D.GID, attr.gid, true);
    v.setUint32(at + D.NLINK, attr.nlink, true);
    v.setUint32(at + D.RDEV, attr.rdev, true);
  }
}

/** Sorts the pieces of all files, and groups them into runs that are contiguous on the device. */
function adjacentRuns(all: FilePiece[]): FilePiece[][] {
  all.sort((a, b) => a.piece.blkno - b.piece.blkno);
  const runs: FilePiece[][] = [];
  let [start, end] = [0, -1];
  for (const one of all) {
    const { blkno, lenBlocks } = one.piece;
    if (blkno !== end || end + lenBlocks - start > READ_BLOCKS_MAX) {
      runs.push([]);
      start = blkno;
    }
    runs.at(-1)?.push(one);
    end = blkno + lenBlocks;
  }
  return runs;
}
