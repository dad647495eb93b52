/**
 * Polling for a condition in real time. Simulations advance their own clock instead.
 */
import { setTimeout as sleep } from 'node:timers/promises';

const POLL_MS = 20;
/** A check that starts a command would otherwise keep a CPU busy for the whole wait. */
const PAUSE_PER_CHECK_TIME = 3;
const PAUSE_MAX_MS = 750;
const DEFAULT_WAIT_MS = 60_000;
/** A limit for events that must not depend on the expiry of a long timeout in the product. */
export const SHORT_WAIT_MS = 5000;

/**
 * Polls `check` until it returns true. A slow check is repeated less often.
 * @param what describes the condition in the timeout error
 * @throws after `limitMs`, or as soon as `check` throws
 */
export async function until(check: () => boolean | Promise<boolean>, what: string,
  limitMs = DEFAULT_WAIT_MS): Promise<void> {
  const deadlineMs = performance.now() + limitMs;
  for (;;) {
    const startMs = performance.now();
    if (await check()) return;

    const endMs = performance.now();
    if (endMs > deadlineMs) {
      throw new Error(`timed out after ${limitMs / 1000} s waiting for: ${what}`);
    }
    const pauseMs = Math.min(PAUSE_PER_CHECK_TIME * (endMs - startMs), PAUSE_MAX_MS);
    await sleep(Math.max(POLL_MS, pauseMs));
  }
}
