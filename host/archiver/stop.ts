/**
 * Cancellation of the archive manager's work.
 */
import type { Clock } from '../env/clock.js';
import { ScoutfsError, asScoutfsError } from '../observe/errors.js';
import type { Log } from '../observe/log.js';

const STOPPED = 'ARCHIVE_STOPPED';
/** The `code` of the error that every call throws once the mount is gone. */
export const MOUNT_GONE = 'ARCHIVE_MOUNT_GONE';

/** Whether an error means that the mount is gone, so that no retry can succeed. */
export function isMountGone(e: unknown): boolean {
  return asScoutfsError(e).code === MOUNT_GONE;
}

/** Whether an error ends all work, rather than the work on one file or container. */
export function isFatal(e: unknown): boolean {
  return isMountGone(e) || asScoutfsError(e).code === STOPPED;
}

/** For work that only reports. */
export function ignoreUnlessFatal(e: unknown): void {
  if (isFatal(e)) throw e;
}

/** For `.catch`: `value` in place of an error that is not fatal. */
export function unlessFatal<T>(value: T): (e: unknown) => T {
  return (e) => {
    ignoreUnlessFatal(e);
    return value;
  };
}

/** Logs an error that ends only a part of a pass. @throws if it is fatal, or after a stop */
export function warnUnlessFatal({ log, stop }: { log: Log; stop: Stop }, subject: string,
  e: unknown): void {
  ignoreUnlessFatal(e);
  stop.check();
  log.warn(`${subject}: ${asScoutfsError(e).message}`);
}

/** Cancels the loops of an agent. */
export class Stop {
  stopped = false;
  private reason = '';
  private readonly listeners = new Set<() => void>();

  constructor(private readonly clock: Clock) {}

  stop(reason = 'interrupted'): void {
    this.reason ||= reason;
    this.stopped = true;
    for (const listener of [...this.listeners]) listener();
  }

  /** @returns a function that removes the listener */
  onStop(listener: () => void): () => void {
    if (this.stopped) listener();
    else this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  }

  /** @throws a fatal error once stopped */
  check(): void {
    if (this.stopped) throw new ScoutfsError(STOPPED, 'EINTR', { message: this.reason });
  }

  /** Waits for `work`, but at most for `limitMs`. @throws its error, if it fails by then */
  waitFor(work: Promise<unknown>, limitMs: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const timer = this.clock.after(limitMs, resolve);
      void work.then(() => { resolve(); }, reject).then(() => { timer.cancel(); });
    });
  }

  /** Returns early when stopped. Does not keep the process alive. */
  sleep(delayMs: number): Promise<void> {
    if (this.stopped) return Promise.resolve();
    return new Promise((resolve) => {
      const wake = (): void => {
        timer.cancel();
        this.listeners.delete(wake);
        resolve();
      };
      const timer = this.clock.after(delayMs, wake);
      this.listeners.add(wake);
    });
  }
}
