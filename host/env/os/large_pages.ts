/**
 * Large pages for memory that is used for long.
 *
 * Linux gives memory page by page as it is touched. With pages of 4 KiB that is a fault every
 * few operations while caches grow, and in a virtual machine a fault takes longer than the
 * operation. Memory that asks for it comes in pages of 2 MiB instead, where the administrator lets
 * it (`madvise` or `always` in /sys/kernel/mm/transparent_hugepage/enabled).
 */
import { lazyBindings } from '../ffi.js';

const MADV_HUGEPAGE = 14;

const advise = lazyBindings((ffi) => {
  const madvise = ffi.func('int madvise(void *addr, size_t length, int advice)');
  return (bytes: Uint8Array, advice: number) => madvise(ffi.address(bytes), bytes.length, advice);
});

/** Asks for it; nothing depends on the answer. `bytes` begins on a page boundary. */
export function preferLargePages(bytes: Uint8Array): void {
  advise()?.(bytes, MADV_HUGEPAGE);
}
