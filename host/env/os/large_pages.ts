/**
 * Large pages for memory that is used for long.
 *
 * Linux gives memory page by page as it is touched. With pages of 4 KiB that is a fault every
 * few operations while caches grow, and in a virtual machine a fault takes longer than the
 * operation. Memory that asks for it comes in pages of 2 MiB instead, where the administrator lets
 * it (`madvise` or `always` in /sys/kernel/mm/transparent_hugepage/enabled).
 */
import { createRequire } from 'node:module';
import type { ForeignFunctions } from '../fuse/busy_poll.js';

const MADV_HUGEPAGE = 14;

/** Asks for it; nothing depends on the answer. `bytes` begins on a page boundary. */
export function preferLargePages(bytes: Uint8Array): void {
  try {
    const koffi = createRequire(import.meta.url)('koffi') as ForeignFunctions;
    const madvise = koffi.load(null).func('int madvise(void *addr, size_t length, int advice)');
    madvise(koffi.address(bytes), bytes.length, MADV_HUGEPAGE);
  } catch {
    // small pages do as well
  }
}
