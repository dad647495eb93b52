/**
 * How a file system operation is written.
 *
 * An operation is a plain synchronous function that runs in one tick and so is
 * atomic: nothing else of this mount runs in between. It has two parts:
 *
 *   1. read: take cluster locks, read items, decide, fail with errno errors;
 *   2. change: take the transaction (`op.hold`), then create, update and delete
 *      items. From `hold` on nothing may be missing, so part 1 has to have read
 *      (or `touch`ed) every key that part 2 creates, updates or deletes under a
 *      WRITE lock. Keys under WRITE_ONLY locks need no reading.
 *
 * Whatever is missing in part 1 (a lock that is not granted, items that are not
 * cached, a commit in progress) throws `Wait`. The driver waits for its promise
 * and runs the function again from its beginning; locks got so far stay held
 * meanwhile. When everything is there the function finishes without a promise.
 *
 * Long operations (truncate, deletion, large writes) are closures that keep their progress: every
 * run is one transaction at most and ends with a `Wait` for what the next one needs (device writes,
 * a commit, or nothing: a resolved promise). A `Wait` after `hold` therefore leaves the transaction
 * and keeps the changes (there are none yet when `prepareSrch` throws it); the locks stay held, so
 * the operation as a whole is isolated from other mounts. A rejected `ready` ends the operation
 * with that error. Deletion, release and some modes of fallocate need no such isolation, and return
 * a revoked lock between two transactions.
 *
 * Locks are taken in the order of `inode.md` 1, which `lock` enforces: if a lock is out of order
 * and not immediately available, the operation releases the locks it holds before it waits.
 */

import type { LockPtr } from '../core/items.js';
import type { Pace } from './pace.js';

export interface WaitOptions {
  /** The driver releases every lock before it waits. */
  unlock?: boolean;
  /** Called instead of another run when the operation stops waiting before `ready` settles. */
  abandon?: (() => void) | undefined;
  /**
   * No signal ends the wait, not even SIGKILL: the caller's memory is being written, or modified
   * data is in flight.
   */
  uninterruptible?: boolean;
  /** Receives the uid and id of the thread that waits, if the driver knows them. */
  noteUser?: ((uid: number, tid: number) => void) | undefined;
  /** The key whose range of items is being read. */
  missed?: Uint8Array | undefined;
}

/** An Error without its native constructor, which takes longer than most operations. */
const StacklessError = function StacklessError() { /* no state */ } as unknown as new () => Error;
StacklessError.prototype = Object.create(Error.prototype, { message: { value: 'wait' } }) as Error;

const ignore = (): void => undefined;

/** Thrown when something is missing; the driver awaits `ready` and runs the operation again. */
export class Wait extends StacklessError {
  readonly unlock: boolean;
  readonly abandon: (() => void) | undefined;
  readonly uninterruptible: boolean;
  readonly noteUser: WaitOptions['noteUser'];
  readonly missed: Uint8Array | undefined;

  constructor(readonly ready: Promise<unknown>, options?: WaitOptions) {
    super();
    // It can reject before the driver awaits it, and a caller may do without it.
    ready.catch(ignore);
    this.unlock = options?.unlock ?? false;
    this.abandon = options?.abandon;
    this.uninterruptible = options?.uninterruptible ?? false;
    this.noteUser = options?.noteUser;
    this.missed = options?.missed;
  }

  /** A wait for offline data or for space: it is long, holds no lock, and signals can end it. */
  get isOffline(): boolean {
    return this.unlock && !this.uninterruptible;
  }
}

/** What a driver waits for before it runs the operation again. */
export function beforeRetry(op: Op | null, wait: Wait): Promise<unknown> {
  return op?.pace?.retry(wait) ?? wait.ready;
}

/** Called in a read phase that has saved its position. @throws Wait to let other requests run */
export function endStep(op: Op): void {
  const turn = op.pace?.step() ?? null;
  if (turn !== null) throw new Wait(turn);
}

/** The state of a scan, which outlives the operation's retries. It is `initial` the first time. */
export function progressOf<T extends object>({ pace }: Op, name: string, initial: T): T {
  if (pace === undefined) return initial;
  const saved = pace.saved ??= new Map<string, unknown>();
  if (!saved.has(name)) saved.set(name, initial);
  return saved.get(name) as T;
}

export const MODE_NULL = 0;
export const MODE_READ = 1;
export const MODE_WRITE = 2;
export const MODE_WRITE_ONLY = 3;
export type LockMode = 0 | 1 | 2 | 3;

/** The operation in progress: the locks that it holds and the means to take more. */
export interface Op {
  /** Whether it holds any cluster lock. */
  readonly hasLocks?: boolean;
  /** Whether the server is waiting for a lock that it holds. */
  readonly holdsRevokedLock?: boolean;
  /** The kernel waits for this operation inside a notification, which may block other requests. */
  readonly duringDrain?: boolean;
  /** Without it, the operation neither yields nor keeps the position of a seek. */
  readonly pace?: Pace | undefined;
  /** Makes its locks wait for the gate of a restart (`op_gate.ts`). It must hold none. */
  stopAt?(gate: { pass(): void }): void;
  /** I(ino), in READ or WRITE. @throws Wait */
  lockInode(ino: number, mode: LockMode): LockPtr;
  /** RENAME, WRITE. @throws Wait */
  lockRename(): LockPtr;
  /** QUOTA, READ; WRITE to change rules. @throws Wait */
  lockQuota(mode?: LockMode): LockPtr;
  /** ORPHAN, WRITE_ONLY. @throws Wait */
  lockOrphan(): LockPtr;
  /** TOTL, WRITE_ONLY. @throws Wait */
  lockTotl(): LockPtr;
  /** INDX, WRITE_ONLY. @throws Wait */
  lockIndx(): LockPtr;
  /** INDEX(type, seq), WRITE_ONLY. @throws Wait */
  lockIndex(type: number, seq: number): LockPtr;
  /** Identifies the current grant of a lock. Needed only together with `pace`. */
  grantNrOf?(lock: LockPtr): number;
  /**
   * Releases every lock. Everything read so far becomes invalid. This also ends part 2, so another
   * part 1 may follow in the same tick.
   */
  unlockAll(): void;
  /**
   * The open transaction's seq as it is now; valid for the rest of this tick.
   * @throws Wait while a commit is in progress
   */
  transSeq(): number;
  /**
   * Enters the open transaction for the rest of this tick, or until `unlockAll`.
   * `allocating`: the operation consumes space and fails with ENOSPC when the
   * server flagged the metadata allocator as low.
   * @throws Wait when a commit is in progress or has to come first; ENOSPC
   */
  hold(allocating: boolean): void;
  /**
   * Makes sure that srch entries can be added in this tick. Right after `hold`, before
   * anything is changed. @throws Wait, ENOSPC, EIO
   */
  prepareSrch(): void;
  /** Adds the srch entry of an xattr with this full name; after `prepareSrch`. */
  addSrch(name: Uint8Array, ino: number, id: number): void;
  /** Adds to the mount's inode count delta; only after `hold`. */
  addInodeCount(delta: number): void;
  /**
   * A fresh inode number from the directory or the other pool; every run of one
   * operation gets the same. @throws Wait, ENOSPC
   */
  allocIno(isDir: boolean): number;
  /** Makes `allocIno` return another number, for an operation that creates several inodes. */
  consumeIno(): void;
}
