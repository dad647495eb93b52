/**
 * Deletion of unlinked inodes after their last user has closed them.
 *
 * An inode without links has an orphan item until it is deleted. A mount may delete it while it
 * holds I(ino) W and no mount uses the inode, according to the local open map and the other mounts'
 * maps as fetched under this grant. Extents are removed first, then xattrs, one batch per
 * transaction. The last transaction also removes the symlink target, the index items, the orphan
 * item and the inode item; small files need only that one. A crash may follow any step: the orphan
 * item still exists, and the next attempt, on any mount, starts over. A revoked lock is returned
 * between two steps.
 *
 * Attempts have two sources: this mount's own unlinks, when the kernel evicts the inode; and the
 * scan of committed orphan items (`orphan_scan.ts`), for orphans that other mounts left behind.
 * Source: inode.md 7, recovery.md 6, xattr.md 5.
 */
import {
  FS_ZONE, INODE_TYPE, LOCK_INODE_GROUP_NR, MAX_VAL_SIZE, SYMLINK_MAX_SIZE, SYMLINK_TYPE, Xattr,
  XATTR_TYPE,
} from '../core/format.js';
import type { LockPtr } from '../core/items.js';
import { ABSENT } from '../core/items.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE, Wait } from '../mount/op.js';
import { C } from '../observe/counters.js';
import type { Stop } from './block_map.js';
import { repeat } from './context.js';
import type { DataContext } from './data_context.js';
import { BLOCK_MAX } from './ext.js';
import type { InodeRec } from './inode_item.js';
import type { OpSource } from './vfs.js';
import type { SideChange, Xattrs } from './xattr.js';
import { tagsOf } from './xattr.js';

/** Extents, and xattr items, removed in one transaction. */
const DELETE_BATCH_EXTENTS = 64;
const DELETE_BATCH_XATTRS = 64;

/** Result of an attempt: the inode does not exist, was deleted, is open, or still has links. */
export type DeleteResult = 'gone' | 'deleted' | 'busy' | 'linked';

/** Result of a step. `more`: another step is needed, after waiting for `stop`. */
interface Step {
  result: DeleteResult | 'more';
  stop: Stop | null;
}

/** One xattr item to delete. */
interface Part {
  hash: number;
  id: number;
  part: number;
}

export class Deletes {
  /** Inodes that an attempt is working on, with the steps that it has completed after a wait. */
  private readonly deleting = new Map<number, number>();
  /** Total number of transactions used by deletions. */
  steps = 0;
  private isAbandoned = false;

  constructor(
    private readonly d: DataContext, private readonly xattrs: Xattrs,
    private readonly ops: OpSource,
  ) {}

  /** Number of deletions in progress. */
  get count(): number { return this.deleting.size; }

  /** No deletion changes anything from now on. Their orphan items leave them to other mounts. */
  abandon(): void { this.isAbandoned = true; }

  /** Changes whenever the deletion of this inode advances or ends. */
  progressOf(ino: number): number { return this.deleting.get(ino) ?? -1; }

  /**
   * Deletes the inode if it has no links and no users.
   * @throws the errors of locks, devices and corrupt items
   */
  async attempt(ino: number): Promise<DeleteResult> {
    // The caller may be in a transaction.
    await Promise.resolve();
    return this.begin(ino);
  }

  /**
   * Like `attempt`, but synchronous if no wait is needed, as for most small files. Must not be
   * called in an operation's write phase. @throws as `attempt`
   */
  begin(ino: number): DeleteResult | Promise<DeleteResult> {
    if (this.deleting.has(ino)) return 'busy';
    this.deleting.set(ino, 0);
    const op = this.ops.begin(false);
    let wait: Promise<unknown> | null = null;
    try {
      const { result, stop } = this.step(op, ino);
      this.steps += 1;
      if (result !== 'more') {
        this.finish(op, ino);
        return result;
      }
      if (stop instanceof Promise) wait = stop;
    } catch (e) {
      if (!(e instanceof Wait)) {
        this.finish(op, ino);
        throw e;
      }
      wait = e.ready;
    }
    return this.resume(op, ino, wait);
  }

  private async resume(op: Op, ino: number, wait: Promise<unknown> | null): Promise<DeleteResult> {
    try {
      await wait;
      for (;;) {
        if (op.holdsRevokedLock === true) op.unlockAll();
        this.ops.stopIfPaused?.(op);
        const { result, stop } = await repeat(op, () => this.step(op, ino));
        this.steps += 1;
        if (result !== 'more') return result;
        this.deleting.set(ino, this.progressOf(ino) + 1);
        if (stop instanceof Promise) await stop;
      }
    } finally {
      this.finish(op, ino);
    }
  }

  private finish(op: Op, ino: number): void {
    this.ops.end(op);
    this.deleting.delete(ino);
  }

  /** Whether the inode may be deleted under the grant that is held now. @throws Wait */
  private check(lock: LockPtr, ino: number): 'gone' | 'busy' | 'linked' | 'delete' {
    const { inodes, cx } = this.d;
    if (cx.openMap.isOpen(ino)) return 'busy';
    const group = Math.floor(ino / LOCK_INODE_GROUP_NR);
    const remote = cx.openMap.fetchGroup(group, lock);
    if (remote instanceof Promise) throw new Wait(remote);
    if (remote.has(ino)) {
      // Other mounts can close the inode while we keep the grant, so refetch next time.
      cx.openMap.forget(group);
      return 'busy';
    }
    if (!inodes.exists(lock, ino)) return 'gone';
    return inodes.read(lock, ino).nlink > 0 ? 'linked' : 'delete';
  }

  /**
   * One transaction: deletes a batch of extents and xattr items and, if none remain, the inode.
   * Locks may have been lost since the last step, so every step checks everything again.
   * @throws Wait, EAGAIN, EINVAL, EIO
   */
  private step(op: Op, ino: number): Step {
    if (this.isAbandoned) return { result: 'busy', stop: null };
    const { map, guard, cx, inodes } = this.d;
    const lock = op.lockInode(ino, MODE_WRITE);
    const may = this.check(lock, ino);
    if (may !== 'delete') return { result: may, stop: null };
    const inode = inodes.read(lock, ino);
    // A search from block 0 would pass all removed extents, so only the last one starts there.
    const scan = op.pace ?? { position: 0 };
    const first = scan.position;
    if (inode.isReg) map.prefetchRange(lock, ino, first, BLOCK_MAX, DELETE_BATCH_EXTENTS);
    const { parts, sides } = this.findXattrs(op, lock, ino);
    const chunks = this.findTargetItems(lock, inode);
    const orphanLock = op.lockOrphan();
    const { items, hold } = cx;
    hold.begin(op);
    hold.declareDelete(inode);
    hold.hold(op, false);
    if (sides.some((s) => s.srch !== null)) op.prepareSrch();

    if (inode.isReg) {
      const { next, stop } = map.remove(lock, ino, null, first, BLOCK_MAX, false,
        DELETE_BATCH_EXTENTS);
      guard.unmapped(ino);
      scan.position = next ?? 0;
      if (next !== null || first > 0) return { result: 'more', stop };
    }
    for (const p of parts) items.delete(lock, FS_ZONE, ino, XATTR_TYPE, p.hash, p.id, p.part);
    for (const side of sides) this.xattrs.applySide(op, lock, side);
    if (parts.length === DELETE_BATCH_XATTRS) return { result: 'more', stop: null };
    hold.deleteItems(lock, inode);
    for (const nr of chunks) items.delete(lock, FS_ZONE, ino, SYMLINK_TYPE, nr, 0, 0);
    inodes.deleteOrphan(orphanLock, lock, ino);
    items.delete(lock, FS_ZONE, ino, INODE_TYPE, 0, 0, 0);
    op.addInodeCount(-1);
    this.d.counters.inc(C.inode_deleted);
    return { result: 'deleted', stop: null };
  }

  /** The first xattr items, at most a batch, and the side items of those that are part 0. */
  private findXattrs(op: Op, lock: LockPtr, ino: number): { parts: Part[]; sides: SideChange[] } {
    const parts: Part[] = [];
    const sides: SideChange[] = [];
    let hash = 0;
    let id = 0;
    let part = 0;
    while (parts.length < DELETE_BATCH_XATTRS) {
      const n = this.xattrs.next(lock, ino, hash, id, part);
      if (n === ABSENT) break;
      ({ second: hash, third: id, fourth: part } = this.d.cx.items.found);
      parts.push({ hash, id, part });
      if (part === 0) sides.push(this.sideOf(op, ino, id, n));
      // There are at most 74 parts, so the next key needs no carry.
      part += 1;
    }
    return { parts, sides };
  }

  /** Numbers of the symlink items that exist. */
  private findTargetItems(lock: LockPtr, inode: InodeRec): number[] {
    const chunks: number[] = [];
    if (!inode.isLnk) return chunks;
    const nrs = Math.ceil(Math.min(Number(inode.size), SYMLINK_MAX_SIZE) / MAX_VAL_SIZE);
    for (let nr = 0; nr < nrs; nr++) {
      const n = this.d.cx.items.lookup(lock, FS_ZONE, inode.ino, SYMLINK_TYPE, nr, 0, 0);
      if (n !== ABSENT) chunks.push(nr);
    }
    return chunks;
  }

  /**
   * Plans the srch, totl and indx changes for the xattr whose part 0 is in the value window.
   * @throws Wait; EINVAL for a total that is not a number
   */
  private sideOf(op: Op, ino: number, id: number, len: number): SideChange {
    const name = this.xattrs.nameInWindow(ino, len);
    const tags = tagsOf(name);
    const { val, valBytes } = this.d.cx.items;
    const at = Xattr.size + name.length;
    const value = valBytes.slice(at, Math.min(len, at + Xattr.read(val, 0).valLen));
    return this.xattrs.sideOf(op, tags, name, ino, id, value, null);
  }
}
