/**
 * Bounds the time that a target waits for one call, and fails all waiting calls on close.
 *
 * Invariant: a result that arrives after its caller has given up is closed if it can be. A file
 * handle that is left to the garbage collector ends the process.
 */
import type { Clock } from '../../env/clock.js';
import { TargetError } from './target.js';

async function closeResult(result: unknown): Promise<void> {
  await (result as { close?: () => unknown } | null | undefined)?.close?.();
}

export class Watchdog {
  /** Calls that have timed out and have not returned yet. */
  stuck = 0;
  private isClosed = false;
  private readonly waiting = new Set<(why: string) => void>();

  constructor(private readonly target: string, private readonly clock: Clock,
    private readonly timeoutMs: number) {}

  /** @throws down after `close` */
  checkOpen(): void {
    if (this.isClosed) throw new TargetError('down', this.target, 'closed');
  }

  /**
   * The result of `call`. @throws down on timeout or close; the call itself is not stopped
   * @param aliveUntilMs the call does not time out before this time
   */
  wait<T>(what: string, call: Promise<T>, aliveUntilMs = (): number => -Infinity): Promise<T> {
    return new Promise((resolve, reject) => {
      const abandon = (why: string): void => {
        this.waiting.delete(abandon);
        timer.cancel();
        this.stuck++;
        call.then(closeResult).catch(() => undefined).finally(() => { this.stuck--; });
        reject(new TargetError('down', this.target, `${what}: ${why}`));
      };
      const expire = (): void => {
        const leftMs = Math.ceil(aliveUntilMs() - this.clock.monotonicMs());
        if (leftMs > 0) timer = this.clock.after(leftMs, expire);
        else abandon(`no progress for ${this.timeoutMs / 1000} s`);
      };
      let timer = this.clock.after(this.timeoutMs, expire);
      this.waiting.add(abandon);
      // The wait ends in the step that delivers the result, so only one side ever owns it.
      const finish = (): void => {
        this.waiting.delete(abandon);
        timer.cancel();
      };
      call.then(finish, finish);
      call.then(resolve, reject);
      if (this.isClosed) abandon('closed');
    });
  }

  close(): void {
    this.isClosed = true;
    for (const abandon of this.waiting) abandon('closed');
  }
}
