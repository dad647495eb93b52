/**
 * Transparent huge pages for long-lived memory.
 *
 * Linux allocates memory page by page as it is touched. With 4 KiB pages, that is a page fault
 * every few operations while caches grow, and in a virtual machine a fault takes longer than the
 * operation. With MADV_HUGEPAGE, memory comes in 2 MiB pages if the administrator allows it
 * (`madvise` or `always` in /sys/kernel/mm/transparent_hugepage/enabled).
 */
import { lazyBindings } from '../ffi.js';

const MADV_HUGEPAGE = 14;

const advise = lazyBindings((ffi) => {
  const madvise = ffi.func('int madvise(void *addr, size_t length, int advice)');
  return (bytes: Uint8Array, advice: number) => madvise(ffi.address(bytes), bytes.length, advice);
});

/** Requests huge pages; failure is harmless. `bytes` must begin on a page boundary. */
export function preferLargePages(bytes: Uint8Array): void {
  advise()?.(bytes, MADV_HUGEPAGE);
}
