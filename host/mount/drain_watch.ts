/**
 * Reports slow lock revocations, and aborts a mount whose drain is stuck.
 *
 * Other mounts wait for a revoked lock without a time limit. If this mount cannot return it, an
 * abort lets the leader fence the mount and reclaim the lock.
 *
 * A healthy mount must never abort, so a poll counts against a drain only if
 *   - it is in the same step as at the last poll, and waits for the same notification or request,
 *   - no operation that it can be waiting for has run a step since then,
 *   - the lock is not holding back new users, which the kernel may be waiting for,
 *   - the mount is not waiting for a device or the leader, nor its users for another lock, and
 *   - no thread is busy in the kernel: dropping a terabyte of clean pages takes minutes.
 * Polls are counted instead of time, because a daemon that was stopped could not do anything.
 * Spec: fuse.md 5.10.
 */
import { keyToString } from '../core/keys.js';
import type { Clock, TimerHandle } from '../env/clock.js';
import type { Pending } from '../observe/pending.js';
import type { ClientLock } from './client_lock.js';
import type { LockClient } from './lock.js';
import { LockKind } from './lock_kinds.js';

const POLL_MS = 1000;

/** A wait of the FUSE layer. */
export interface KernelWait {
  readonly step: 'attributes' | 'pages' | 'requests';
  readonly ino: number;
  /** Distinguishes successive waits of one step. */
  readonly id: number;
}

/** The FUSE layer's state for the inodes of one lock. */
export interface KernelWaits {
  oldestWait(firstIno: number): KernelWait | null;
  /** The `id` of the oldest notification in flight, of any inode; 0 if there is none. */
  readonly oldestId: number;
  /** Whether the daemon is serving a request that a notification or a drain waits for. */
  hasAdmitted(firstIno: number): boolean;
}

export interface DrainWatchDeps {
  clock: Clock;
  locks: Pick<LockClient, 'revoked' | 'polls' | 'waitsForInnerLock' | 'waitsForOtherLock'>;
  kernel: KernelWaits;
  /** Waits for a device or the leader. */
  ioWaits(): readonly Pending[];
  /** Whether a commit is running, or the leader is collecting free blocks for this mount. */
  isCommitting(): boolean;
  /** The runnable threads, without the main thread. */
  runningThreads(): readonly number[];
  /** The option `drain_timeout_ms`. */
  timeoutMs: number;
  abort(message: string): void;
}

export class DrainWatch {
  private timer: TimerHandle | null = null;
  private stalls = new Map<ClientLock, { state: string; stuckMs: number }>();
  private running: readonly number[] = [];

  constructor(private readonly d: DrainWatchDeps) {}

  start(): void {
    this.timer = this.d.clock.after(POLL_MS, () => {
      this.start();
      this.poll();
    });
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }

  pending(): Pending[] {
    return [...this.d.locks.revoked].map(([lock, sinceMs]) =>
      ({ kind: 'drain', sinceMs, text: this.describe(lock) }));
  }

  private describe(lock: ClientLock): string {
    const wait = this.waitOf(lock);
    return `start ${keyToString(lock.range.start)} mode ${lock.invalidatingMode ?? lock.mode} ` +
      `step ${wait === null ? lock.step : `${wait.step} ino ${wait.ino}`}`;
  }

  private waitOf({ kind, step, firstIno }: ClientLock): KernelWait | null {
    return kind === LockKind.inode && (step === 'users' || step === 'caches')
      ? this.d.kernel.oldestWait(firstIno) : null;
  }

  private poll(): void {
    const { d, stalls: before, running: ranBefore } = this;
    this.stalls = new Map();
    d.locks.polls += 1;
    for (const lock of d.locks.revoked.keys()) {
      // Without a wait of its own, it may be queued behind other inodes' notifications.
      const wait = this.waitOf(lock) ?? { step: lock.step, id: d.kernel.oldestId };
      const [state, last] = [`${wait.step} ${wait.id} ${lock.opSteps}`, before.get(lock)];
      this.stalls.set(lock, last?.state === state ? last : { state, stuckMs: 0 });
    }
    const stalled = [...this.stalls].filter(([lock, stall]) => before.get(lock) === stall);
    this.running = stalled.length === 0 ? [] : d.runningThreads();
    if (stalled.length === 0 || this.running.some((tid) => ranBefore.includes(tid))) return;
    const io = d.ioWaits();
    if (io.some((p) => d.clock.monotonicMs() - p.sinceMs >= POLL_MS)) return;
    const isBusy = io.length > 0 || d.isCommitting() || d.locks.waitsForInnerLock;
    for (const [lock, stall] of stalled) {
      if (lock.barrier !== null) continue;
      const isInKernel = this.waitOf(lock) !== null;
      if (!isInKernel && lock.step === 'users' && d.locks.waitsForOtherLock(lock)) continue;
      // One step of an operation can consist of many short waits.
      const waitsForOps = !isInKernel || lock.step === 'users' ||
        d.kernel.hasAdmitted(lock.firstIno);
      if (isBusy && waitsForOps) continue;
      stall.stuckMs += POLL_MS;
      if (stall.stuckMs < d.timeoutMs) continue;
      this.stop();
      d.abort(`a lock drain has made no progress for ${stall.stuckMs / 1000} s ` +
        `(drain_timeout_ms) and blocks other mounts (${this.describe(lock)})`);
      return;
    }
  }
}
