/**
 * Avoids needless full garbage collections in a process that streams data.
 *
 * V8 counts buffers against the limit of its heap, which it keeps close to the size of the live
 * objects. With a small heap, every few MiB of short-lived buffers then start a full collection.
 *
 * Invariant: a large heap keeps V8's own limits, so the extra memory does not grow with it.
 */
import { getHeapStatistics, setFlagsFromString } from 'node:v8';

const SMALL_BYTES_MAX = 40 << 20;
const GROWTH_PERCENT = 300;
/** Leaves the choice to V8. */
const DEFAULT_PERCENT = 0;
const CHECK_INTERVAL_MS = 1000;

let percent = DEFAULT_PERCENT;
let timer: NodeJS.Timeout | undefined;

function adjust(): void {
  const isSmall = getHeapStatistics().used_heap_size <= SMALL_BYTES_MAX;
  const wanted = isSmall ? GROWTH_PERCENT : DEFAULT_PERCENT;
  if (wanted !== percent) setFlagsFromString(`--heap-growing-percent=${wanted}`);
  percent = wanted;
}

/** Applies until the process exits. */
export function letSmallHeapGrow(): void {
  timer ??= setInterval(adjust, CHECK_INTERVAL_MS).unref();
  adjust();
}
