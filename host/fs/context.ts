/**
 * State shared by the parts of the file system, and the retry loop for multi-step operations.
 *
 * An operation's first step runs in the tick of its request and may throw `Wait`, which makes the
 * dispatcher retry it. Once the operation has changed something, its
 * remaining steps run in a promise, where `repeat` retries a single step as the dispatcher
 * retries a request. The operation holds its locks until its reply is written, so its steps are
 * isolated from other mounts. It can lose them only by waiting for a lock out of order, which is
 * why every step revalidates everything.
 */
import type { Items, LockPtr } from '../core/items.js';
import type { Clock } from '../env/clock.js';
import type { Op } from '../mount/op.js';
import { Wait, beforeRetry } from '../mount/op.js';
import type { IndexHold } from './index_hold.js';
import type { InodeRec } from './inode_item.js';
import type { Quotas } from './quota.js';

/** The open inodes of all other mounts in one group of 1024. */
export interface RemoteOpen {
  has(ino: number): boolean;
}

/** Which inodes are in use; implemented by `host/mount/omap.ts`. Source: inode.md 6. */
export interface OpenMap {
  isOpen(ino: number): boolean;
  /** Setting a bit that is set changes nothing. */
  set(ino: number): void;
  clear(ino: number): void;
  /**
   * The inodes that other mounts have open, requested once per WRITE grant of `lock`. Returns the
   * map if it is cached for this grant, otherwise a promise.
   */
  fetchGroup(group: number, lock: LockPtr): RemoteOpen | Promise<RemoteOpen>;
  /** The same map, requested now and without a lock; only a hint. */
  requestGroup(group: number): Promise<RemoteOpen>;
  /** Discards the map cached under the current grant: bits may have been cleared since. */
  forget(group: number): void;
}

export interface FsContext {
  readonly items: Items;
  readonly hold: IndexHold;
  readonly openMap: OpenMap;
  readonly clock: Clock;
  readonly quotas: Quotas;
  /** 1 or 2. */
  readonly formatVersion: number;
  /** Whether POSIX ACLs are enabled. */
  readonly acl: boolean;
  /** Neither retention nor quotas are enforced. */
  readonly isUnrestricted: boolean;
}

/** Whether retention forbids this mount to change the inode. */
export const isProtected = (cx: FsContext, inode: InodeRec): boolean =>
  inode.retained && !cx.isUnrestricted;

/**
 * Retries one step after each `Wait` until it completes.
 * @throws Wait when the step has to wait without locks: the whole operation must start again
 */
export async function repeat<T>(op: Op, step: () => T): Promise<T> {
  for (let turn = op.pace?.step(); ; turn = null) {
    // Also without a turn: a transaction is entered once in a tick, and the caller may be in one.
    await turn;
    try {
      return step();
    } catch (e) {
      if (!(e instanceof Wait) || e.unlock) throw e;
      await beforeRetry(op, e);
    }
  }
}

/** `repeat` outside of a write phase: the first run is in this tick, and needs no promise. */
export function runOrRepeat<T>(op: Op, step: () => T): T | Promise<Awaited<T>> {
  try {
    return step();
  } catch (e) {
    if (!(e instanceof Wait) || e.unlock) throw e;
    return e.ready.then(() => repeat(op, step)) as Promise<Awaited<T>>;
  }
}
