/**
 * The scan for orphans: inodes without links that no mount deleted.
 *
 * Every mount periodically scans the committed orphan items, in the fs root only. Items reach it
 * when log trees are merged, so the short-lived orphans of a busy cluster never appear. The scan
 * uses item keys and open maps, without locks; only `Deletes.attempt` takes locks, and it checks
 * again under them. Other mounts need those locks, and a mount that cannot read or commit cannot
 * release them. The scan therefore checks that the devices work before it locks an inode group.
 *
 * Source: inode.md 7, recovery.md 6.
 */
import { LOCK_INODE_GROUP_NR } from '../core/constants.js';
import { C, Counters } from '../observe/counters.js';
import type { OpenMap, RemoteOpen } from './context.js';
import type { Deletes } from './delete.js';

/** What a scan needs from the mount. */
export interface OrphanSource {
  /**
   * Inode numbers of the committed orphan items in the fs root, ascending from `from`: at most a
   * few hundred, none at the end. A pass reads the roots once, when `from` is 2.
   */
  readOrphans(from: number): Promise<number[]>;
  /** Requests the other mounts' open inodes of a group. */
  requestGroup(group: number): Promise<RemoteOpen>;
  /** An orphan is in use on this mount. If only the kernel's cache holds it, it can be evicted. */
  evictIfCached(ino: number): void;
  /** Resolves when the devices respond and no commit is stuck. @throws EIO, ENOLINK */
  checkDevices(): Promise<void>;
}

const SCAN_FIRST_INO = 2;

/** Finds and deletes orphans that other mounts left behind. The mount schedules the passes. */
export class OrphanScan {
  /** Passes that found nothing left to delete. */
  emptyPasses = 0;

  constructor(
    private readonly source: OrphanSource, private readonly openMap: OpenMap,
    private readonly deletes: Deletes, private readonly counters = new Counters(),
  ) {}

  /**
   * @returns how many inodes were deleted
   * @throws the source's errors; a failed deletion only skips the inode
   */
  async pass(stopped: () => boolean): Promise<number> {
    const { counters } = this;
    counters.inc(C.orphan_scan);
    let deleted = 0;
    let left = 0;
    let group = -1;
    let attemptedGroup = -1;
    let remote: RemoteOpen | null = null;
    for (let from = SCAN_FIRST_INO; !stopped();) {
      const inos = await this.source.readOrphans(from);
      for (const ino of inos) {
        if (stopped()) return deleted;
        left += 1;
        counters.inc(C.orphan_scan_item);
        if (this.openMap.isOpen(ino)) {
          counters.inc(C.orphan_scan_cached);
          this.source.evictIfCached(ino);
          continue;
        }
        const itsGroup = Math.floor(ino / LOCK_INODE_GROUP_NR);
        if (itsGroup !== group || remote === null) {
          remote = await this.source.requestGroup(itsGroup);
          group = itsGroup;
        }
        if (remote.has(ino)) {
          counters.inc(C.orphan_scan_omap_set);
          continue;
        }
        if (attemptedGroup !== group) await this.source.checkDevices();
        attemptedGroup = group;
        counters.inc(C.orphan_scan_attempts);
        const result = await this.deletes.attempt(ino).catch(() => {
          counters.inc(C.orphan_scan_error);
          return 'busy' as const;
        });
        if (result === 'deleted') deleted += 1;
        if (result !== 'busy') left -= 1;
      }
      const last = inos.at(-1);
      if (last === undefined) break;
      from = last + 1;
    }
    if (left === 0 && deleted === 0) {
      this.emptyPasses += 1;
      counters.inc(C.orphan_scan_empty);
    }
    return deleted;
  }
}
