/**
 * Inode numbers that the server gave to this mount.
 *
 * A pool is one range of numbers that only this mount has. Directories and other inodes have pools
 * of their own, so that a directory's children share lock groups and directories do not spread over
 * all of them. With `ino_alloc_per_lock` below 1024 both use one pool, and the rest of a group is
 * skipped once its share is used: then fewer inodes share one lock. Numbers are never given out
 * twice; what is left at unmount is lost. Source: inode.md 2; vectors fs-vectors.json ino_alloc.
 *
 * Directories take their numbers round-robin from the groups of their range, whereas upstream uses
 * up one group after another. Two directories created consecutively, such as a directory and its
 * first subdirectory, then have separate locks. A mount that fills one of them does not block other
 * mounts from filling the other or resolving a path through it. A group whose lock another mount
 * has requested is skipped while other groups remain. The whole range is still used, so the number
 * of directories per lock stays the same.
 */
import { LOCK_INODE_GROUP_NR } from '../core/constants.js';
import { assert, errnoError } from '../observe/errors.js';
import { Wait } from './op.js';

/** Numbers requested at a time: ten whole groups. */
export const INO_REQUEST_NR = 10240;

/** A range of fresh numbers; `nr` may be smaller than requested, 0 means that none are left. */
export interface InoRange {
  first: number;
  nr: number;
}

export class InoPool {
  private next = 0;
  private nr = 0;

  get empty(): boolean {
    return this.nr === 0;
  }

  /** Replaces the range; what was left of the old one is lost. */
  fill(range: InoRange): void {
    this.next = range.first;
    this.nr = range.nr;
  }

  /** The next number; the pool is not empty. `perLock`: how many of each group are used. */
  take(perLock: number): number {
    const ino = this.next;
    this.advance(1);
    const used = this.next % LOCK_INODE_GROUP_NR;
    if (perLock < LOCK_INODE_GROUP_NR && used >= perLock) this.advance(LOCK_INODE_GROUP_NR - used);
    return ino;
  }

  discardBelow(ino: number): void {
    if (this.next < ino) this.nr = 0;
  }

  private advance(by: number): void {
    const n = Math.min(by, this.nr);
    this.next += n;
    this.nr -= n;
  }
}

/** A range whose groups are used round-robin. */
export class SpreadInoPool {
  /** The remainder of each group; the next group to use is first. */
  private groups: InoRange[] = [];

  /** @param wanted whether other mounts have wanted the lock of a number's group */
  constructor(private readonly wanted: (ino: number) => boolean) {}

  get empty(): boolean {
    return this.groups.length === 0;
  }

  /** Replaces the range; what was left of the old one is lost. */
  fill({ first, nr }: InoRange): void {
    this.groups = [];
    for (let ino = first; ino < first + nr;) {
      const end = Math.min(first + nr, ino - ino % LOCK_INODE_GROUP_NR + LOCK_INODE_GROUP_NR);
      this.groups.push({ first: ino, nr: end - ino });
      ino = end;
    }
  }

  /** The next number; the pool is not empty. */
  take(): number {
    const at = Math.max(0, this.groups.findIndex((g) => !this.wanted(g.first)));
    const [group] = this.groups.splice(at, 1);
    assert(group !== undefined, 'the pool has numbers');
    if (group.nr > 1) this.groups.push({ first: group.first + 1, nr: group.nr - 1 });
    return group.first;
  }

  discardBelow(ino: number): void {
    this.groups = this.groups.filter(({ first }) => first >= ino);
  }
}

type Pool = InoPool | SpreadInoPool;

export class InoPools {
  private readonly dirs: SpreadInoPool;
  private readonly others = new InoPool();
  private readonly refills = new Map<Pool, Promise<void>>();

  /**
   * @param request gets numbers from the server
   * @param perLock the option `ino_alloc_per_lock` as it is now
   * @param wanted whether other mounts have wanted the lock of a number's group
   */
  constructor(
    private readonly request: (nr: number) => Promise<InoRange>,
    private readonly perLock: () => number,
    wanted: (ino: number) => boolean = () => false,
  ) {
    this.dirs = new SpreadInoPool(wanted);
  }

  /** A fresh number. @throws Wait during a request to the server; the wait may end in ENOSPC */
  take(isDir: boolean): number {
    const perLock = this.perLock();
    const pool = isDir && perLock === LOCK_INODE_GROUP_NR ? this.dirs : this.others;
    if (pool.empty) throw new Wait(this.refill(pool));
    return pool.take(perLock);
  }

  /** Call it once the server gives no number below `ino`. */
  async discardBelow(ino: number): Promise<void> {
    await Promise.allSettled(this.refills.values());
    this.dirs.discardBelow(ino);
    this.others.discardBelow(ino);
  }

  private refill(pool: Pool): Promise<void> {
    const running = this.refills.get(pool);
    if (running !== undefined) return running;
    const refill = this.fetch(pool).finally(() => { this.refills.delete(pool); });
    this.refills.set(pool, refill);
    return refill;
  }

  private async fetch(pool: Pool): Promise<void> {
    const range = await this.request(INO_REQUEST_NR);
    if (range.nr === 0) throw errnoError('ENOSPC', 'the volume has no inode numbers left');
    if (range.nr < 0 || !Number.isSafeInteger(range.first + range.nr)) throw errnoError('EINVAL');
    // Ignore any numbers beyond those requested.
    if (pool.empty) pool.fill({ first: range.first, nr: Math.min(range.nr, INO_REQUEST_NR) });
  }
}
