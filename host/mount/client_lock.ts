/**
 * The client-side state of one lock, and what its modes allow. Source: lock.md 1 and 3.
 */
import { LOCK_NULL, LOCK_READ, LOCK_WRITE, LOCK_WRITE_ONLY } from '../core/constants.js';
import type { LockPtr } from '../core/items.js';
import type { LockRange } from '../core/keys.js';
import type { Lock } from '../net/messages.js';
import type { LockKind } from './lock_kinds.js';
import { GROUP } from './lock_kinds.js';
import type { LockTurn } from './lock_turn.js';
import { MODE_READ, MODE_WRITE, MODE_WRITE_ONLY } from './op.js';
import type { LockMode } from './op.js';

/** A mode downgrade that the server requested. */
export interface Invalidation {
  lock: Lock;
  reply: (lock: Lock) => void;
}

/** The client-side state of one lock. */
export class ClientLock {
  mode: LockMode = LOCK_NULL;
  /** the mode before the invalidation in progress, or null */
  invalidatingMode: LockMode | null = null;
  /**
   * What a downgrade waits for. `caches` lasts while the kernel's caches are being invalidated;
   * later changes would miss the commit.
   */
  step: 'users' | 'caches' | 'commit' | 'item_reads' = 'users';
  /** Counts the steps of long users, and of requests that the kernel's caches wait for. */
  opSteps = 0;
  /** While new users are held back for a downgrade: resolves when they may try again. */
  barrier: { lifted: Promise<void>; lift(): void } | null = null;
  requestPending = false;
  /** the requested mode while a request is pending */
  requestedMode: LockMode = LOCK_NULL;
  writeSeq = 0;
  /** Advances whenever what was cached under the lock may have changed; 0: never readable. */
  refreshGen = 0;
  /** the mount's grant count when this lock was granted */
  grantNr = 0;
  /** seq of the transaction last dirtied under the lock */
  dirtiedSeq = 0;
  readonly users: [number, number, number, number] = [0, 0, 0, 0];
  waiters: (() => void)[] = [];
  /** When the current wait began; null without waiters. */
  waitingSinceMs: number | null = null;
  /** waiters by the mode they want */
  readonly waiting: [number, number, number, number] = [0, 0, 0, 0];
  readonly reductions: Invalidation[] = [];
  working = false;
  /** Set from the grant of a contended lock until its turn is over. */
  turn: LockTurn | null = null;
  /** waiters that were woken and have not tried again */
  retries = 0;
  /** item reads in progress, and the waiters for their completion */
  reads = 0;
  readWaiters: (() => void)[] = [];
  /** `IdleLocks` list membership and links. */
  isListed = false;
  idleBefore: ClientLock | null = null;
  idleAfter: ClientLock | null = null;

  constructor(readonly id: number, readonly kind: LockKind, readonly group: number,
    readonly range: LockRange, readonly ptr: LockPtr) {}

  /** First inode number of an inode lock's group. */
  get firstIno(): number {
    return this.group * GROUP;
  }

  get hasUsers(): boolean {
    return this.users[1] + this.users[2] + this.users[3] > 0;
  }

  get isIdle(): boolean {
    return !this.requestPending && this.reductions.length === 0 && !this.hasUsers
      && this.waiters.length === 0 && this.retries === 0 && this.reads === 0;
  }
}

/** Whether a granted mode satisfies a user that wants `wanted`. */
export function modeServes(granted: number, wanted: number): boolean {
  return granted === wanted || (granted === LOCK_WRITE && wanted === LOCK_READ);
}

/** Counts by mode, in upstream's format. */
export function byMode(n: readonly number[]): string {
  return `rd ${n[MODE_READ] ?? 0} wr ${n[MODE_WRITE] ?? 0} wo ${n[MODE_WRITE_ONLY] ?? 0}`;
}

export function canRead(mode: number): boolean {
  return mode === LOCK_READ || mode === LOCK_WRITE;
}

export function canWrite(mode: number): boolean {
  return mode === LOCK_WRITE || mode === LOCK_WRITE_ONLY;
}
