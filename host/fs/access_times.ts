/**
 * Access times, for mounts with `relatime` or `strictatime`.
 *
 * A read makes an update due if atime is not later than mtime and ctime, or is a day old. Readers
 * only note that, under the READ lock that they have anyway. The notes are stored in batches, with
 * one WRITE lock per lock group. Until then, stat(2) on this mount shows the noted time.
 *
 * Invariants
 *   - an update changes only atime: not ctime, the versions or the seqs
 *   - a note applies only while the stored atime is the one that the reader saw, so it never
 *     overwrites a time that utimes(2) or another mount has set since
 *   - a read-only mount makes no notes, but stores those that it has shown before a remount
 *
 * Decision: docs/decisions/0029-access-times.md.
 */
import { LOCK_INODE_GROUP_NR } from '../core/constants.js';
import type { Seconds } from '../core/seconds.js';
import type { TimerHandle, WallTime } from '../env/clock.js';
import type { LockMode, Op } from '../mount/op.js';
import { MODE_READ, MODE_WRITE } from '../mount/op.js';
import type { FsContext } from './context.js';
import { repeat } from './context.js';
import type { Inodes } from './inode.js';
import { InodeRec } from './inode_item.js';
import type { Attr, OpSource } from './vfs.js';
import type { Saved } from '../util/saved.js';

export const ATIME_BATCH_MS = 10_000;
const DAY_SEC = 86_400;
/** Parsing the mount table is too expensive for every read. The mount helper takes longer. */
const READ_ONLY_AGE_MAX_MS = 20;
/** This many notes start a batch at once. */
const BATCH_NOTES = 50_000;
/** Further reads are not noted while batches cannot be stored. */
const NOTES_MAX = 4 * BATCH_NOTES;

export interface AtimeOptions {
  /** False with `nodiratime`. */
  directories: boolean;
  /** Whether the mount is read-only now. A remount does not reach the daemon. */
  isReadOnly(): boolean;
}

export interface AtimeDeps extends AtimeOptions {
  cx: FsContext;
  inodes: Inodes;
  ops: OpSource;
  failed(what: string, error: unknown): void;
}

interface Note {
  readonly time: WallTime;
  /** The stored atime when the note was made. */
  readonly seenSec: Seconds;
  readonly seenNsec: number;
}

function applies(note: Note | undefined, to: Attr | InodeRec): note is Note {
  return note?.seenSec === to.atimeSec && note.seenNsec === to.atimeNsec;
}

/** The rule of `relatime` in mount(8). */
function isDue(inode: InodeRec, now: WallTime): boolean {
  const { atimeSec, atimeNsec } = inode;
  const isNotAfter = (sec: Seconds, nsec: number): boolean =>
    atimeSec < sec || (atimeSec === sec && atimeNsec <= nsec);
  return isNotAfter(inode.mtimeSec, inode.mtimeNsec) || isNotAfter(inode.ctimeSec, inode.ctimeNsec)
    || atimeSec <= now.sec - DAY_SEC;
}

export class AccessTimes {
  private readonly notes = new Map<number, Note>();
  private readonly inode = new InodeRec();
  private timer: TimerHandle | null = null;
  /** The last batch; batches run one after another. */
  private storing = Promise.resolve();
  private sampled = { isReadOnly: false, atMs: -Infinity };

  constructor(private readonly d: AtimeDeps) {}

  save(): [ino: number, note: Note][] { return [...this.notes]; }

  restore(notes: Saved<AccessTimes>): void {
    for (const [ino, note] of notes) this.notes.set(ino, note);
  }

  /**
   * Notes a read of `ino`. `mode` is the lock mode that the read needs.
   * @returns whether its atime has changed @throws Wait
   */
  accessed(op: Op, ino: number, mode: LockMode = MODE_READ): boolean {
    const { notes, d: { cx: { clock }, inodes, directories } } = this;
    const inode = inodes.read(op.lockInode(ino, mode), ino, this.inode);
    if ((inode.isDir && !directories) || notes.size >= NOTES_MAX) return false;
    const { atimeSec: seenSec, atimeNsec: seenNsec } = inode;
    const noted = notes.get(ino);
    if (applies(noted, inode)) inode.setAtime(noted.time);
    const time = clock.now();
    if (!isDue(inode, time) || this.isReadOnly()) return false;
    notes.set(ino, { time, seenSec, seenNsec });
    if (notes.size === BATCH_NOTES && noted === undefined) void this.store();
    else this.timer ??= clock.after(ATIME_BATCH_MS, () => { void this.store(); });
    return true;
  }

  /** Call when utimes(2) has set the atime, possibly to the value that is already stored. */
  discard(ino: number): void {
    this.notes.delete(ino);
  }

  /** Replaces the stored atime by a noted one. */
  overlay(attr: Attr): void {
    const note = this.notes.get(attr.ino);
    if (!applies(note, attr)) return;
    attr.atimeSec = note.time.sec;
    attr.atimeNsec = note.time.nsec;
  }

  /** Stores all notes in the open transaction. Never rejects. */
  store(): Promise<void> {
    this.timer?.cancel();
    this.timer = null;
    return this.storing = this.storing.then(() => this.storeBatch());
  }

  /** The number of notes that are not stored yet. */
  get count(): number { return this.notes.size; }

  /** For an unmount that is forced, or that does not get its locks. */
  abandon(): void {
    this.timer?.cancel();
    this.notes.clear();
  }

  private isReadOnly(): boolean {
    const atMs = this.d.cx.clock.monotonicMs();
    if (atMs - this.sampled.atMs > READ_ONLY_AGE_MAX_MS) {
      this.sampled = { isReadOnly: this.d.isReadOnly(), atMs };
    }
    return this.sampled.isReadOnly;
  }

  private async storeBatch(): Promise<void> {
    const groups = Map.groupBy(this.notes.keys(), (ino) => Math.floor(ino / LOCK_INODE_GROUP_NR));
    for (const inos of groups.values()) {
      await this.storeGroup(inos);
      await this.d.cx.clock.sleep(0);
    }
  }

  private async storeGroup(inos: readonly number[]): Promise<void> {
    const { d } = this;
    const op = d.ops.begin(false);
    try {
      for (const ino of inos) {
        await repeat(op, () => { this.storeOne(op, ino); }).catch((e: unknown) => {
          if (this.notes.delete(ino)) d.failed(`updating the atime of inode ${ino}`, e);
        });
      }
    } finally {
      d.ops.end(op);
    }
  }

  /** Takes the WRITE lock only if no other mount has stored an update first. @throws Wait */
  private storeOne(op: Op, ino: number): void {
    const { inodes, cx: { hold } } = this.d;
    const note = this.notes.get(ino);
    if (note === undefined) return;
    const readLock = op.lockInode(ino, MODE_READ);
    if (inodes.exists(readLock, ino) && applies(note, inodes.read(readLock, ino, this.inode))) {
      const lock = op.lockInode(ino, MODE_WRITE);
      op.hold(false);
      this.inode.setAtime(note.time);
      hold.updateUnindexed(lock, this.inode);
    }
    this.notes.delete(ino);
  }
}
