/**
 * Packs directory entries into a READDIR reply.
 *
 *   dirent  ino u64 │ off u64 │ namelen u32 │ type u32 │ name, padded to 8
 *
 * `off` is where the listing resumes after the entry: the position of the next *existing* entry,
 * also for the last one that fits, or its own position + 1 at the end of the directory. It is
 * therefore filled in when the next entry is added. "." has offset 0 and ".." offset 1; real
 * positions start at 2. (dir.md 5)
 *
 * New entries get higher positions than all existing ones, so an application that renames each
 * entry it reads would never finish. A listing therefore stops at the end that the directory had
 * when the listing started. A listing starts at a handle's first READDIR, at offset 0 (rewinddir)
 * and after any other seek. `DirHandles` tracks the end for each handle.
 */
import type { DirSink } from '../fs/vfs.js';
import { putU64 } from './protocol.js';
import type { Saved } from '../util/saved.js';

const DIRENT_BYTES = 24;
const DT_DIR = 4;
const DOTS = Uint8Array.of(46, 46);
/** Position of the first real entry. */
export const FIRST_POS = 2;

export class DirPacker implements DirSink {
  private base = 0;
  private at = 0;
  private limit = 0;
  private last = -1;
  private lastPos = 0;
  private full = false;
  end: number | null = null;
  /** The offset after the last entry; 0 if there was none. */
  next = 0;

  constructor(private readonly bytes: Uint8Array, private readonly view: DataView) {}

  /** Starts a reply of at most `lenBytes` at `base`, for a listing that stops at `end`. */
  begin(base: number, lenBytes: number, end: number | null = null): void {
    this.end = end;
    this.base = base;
    this.at = base;
    this.limit = Math.min(base + lenBytes, this.bytes.length);
    this.last = -1;
    this.full = false;
    this.next = 0;
  }

  /** Sets the offset at which the listing resumes after the last entry. */
  private setNextOffset(pos: number): void {
    putU64(this.view, this.last + 8, pos);
    this.next = pos;
  }

  /** Adds "." and ".." if they are at or after `pos`. */
  dots(pos: number, ino: number, parent: number): void {
    if (pos <= 0) this.add(ino, 0, DT_DIR, DOTS, 0, 1);
    if (pos <= 1) this.add(parent, 1, DT_DIR, DOTS, 0, 2);
  }

  add(ino: number, pos: number, type: number, bytes: Uint8Array, off: number, len: number):
  boolean {
    if (this.last >= 0) this.setNextOffset(pos);
    const entryBytes = (DIRENT_BYTES + len + 7) & ~7;
    if (this.full || this.at + entryBytes > this.limit) {
      this.full = true;
      this.last = -1;
      return false;
    }
    const v = this.view;
    const o = this.at;
    putU64(v, o, ino);
    v.setUint32(o + 16, len, true);
    v.setUint32(o + 20, type, true);
    for (let i = 0; i < len; i++) this.bytes[o + DIRENT_BYTES + i] = bytes[off + i] ?? 0;
    this.bytes.fill(0, o + DIRENT_BYTES + len, o + entryBytes);
    this.last = o;
    this.lastPos = pos;
    this.at = o + entryBytes;
    return true;
  }

  /** Gives the entry that was just added an inode number that can exceed 2^53. */
  setLastIno(ino: bigint): void {
    this.view.setBigUint64(this.last, ino, true);
  }

  /** Completes the last entry at the end of the directory. @returns bytes packed */
  finish(): number {
    // In an empty directory, ".." points to 2, where the first entry would be.
    if (this.last >= 0) this.setNextOffset(this.lastPos + 1);
    this.last = -1;
    return this.at - this.base;
  }
}

/** The state of one handle's listing. */
interface Listing {
  /** See `DirSink.end`. */
  end: number | null;
  /** Offsets that continue the listing: from the start of the last reply to its end. */
  from: number;
  to: number;
}

/** Handle numbers have the access mode in their low bits, as for files; here O_RDONLY. */
const HANDLE_STEP = 4;

export class DirHandles {
  private readonly listings = new Map<number, Listing>();
  private last = 0;

  save(): { last: number; listings: [fh: number, listing: Listing][] } {
    return { last: this.last, listings: [...this.listings] };
  }

  restore({ last, listings }: Saved<DirHandles>): void {
    this.last = last;
    for (const [fh, listing] of listings) this.listings.set(fh, listing);
  }

  /** @returns the number of a new handle */
  open(): number {
    this.last += HANDLE_STEP;
    this.listings.set(this.last, { end: null, from: 0, to: 0 });
    return this.last;
  }

  close(fh: number): void {
    this.listings.delete(fh);
  }

  /** The end of the listing that resumes at `offset`; null if a new listing starts there. */
  endAt(fh: number, offset: number): number | null {
    const l = this.listings.get(fh);
    return l === undefined || offset === 0 || offset < l.from || offset > l.to ? null : l.end;
  }

  /** Records a reply. */
  listed(fh: number, offset: number, packer: DirPacker): void {
    const l = this.listings.get(fh);
    if (l === undefined) return;
    l.end = packer.end;
    l.from = offset;
    l.to = Math.max(offset, packer.next);
  }
}
