/**
 * Returns the memory of freed buffers to the kernel.
 *
 * glibc keeps all free memory below its last allocation. After a burst of large buffers, that is
 * hundreds of MiB. Each trimmed page costs a fault when it is used again, so a process is trimmed
 * only while much of its memory is unaccounted for.
 */
import { getHeapStatistics } from 'node:v8';
import { lazyBindings } from '../ffi.js';

/** Code and threads need about half of it. */
const UNACCOUNTED_BYTES_MAX = 160 << 20;
const CHECK_INTERVAL_MS = 1000;

const mallocTrim = lazyBindings((ffi) => ffi.func('int malloc_trim(size_t pad)'));

function residentBytes(): number {
  try {
    return process.memoryUsage.rss();
  } catch {
    // It needs a free descriptor.
    return 0;
  }
}

/** Call it once; it lasts until the process exits. */
export function keepMallocTrimmed(): void {
  setInterval(() => {
    const { total_heap_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
    if (residentBytes() - heapBytes - bufferBytes > UNACCOUNTED_BYTES_MAX) mallocTrim()?.(0);
  }, CHECK_INTERVAL_MS).unref();
}
