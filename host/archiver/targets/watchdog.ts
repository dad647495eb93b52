/**
 * Bounds the time that a target waits for one call, and fails all waiting calls on close.
 */
import type { Clock } from '../../env/clock.js';
import { TargetError } from './target.js';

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
        reject(new TargetError('down', this.target, `${what}: ${why}`));
      };
      const expire = (): void => {
        const leftMs = Math.ceil(aliveUntilMs() - this.clock.monotonicMs());
        if (leftMs > 0) timer = this.clock.after(leftMs, expire);
        else abandon(`no progress for ${this.timeoutMs / 1000} s`);
      };
      let timer = this.clock.after(this.timeoutMs, expire);
      this.waiting.add(abandon);
      void call.then(resolve, reject).then(() => {
        timer.cancel();
        if (!this.waiting.delete(abandon)) this.stuck--;
      });
      if (this.isClosed) abandon('closed');
    });
  }

  close(): void {
    this.isClosed = true;
    for (const abandon of this.waiting) abandon('closed');
  }
}
