/**
 * Time and timers.
 *
 * `now` is wall-clock time for inode times, `monotonicMs` never goes back and is
 * what timeouts are measured with. A simulated clock replaces this whole object.
 */
// The global `performance` is an accessor, which costs more than reading the clock.
import { performance } from 'node:perf_hooks';

export interface TimerHandle {
  /** Stops the timer; does nothing if it has already fired. */
  cancel(): void;
}

export interface WallTime {
  sec: number;
  nsec: number;
}

export interface Clock {
  /** Wall-clock time since 1970-01-01 UTC with nanosecond resolution. */
  now(): WallTime;
  /** Milliseconds on a clock that never goes back, with a fraction. */
  monotonicMs(): number;
  /** Calls `fn` once after `delayMs`. A timer does not keep the process alive. */
  after(delayMs: number, fn: () => void): TimerHandle;
  /** Resolves after `delayMs`, or once `signal` is aborted. A custom clock may ignore `signal`. */
  sleep(delayMs: number, signal?: AbortSignal): Promise<void>;
  /** Resolves once pending I/O events have been served; `sleep(0)` without its millisecond. */
  nextTurn?(): Promise<void>;
}

/** `2026-01-31 23:59:59` UTC, for human-readable output. */
export function timeText(t: WallTime): string {
  const date = new Date(t.sec * 1000);
  // A file can have a time beyond the range of a Date.
  if (Number.isNaN(date.getTime())) return `@${t.sec}`;
  return date.toISOString().slice(0, -'.000Z'.length).replace('T', ' ');
}

/** Blocks the thread, for commands that cannot return to the event loop. */
export function sleepSync(delayMs: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, delayMs);
}

/** `Clock.sleep` with a signal, for a timer that `start` sets. */
export function abortableSleep(signal: AbortSignal, start: (wake: () => void) => TimerHandle):
Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const wake = (): void => {
      timer.cancel();
      signal.removeEventListener('abort', wake);
      resolve();
    };
    const timer = start(wake);
    signal.addEventListener('abort', wake);
  });
}

const NS_PER_MS = 1_000_000;
const startMs = Date.now();
/** Offset from the high-resolution counter to wall time since `startMs`; tracks clock changes. */
let counterLagMs = -performance.now();

/** The machine's clock. Wall time is the system's with the high-resolution counter's digits. */
export const realClock: Clock = {
  now() {
    // Date.now() gives the millisecond; the counter, clamped to that millisecond, gives the
    // fraction. So time goes backwards only when the system clock does.
    const ms = Date.now();
    const counterMs = performance.now();
    let within = counterMs + counterLagMs - (ms - startMs);
    if (within < 0 || within >= 1) {
      const right = within < 0 ? 0 : 1 - 1 / NS_PER_MS;
      counterLagMs += right - within;
      within = right;
    }
    return {
      sec: Math.floor(ms / 1000),
      nsec: (ms % 1000) * NS_PER_MS + Math.min(NS_PER_MS - 1, Math.floor(within * NS_PER_MS)),
    };
  },
  monotonicMs() {
    return performance.now();
  },
  after(delayMs, fn) {
    const t = setTimeout(fn, delayMs);
    t.unref();
    return { cancel: () => { clearTimeout(t); } };
  },
  sleep(delayMs, signal) {
    if (signal === undefined) return new Promise((resolve) => { setTimeout(resolve, delayMs); });
    return abortableSleep(signal, (wake) => {
      const t = setTimeout(wake, delayMs);
      return { cancel: () => { clearTimeout(t); } };
    });
  },
  nextTurn() {
    return new Promise((resolve) => { setImmediate(resolve); });
  },
};
