/**
 * Polling for a condition in real time. Simulations advance their own clock instead.
 */
import { setTimeout as sleep } from 'node:timers/promises';

const POLL_MS = 20;
const DEFAULT_WAIT_MS = 60_000;
/** A limit for events that must not depend on the expiry of a long timeout in the product. */
export const SHORT_WAIT_MS = 5000;

/**
 * Polls `check` until it returns true.
 * @param what describes the condition in the timeout error
 * @throws after `limitMs`, or as soon as `check` throws
 */
export async function until(check: () => boolean | Promise<boolean>, what: string,
  limitMs = DEFAULT_WAIT_MS): Promise<void> {
  const deadlineMs = performance.now() + limitMs;
  while (!await check()) {
    if (performance.now() > deadlineMs) {
      throw new Error(`timed out after ${limitMs / 1000} s waiting for: ${what}`);
    }
    await sleep(POLL_MS);
  }
}
