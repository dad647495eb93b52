/**
 * A cache of the contents of small files that this mount has just created.
 *
 * Data stays in the device's write buffer only until the next commit, which comes soon when many
 * files are created. A later reader (a build after unpacking, an archiver after ingest) would wait
 * for the device for each file. This cache holds files that were written by a single write, the
 * most recent `KEPT_BYTES` of them.
 *
 * Cached contents equal the file's blocks on the device, because:
 *   - all data goes through `DataWriter.send`, which evicts the inode
 *   - every other change of a file's blocks raises its data version or evicts it (release, and
 *     moving in offline extents)
 *   - other mounts write only under the inode's lock, and releasing that lock evicts its files
 */
import type { U64 } from '../core/u64.js';
import { BLOCK_BYTES } from './ext.js';

/** Larger files are not cached: device latency is a smaller share of their read time. */
export const SMALL_FILE_BYTES = 4 * BLOCK_BYTES;
const KEPT_BYTES = 16 << 20;
const INITIAL_BYTES = 256 << 10;

interface SmallFile {
  readonly dataVersion: U64;
  readonly blkno: number;
  /** Offset in the stream of all bytes ever cached. */
  readonly place: number;
  readonly lenBytes: number;
}

export class SmallFiles {
  /** A ring buffer, which gets its full size once `INITIAL_BYTES` are used. */
  private memory: Uint8Array | null = null;
  private end = 0;
  /** The oldest first. */
  private readonly files = new Map<number, SmallFile>();

  /** The file consists of `bytes`, which begin at device block `blkno`. */
  put(ino: number, dataVersion: U64, blkno: number, bytes: Uint8Array): void {
    this.memory ??= new Uint8Array(INITIAL_BYTES);
    if (this.memory.length < KEPT_BYTES && this.end + bytes.length > INITIAL_BYTES) {
      const full = new Uint8Array(KEPT_BYTES);
      full.set(this.memory);
      this.memory = full;
    }
    const room = KEPT_BYTES - this.end % KEPT_BYTES;
    if (room < bytes.length) this.end += room;
    this.memory.set(bytes, this.end % KEPT_BYTES);
    this.files.delete(ino);
    this.files.set(ino, { dataVersion, blkno, place: this.end, lenBytes: bytes.length });
    this.end += bytes.length;
    for (const [oldest, { place }] of this.files) {
      if (place >= this.end - KEPT_BYTES) break;
      this.files.delete(oldest);
    }
  }

  /** Fills `into` with the data from device block `blkno` on. @returns whether it was cached */
  read(ino: number, dataVersion: U64, blkno: number, into: Uint8Array): boolean {
    const file = this.files.get(ino);
    if (file?.dataVersion !== dataVersion || this.memory === null) return false;
    const from = (blkno - file.blkno) * BLOCK_BYTES;
    if (from < 0 || from >= file.lenBytes ||
        from + into.length >= file.lenBytes + BLOCK_BYTES) return false;
    const lenBytes = Math.min(into.length, file.lenBytes - from);
    const at = file.place % KEPT_BYTES + from;
    into.set(this.memory.subarray(at, at + lenBytes));
    into.fill(0, lenBytes);
    return true;
  }

  forget(ino: number): void {
    this.files.delete(ino);
  }

  /** Invalidates inodes `firstIno .. firstIno + nr - 1`, whose lock is being released. */
  drop(firstIno: number, nr: number): void {
    if (this.files.size < nr) {
      for (const ino of this.files.keys()) if (ino >= firstIno && ino < firstIno + nr) {
        this.files.delete(ino);
      }
    } else {
      for (let ino = firstIno; ino < firstIno + nr; ino++) this.files.delete(ino);
    }
  }
}
