/**
 * Keeps a dentry valid if a path walk overlaps its rename on this mount.
 *
 * The kernel revalidates a dentry without the directory's lock, so a LOOKUP of the old name can
 * follow the RENAME. After ENOENT it would invalidate the dentry, which by then has the new name.
 * That detaches the mounts below it, and makes its open files appear deleted. Such a LOOKUP gets
 * the renamed inode instead. That is correct, because the walk began before rename(2) returned.
 *
 * The same holds if a whiteout has taken the old name: overlayfs fails with ESTALE on a file whose
 * upper dentry was invalidated. If the dentry was the whiteout's own, the kernel only looks it up
 * again.
 *
 * Invariants
 *   - only a revalidation gets the inode. Any other LOOKUP would bring the old name back.
 *   - a record ends when the kernel gets another dentry with the old name, other than a whiteout's
 *
 * Spec: fuse.md 5.6.
 */
import type { Clock } from '../env/clock.js';
import type { LookupCall } from '../env/os/lookup_call.js';
import { S_IFCHR, S_IFMT } from '../fs/inode_item.js';
import type { EntryOut, Name } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import type { Request } from './request.js';

/** Ample time for a thread that has found a dentry to send its LOOKUP. */
const KEEP_MS = 2000;
const CALLER_POLL_MS = 1;
/** Limits the delay per rename on a kernel whose stacks never show the lookup. */
const UNKNOWN_STACKS_MAX = 10;

interface Rename {
  ino: number;
  /** The threads that have seen the rename complete, and so cannot find the old dentry. */
  informedTids: number[];
  unknownStacks: number;
}

/** By directory and old name. A LOOKUP in another directory then does not build a key. */
type Renames = Map<number, Map<string, Rename>>;

/** The name in latin1. A Buffer would take as long as the rest of a LOOKUP. */
export function keyOf({ bytes, off, len }: Name): string {
  const codes = new Array<number>(len);
  for (let i = 0; i < len; i++) codes[i] = bytes[off + i] ?? 0;
  return String.fromCharCode(...codes);
}

/** Whether a LOOKUP has found what a rename leaves behind: nothing, or a whiteout. */
export function isVacated({ ino, attr }: EntryOut): boolean {
  return ino === 0 || ((attr.mode & S_IFMT) === S_IFCHR && attr.rdev === 0);
}

export class RecentRenames {
  /** Two generations, so that expiry needs no scan. */
  private newer: Renames = new Map();
  private older: Renames = new Map();
  /** A timer runs while there may be records. */
  private isActive = false;

  constructor(private readonly clock: Clock,
    private readonly lookupCallOf: (tid: number) => LookupCall) {}

  /** Records a RENAME that has moved `ino` to `newDir`. */
  noteRename(r: Request, newDir: number, ino: number): void {
    this.noteDentry(newDir, r.name2);

    const names = this.newer.get(r.nodeid) ?? new Map<string, Rename>();
    names.set(keyOf(r.name), { ino, informedTids: [r.pid], unknownStacks: 0 });
    this.newer.set(r.nodeid, names);
    if (!this.isActive) this.age();
  }

  /** Records that the kernel gets a dentry with this name. */
  noteDentry(dir: number, name: Name): void {
    if (!this.isActive) return;

    this.newer.get(dir)?.delete(keyOf(name));
    this.older.get(dir)?.delete(keyOf(name));
  }

  /**
   * For a LOOKUP of a vacated name: the renamed inode whose dentry it revalidates, or null.
   * @throws Wait until the caller sleeps
   */
  revalidatedBy(r: Request): number | null {
    if (!this.isActive) return null;

    const rename = this.newer.get(r.nodeid)?.get(keyOf(r.name))
      ?? this.older.get(r.nodeid)?.get(keyOf(r.name));
    if (rename === undefined || rename.informedTids.includes(r.pid)) return null;

    const call = this.lookupCallOf(r.pid);
    if (call === 'revalidates') return rename.ino;
    if (call === 'running' || (call === 'unknown' && rename.unknownStacks++ < UNKNOWN_STACKS_MAX)) {
      throw new Wait(this.clock.sleep(CALLER_POLL_MS), { unlock: true });
    }

    rename.informedTids.push(r.pid);
    return null;
  }

  private age(): void {
    this.older = this.newer;
    this.newer = new Map();

    this.isActive = this.older.size > 0;
    if (this.isActive) this.clock.after(KEEP_MS, () => { this.age(); });
  }
}
