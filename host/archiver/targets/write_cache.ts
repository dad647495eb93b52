/**
 * Waits until a file of a directory target has left rclone's write cache
 * (`env/os/rclone_cache.ts`).
 *
 * Invariant: the wait ends. rclone repeats a failed upload indefinitely, and each attempt looks
 * like progress, so the total time is limited too.
 */
import type { Clock } from '../../env/clock.js';
import type { UploadState } from '../../env/os/rclone_cache.js';
import { backoffMs } from '../../util/async.js';

const POLL_FIRST_MS = 25;
const POLL_MAX_MS = 500;
const IDLE_MS_MAX = 300_000;
/** The slowest upload that completes. */
const BYTES_PER_MS_MIN = 16;

/** @returns null once the file is uploaded, or else why it is not */
export async function awaitUpload(poll: () => Promise<UploadState>, sizeBytes: number,
  clock: Clock, onProgress?: () => void): Promise<string | null> {
  const startMs = clock.monotonicMs();
  const endMs = startMs + IDLE_MS_MAX + sizeBytes / BYTES_PER_MS_MIN;
  let progressMs = startMs;
  let seen: readonly string[] = [];

  for (let delayMs = POLL_FIRST_MS; ; delayMs = backoffMs(delayMs, 1, POLL_MAX_MS)) {
    const { state, offsets } = await poll();
    if (state === 'uploaded') return null;
    if (state === 'lost') return 'rclone has exited or lost its write cache before the upload';

    const nowMs = clock.monotonicMs();
    const before = new Set(seen);
    if (offsets.some((offset) => !before.has(offset))) {
      progressMs = nowMs;
      onProgress?.();
    }
    seen = offsets;

    if (nowMs >= Math.min(endMs, progressMs + IDLE_MS_MAX)) {
      return `rclone has not uploaded it within ${Math.round((nowMs - startMs) / 1000)} s; see `
        + "rclone's log";
    }
    await clock.sleep(delayMs);
  }
}
