/**
 * Readahead for handles that bypass the page cache, for which the kernel does none.
 *
 * When a sequential reader misses, its read is extended to a window of the device. The window may
 * span several extents and short gaps between them. It holds device blocks, not file blocks:
 * every read still looks up its extents, so holes, offline blocks and EOF need no invalidation.
 *
 * A block that the file maps equals its copy in one of the file's windows, because:
 *   - this mount writes only through `DataWriter.send`, which removes the blocks from the windows
 *   - a file gets data without a write only when blocks are moved, which drops its windows
 *   - other mounts write only under the inode's lock, and releasing that lock drops its windows
 *   - a window is registered before its device read starts, so all this applies during the read
 *
 * Spec: data.md 5; decision 64.
 */
import { blocksRoundUp } from '../core/bytepos.js';
import type { LockPtr } from '../core/items.js';
import type { DeviceWrite } from '../disk/data_buffer.js';
import type { Clock } from '../env/clock.js';
import type { Device } from '../env/device.js';
import { alignedMemory } from '../env/device.js';
import type { BlockRange } from './exclusive.js';
import type { Extents } from './ext.js';
import { BLOCK_BYTES, extEnd, isOnline, newExt } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { ReadStream } from './read_streams.js';
import { ReadStreams, SEQUENTIAL_BLOCKS } from './read_streams.js';
import type { Piece } from './whole_blocks.js';
import { placeIn } from './whole_blocks.js';

const WINDOW_MAX_BLOCKS = 128;
const WINDOW_MAX_BYTES = WINDOW_MAX_BLOCKS * BLOCK_BYTES;
const WINDOWS_MAX = 32;
/** A window is at most this many times what its reader has read, which bounds the waste. */
const GROWTH = 4;
/** A longer gap between extents costs more to transfer than the reads that it saves. */
const GAP_MAX_BLOCKS = 16;
/** Only an idle window is taken from its reader. Otherwise many readers would evict each other. */
const IDLE_MS = 1000;

interface Window {
  readonly bytes: Uint8Array;
  /** 0 if the window is unused. */
  ino: number;
  stream: ReadStream | null;
  /** The device block at the start of `bytes`. */
  blkno: number;
  /** The device blocks `start .. end - 1` are valid, once they are loaded. */
  start: number;
  end: number;
  /** The device block after the latest read. */
  readEnd: number;
  isLoading: boolean;
  usedMs: number;
}

export class ReadAhead {
  private readonly streams = new ReadStreams();
  /** Allocated at the first use. */
  private windows: Window[] = [];
  private readonly e = newExt();

  constructor(private readonly extents: Extents, private readonly device: Device,
    private readonly clock: Clock) {}

  /** Call for each read that may use readahead, also for one of a hole. */
  note(ino: number, range: BlockRange): ReadStream {
    return this.streams.note(ino, range);
  }

  /** Fills the pieces of `image`, which starts at block `first`, if one window has them all. */
  read(ino: number, first: number, pieces: readonly Piece[], image: Uint8Array): boolean {
    const window = this.windows.find((w) =>
      w.ino === ino && !w.isLoading && covers(w.start, w.end, pieces));
    if (window === undefined) return false;

    this.copy(window, first, pieces, image);
    return true;
  }

  /**
   * Reads a window that starts with the stream's latest read, and fills its pieces of `image`.
   * @returns whether the device could read the window; null if no window is due
   */
  load(lock: LockPtr, inode: InodeRec, stream: ReadStream, pieces: readonly Piece[],
    image: Uint8Array): Promise<boolean> | null {
    const { first, last, earlierBlocks } = stream;
    const wantedBlocks = Math.min(WINDOW_MAX_BLOCKS, GROWTH * earlierBlocks);
    const [piece] = pieces;
    if (piece === undefined || earlierBlocks < SEQUENTIAL_BLOCKS || first < stream.failedEnd ||
        wantedBlocks < 2 * (last - first + 1)) return null;

    const window = this.windowFor(stream);
    if (window === undefined) return null;

    const { blkno } = piece;
    const endBlock = Math.min(piece.block + wantedBlocks, blocksRoundUp(inode.size));
    const end = this.deviceEnd(lock, inode.ino, piece, endBlock);
    const readEnd = endOf(pieces);
    if (end <= readEnd || !covers(blkno, end, pieces)) return null;

    Object.assign(window,
      { ino: inode.ino, stream, blkno, start: blkno, end, readEnd, isLoading: true });
    const bytes = window.bytes.subarray(0, (end - blkno) * BLOCK_BYTES);
    return this.device.read(blkno * BLOCK_BYTES, bytes).then(() => {
      window.isLoading = false;
      this.copy(window, first, pieces, image);
      return true;
    }, () => {
      window.isLoading = false;
      discard(window);
      stream.failedEnd = endBlock;
      return false;
    });
  }

  /** Removes written blocks from the file's windows. The part that its reader needs next stays. */
  written(ino: number, writes: readonly DeviceWrite[]): void {
    for (const window of this.windows) {
      if (window.ino !== ino) continue;

      for (const { offset, bytes } of writes) {
        const start = offset / BLOCK_BYTES;
        const end = start + bytes.length / BLOCK_BYTES;
        if (end <= window.start || start >= window.end) continue;

        if (start <= window.readEnd) window.start = end;
        else window.end = start;
      }
    }
  }

  /** Drops the windows and readers of inodes `firstIno .. firstIno + nr - 1`. */
  forget(firstIno: number, nr = 1): void {
    this.streams.forget(firstIno, nr);
    for (const window of this.windows) {
      if (window.ino >= firstIno && window.ino < firstIno + nr) discard(window);
    }
  }

  private copy(window: Window, first: number, pieces: readonly Piece[], image: Uint8Array): void {
    for (const piece of pieces) {
      const at = (piece.blkno - window.blkno) * BLOCK_BYTES;
      placeIn(image, first, piece)
        .set(window.bytes.subarray(at, at + piece.lenBlocks * BLOCK_BYTES));
    }
    window.readEnd = endOf(pieces);
    window.usedMs = this.clock.monotonicMs();
  }

  private windowFor(stream: ReadStream): Window | undefined {
    if (this.windows.length === 0) this.windows = newWindows();

    const own = this.windows.find((w) => w.stream === stream);
    if (own !== undefined) return own.isLoading ? undefined : own;

    const idleSinceMs = this.clock.monotonicMs() - IDLE_MS;
    return this.windows.find((w) => !w.isLoading &&
      (w.stream === null || w.stream.isDisplaced || w.usedMs <= idleSinceMs));
  }

  /**
   * Follows the file's data from `from` up to block `endBlock`, while it ascends on the device.
   * @returns the device block after the last of it that a window of that many blocks includes
   */
  private deviceEnd(lock: LockPtr, ino: number, from: Piece, endBlock: number): number {
    const { e, extents } = this;
    const limit = Math.min(from.blkno + endBlock - from.block,
      Math.floor(this.device.sizeBytes / BLOCK_BYTES));
    let end = from.blkno;

    try {
      let more = extents.find(lock, ino, from.block, e);
      for (; more && e.start < endBlock; more = extents.after(lock, ino, e, e)) {
        if (!isOnline(e)) continue;

        const isNear = end <= e.blkno && e.blkno <= end + GAP_MAX_BLOCKS && e.blkno < limit;
        if (e.start > from.block && !isNear) break;

        end = Math.min(limit, e.blkno + Math.min(extEnd(e), endBlock) - e.start);
        if (extEnd(e) >= endBlock) break;
      }
    } catch {
      // The read neither waits nor fails for an extent that it does not need.
    }
    return end;
  }
}

/** The memory of a window becomes resident when it is first used. */
function newWindows(): Window[] {
  const memory = alignedMemory(WINDOWS_MAX * WINDOW_MAX_BYTES);
  return Array.from({ length: WINDOWS_MAX }, (_, i) => ({
    bytes: memory.subarray(i * WINDOW_MAX_BYTES, (i + 1) * WINDOW_MAX_BYTES),
    ino: 0, stream: null, blkno: 0, start: 0, end: 0, readEnd: 0, isLoading: false, usedMs: 0,
  }));
}

function discard(window: Window): void {
  window.ino = 0;
  window.stream = null;
}

function covers(start: number, end: number, pieces: readonly Piece[]): boolean {
  return pieces.every((p) => start <= p.blkno && p.blkno + p.lenBlocks <= end);
}

function endOf(pieces: readonly Piece[]): number {
  const last = pieces.at(-1);
  return last === undefined ? 0 : last.blkno + last.lenBlocks;
}
