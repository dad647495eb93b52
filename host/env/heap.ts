/**
 * Sets how far the JavaScript heap may grow between two full garbage collections.
 *
 * V8 counts buffers against the limit of its heap, which it keeps close to the size of the live
 * objects. With a small heap, every few MiB of short-lived buffers then start a full collection. A
 * large heap, in contrast, can reach four times the size of its live objects.
 *
 * Invariant: the first setting of a process applies until it exits.
 */
import { getHeapSpaceStatistics, getHeapStatistics, setFlagsFromString } from 'node:v8';

const SMALL_BYTES_MAX = 40 << 20;
const FAST_PERCENT = 300;
const SLOW_PERCENT = 100;
/** Leaves the choice to V8. */
const DEFAULT_PERCENT = 0;
const CHECK_INTERVAL_MS = 1000;
/** Semi-spaces grow by doubling, so they stop at 8 MiB. Smaller ones cost much more CPU time. */
const SEMI_SPACE_GROWS_BELOW_BYTES = 6 << 20;

let percent = DEFAULT_PERCENT;
let timer: NodeJS.Timeout | undefined;

function setGrowth(smallPercent: number, largePercent: number): void {
  if (timer !== undefined) return;

  const adjust = (): void => {
    const isSmall = getHeapStatistics().used_heap_size <= SMALL_BYTES_MAX;
    const wanted = isSmall ? smallPercent : largePercent;
    if (wanted !== percent) setFlagsFromString(`--heap-growing-percent=${wanted}`);
    percent = wanted;
  };

  timer = setInterval(adjust, CHECK_INTERVAL_MS).unref();
  adjust();
}

/**
 * V8 lets the young generation grow to 64 MiB. It reads `--max-semi-space-size` only at startup,
 * and that flag would also override the smaller limit of worker threads.
 */
function limitYoungGeneration(): void {
  let factor: number | undefined;
  new PerformanceObserver(() => {
    const young = getHeapSpaceStatistics().find((space) => space.space_name === 'new_space');
    if (young === undefined) return;

    // V8 shrinks the semi-spaces of an idle process, and they must be able to grow again.
    const semiSpaceBytes = young.space_used_size + young.space_available_size;
    const wanted = semiSpaceBytes < SEMI_SPACE_GROWS_BELOW_BYTES ? 2 : 1;
    if (wanted !== factor) setFlagsFromString(`--semi-space-growth-factor=${wanted}`);
    factor = wanted;
  }).observe({ type: 'gc' });
}

/** For a process that streams data. The extra memory does not grow with a large heap. */
export function letSmallHeapGrow(): void {
  setGrowth(FAST_PERCENT, DEFAULT_PERCENT);
}

/** For the daemon, whose heap has an object for each inode that the kernel caches. */
export function limitLargeHeap(): void {
  setGrowth(DEFAULT_PERCENT, SLOW_PERCENT);
}

/** For a command whose batches outlive the young generation, and then fill the heap as garbage. */
export function limitHeap(): void {
  setGrowth(SLOW_PERCENT, SLOW_PERCENT);
  limitYoungGeneration();
}
