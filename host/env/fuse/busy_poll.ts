/**
 * Looking out for the next request instead of going to sleep.
 *
 * Who gets an answer asks again some ten microseconds later: programs do one thing after the
 * other. If the thread that serves has gone to sleep by then it has to be woken, and where the
 * caller has a processor of its own that takes longer than all the rest. So it looks for
 * LOOK_MAX_MS first, at everything that the event loop waits for, because others have a claim to
 * it as well; timers wait that long.
 *
 * Looks in vain take processor time from those who need it: perhaps from the very caller. After
 * each of them in a row twice as many occasions are left out.
 */

import { isMainThread } from 'node:worker_threads';
import type { Ffi } from '../ffi.js';

/** Nine of ten requests of a lone caller come within the first half of it. */
export const LOOK_MAX_MS = 0.05;
/** Occasions left out at most. */
export const REST_MAX = 255;

export class Lookout {
  /** Occasions to be left out before the next look, and after it if that is in vain. */
  private rest = 0;
  private nextRest = 0;

  /**
   * @param ready whether something has come
   * @param nowMs a clock that never goes back, finer than `lookMs`
   * @param lookMs how long it looks at most
   */
  constructor(private readonly ready: () => boolean, private readonly nowMs: () => number,
    private readonly lookMs = LOOK_MAX_MS) {}

  /** Waits a moment for whatever may come. @returns false when it is time to sleep */
  comes(): boolean {
    if (this.rest > 0) {
      this.rest -= 1;
      return false;
    }
    const endMs = this.nowMs() + this.lookMs;
    do {
      if (this.ready()) {
        this.nextRest = 0;
        return true;
      }
    } while (this.nowMs() < endMs);
    this.rest = this.nextRest;
    this.nextRest = Math.min(REST_MAX, 2 * this.nextRest + 1);
    return false;
  }
}

/** A `struct pollfd`, kept because the kernel writes to it, and its flag for something to read. */
const POLLED = new Uint8Array(new ArrayBuffer(8));
const POLLIN = 1;

/**
 * Tells whether any descriptor of the event loop is ready: libuv waits for all of them in one,
 * which can be polled itself. Null where Node does not say which, and in other threads than the
 * main one, whose loop it is.
 */
export function eventLoopReady(ffi: Ffi): (() => boolean) | null {
  if (!isMainThread) return null;
  let fd: number;
  try {
    fd = ffi.func('int uv_backend_fd(void *loop)')(ffi.func('void *uv_default_loop()')());
  } catch {
    return null;
  }
  if (fd < 0) return null;
  const v = new DataView(POLLED.buffer);
  v.setInt32(0, fd, true);
  v.setInt16(4, POLLIN, true);
  const poll = ffi.func('int poll(void *fds, unsigned long count, int timeoutMs)');
  const polled = ffi.address(POLLED);
  return () => poll(polled, 1, 0) > 0;
}
