/**
 * Stops the system calls of a simulated mount for a restart, as host/fuse/request_gate.ts does.
 *
 * Calls that have begun finish. Those that wait for data, space or a file lock are withdrawn, and
 * run again when the gate opens.
 */
import type { LockCaller } from '../../host/mount/file_locks.js';
import type { Wait } from '../../host/mount/op.js';
import { OpGate } from '../../host/mount/op_gate.js';
import { asScoutfsError } from '../../host/observe/errors.js';
import type { Pausable } from '../../host/super/restart/pause.js';

export class SimGate implements Pausable {
  /** The simulated kernel caches none. */
  readonly inodes = 0;
  closed: OpGate | null = null;
  /** Calls that have passed the gate. */
  running = 0;
  private readonly withdrawals = new Set<() => void>();
  /** Requests without a reply that were made after the cut. */
  private unread: (() => void)[] | null = null;

  quieten(): string | null {
    this.closed ??= new OpGate();
    for (const withdraw of this.withdrawals) withdraw();
    return this.running > 0 ? 'a system call' : null;
  }

  handOver(): void {
    this.unread = [];
  }

  resume(): void {
    const { unread } = this;
    this.closed?.open();
    this.closed = null;
    this.unread = null;
    for (const request of unread ?? []) request();
  }

  /** @returns whether the request is left to the next program */
  defers(request: () => void): boolean {
    this.unread?.push(request);
    return this.unread !== null;
  }

  async call<T>(fn: () => Promise<T>): Promise<T> {
    while (this.closed !== null) await this.closed.wait.ready;
    this.running += 1;
    return fn().finally(() => { this.running -= 1; });
  }

  /** Waits for `ready`. @returns true if the wait was withdrawn instead */
  closesBefore(ready: Promise<unknown>, wait: Wait): Promise<boolean> {
    return new Promise((resolve, reject) => {
      const withdraw = (): void => {
        this.withdrawals.delete(withdraw);
        wait.abandon?.();
        resolve(true);
      };
      this.withdrawals.add(withdraw);
      void ready.then(() => { resolve(false); }, reject)
        .then(() => this.withdrawals.delete(withdraw));
    });
  }

  /** SETLKW. */
  async waitForLock(caller: LockCaller, set: () => Promise<void>): Promise<void> {
    let isWithdrawn = false;
    const withdraw = (): void => {
      const { onSignal } = caller;
      caller.onSignal = null;
      isWithdrawn ||= onSignal !== null;
      onSignal?.();
    };

    this.withdrawals.add(withdraw);
    await this.call(set).finally(() => this.withdrawals.delete(withdraw)).catch((e: unknown) => {
      if (!isWithdrawn || caller.signalled || asScoutfsError(e).errno !== 'EINTR') throw e;
      return this.waitForLock(caller, set);
    });
  }
}
