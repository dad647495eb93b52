/**
 * Tracks inodes from the removal of their last link until their deletion.
 *
 *   last link removed --> the kernel uses it --evicted--> deletion --> gone
 *                                                          |   ^
 *                              in use on another mount ----+---+  with backoff
 *
 * The orphan scan finds the inodes that are not tracked here (after a crash, or after an unlink on
 * another mount).
 *
 * An operation that runs out of space waits for pending deletions: `hasPendingFrees`. An inode that
 * the kernel may evict at any moment counts as pending, until it has been polled so often that a
 * process must have it open. Closing it makes it count again. The limit is in polls, not time,
 * because a daemon that gets no CPU time has not read the kernel's messages. Source: inode.md 7,
 * recovery.md 6.
 */
import { LOCK_INODE_GROUP_NR } from '../core/constants.js';
import type { Clock, TimerHandle } from '../env/clock.js';
import type { SpaceComing } from './block_map.js';
import type { OpenMap } from './context.js';
import type { DeleteResult, Deletes } from './delete.js';
import type { InodeRec } from './inode_item.js';

/** Delay before retrying an inode that other mounts use. Doubles each time; 2 minutes in all. */
const RETRY_FIRST_MS = 250;
const RETRIES_MAX = 9;
/** Another mount evicts an inode that only its kernel caches within this many attempts. */
const RETRIES_SOON = 3;
/** Inodes that wait for another attempt; more are left to scans. */
const RETRYING_MAX = 10_000;
/** An inode that the kernel has not evicted after this many polls is considered open. */
const POLLS_MAX = 50;

interface RemovalsState {
  used: number[];
  /** Deletions that are due, in progress or to be retried. */
  unfinished: number[];
}

export class Removals implements SpaceComing {
  changes = 0;
  /** Inodes without links that the kernel uses. */
  private readonly used = new Set<number>();
  /** Those of them that have data and may be evicted at any moment, with their poll counts. */
  private readonly evictable = new Map<number, number>();
  /** Inodes to delete before the end of this tick's microtasks. */
  private readonly due: number[] = [];
  /** The deletions in progress, with their inodes. They never reject. */
  readonly attempts = new Map<Promise<void>, number>();
  /** Syncs that have stopped waiting for deletions. */
  syncs = 0;
  /** Called when a deletion has finished that one of those syncs did not cover. */
  onLate: () => void = () => undefined;
  /** Deletions that wait for other mounts to close the inode. */
  private readonly retries = new Map<number, { timer: TimerHandle; nr: number }>();
  private ending = false;

  constructor(private readonly deletes: Deletes, private readonly openMap: OpenMap,
    private readonly clock: Clock, private readonly failed: (what: string, e: unknown) => void) {}

  save(): RemovalsState {
    const unfinished = new Set([...this.due, ...this.attempts.values(), ...this.retries.keys()]);
    return { used: [...this.used], unfinished: [...unfinished] };
  }

  restore({ used, unfinished }: RemovalsState): void {
    for (const ino of used) {
      this.used.add(ino);
      this.expectEviction(ino);
    }
    for (const ino of unfinished) this.due.push(ino);
  }

  /** Starts the restored deletions. */
  resume(): void {
    while (this.deleteNext());
  }

  get steps(): number {
    return this.deletes.steps;
  }

  /** See `Deletes.progressOf`. */
  progressOf(ino: number): number {
    return this.deletes.progressOf(ino);
  }

  /** The inodes without links that the kernel uses. */
  get unlinked(): ReadonlySet<number> {
    return this.used;
  }

  /** @returns a test for whether the deletions that now await their first retry still do */
  watchFirstRetries(): () => boolean {
    const inos = [...this.retries].filter(([, { nr }]) => nr === 0).map(([ino]) => ino);
    return () => inos.some((ino) => this.retries.get(ino)?.nr === 0);
  }

  /** Whether a deletion may be due, in progress, or waiting for a FORGET. */
  get isBusy(): boolean {
    return this.used.size + this.due.length + this.attempts.size > 0;
  }

  /** Called after a link was removed. */
  dropped(inode: InodeRec): void {
    const { ino } = inode;
    if (inode.nlink > 0) return;
    if (inode.onlineBlocks > 0) this.expectEviction(ino);
    this.used.add(ino);
    if (!this.openMap.isOpen(ino)) this.evicted(ino);
  }

  /** The control file `unlinked_inodes`. No other mount can open these, so agents need the list. */
  unlinkedText(): string {
    return [...this.used].map((ino) => `${ino}\n`).join('');
  }

  /** The inode has no links but is in use. */
  markUnlinked(ino: number): void {
    this.used.add(ino);
  }

  /** The inode was linked again. */
  markLinked(ino: number): void {
    this.used.delete(ino);
    this.evictable.delete(ino);
  }

  /** A handle was closed: it may have been the last. */
  closed(ino: number): void {
    if (this.used.has(ino)) this.expectEviction(ino);
  }

  /** This mount no longer uses the inode. */
  evicted(ino: number): void {
    this.evictable.delete(ino);
    if (!this.used.delete(ino)) return;
    if (this.due.push(ino) === 1) void Promise.resolve().then(() => { while (this.deleteNext()); });
  }

  /**
   * Deletes one of the inodes that are due. Only one, because other requests wait meanwhile.
   * @returns whether there was one
   */
  deleteNext(): boolean {
    const ino = this.due.pop();
    if (ino === undefined) return false;
    this.delete(ino, 0, this.syncs);
    return true;
  }

  hasPendingFrees(): boolean {
    for (const [ino, polls] of this.evictable) {
      if (polls === POLLS_MAX) this.evictable.delete(ino);
      else this.evictable.set(ino, polls + 1);
    }
    if (this.evictable.size + this.due.length + this.deletes.count > 0) return true;
    for (const { nr } of this.retries.values()) if (nr < RETRIES_SOON) return true;
    return false;
  }

  /** Stops retries and resolves when all running deletions have finished. */
  async stop(): Promise<void> {
    this.ending = true;
    for (const { timer } of this.retries.values()) timer.cancel();
    this.retries.clear();
    while (this.deleteNext());
    while (this.attempts.size > 0) await Promise.all(this.attempts.keys());
  }

  private expectEviction(ino: number): void {
    this.changes += 1;
    this.evictable.set(ino, 0);
  }

  /**
   * @param retry how many attempts have found the inode in use elsewhere
   * @param syncs `this.syncs` at the first attempt
   */
  private delete(ino: number, retry: number, syncs: number): void {
    const ended = (result: DeleteResult): void => {
      if (result === 'busy') this.retry(ino, retry, syncs);
      else if (result === 'deleted' && this.syncs > syncs) this.onLate();
    };
    const failed = (e: unknown): void => { this.failed(`deleting inode ${ino}`, e); };
    try {
      const result = this.deletes.begin(ino);
      if (result instanceof Promise) {
        const attempt = result.then(ended, failed)
          .finally(() => { this.attempts.delete(attempt); });
        this.attempts.set(attempt, ino);
      } else {
        ended(result);
      }
    } catch (e) {
      failed(e);
    }
  }

  /**
   * Another mount uses an unlinked inode. The orphan scan finds it only after a log merge, which
   * can take long. So poll the open map with exponential backoff, without taking the lock away from
   * the inode's users.
   */
  private retry(ino: number, nr: number, syncs: number): void {
    if (nr === RETRIES_MAX || this.ending || this.retries.size >= RETRYING_MAX) return;
    const again = (): void => {
      this.openMap.requestGroup(Math.floor(ino / LOCK_INODE_GROUP_NR)).then((remote) => {
        this.retries.delete(ino);
        if (this.openMap.isOpen(ino)) return;
        if (remote.has(ino)) this.retry(ino, nr + 1, syncs);
        else if (!this.ending) this.delete(ino, nr + 1, syncs);
      }, () => { this.retries.delete(ino); });
    };
    this.retries.get(ino)?.timer.cancel();
    this.retries.set(ino, { timer: this.clock.after(RETRY_FIRST_MS * 2 ** nr, again), nr });
  }
}
