/**
 * Handles that write through the kernel's page cache.
 *
 * Usually handles for writing bypass it. But before Linux 6.6 (DIRECT_IO_ALLOW_MMAP) the kernel
 * refuses shared mappings of such handles, and with them databases and linkers. A mapping needs
 * a handle that can read and write, so there those opened O_RDWR are buffered: the kernel
 * changes its pages first, then sends the WRITE and waits for its answer. Caches stay exact,
 * because pages of a file that is open O_RDWR are there only under I(ino) W, but for those of
 * a WRITE that waits for the lock:
 *
 *   page given whole, or there before   can be read on this mount while the write is under way, as
 *                                       on local file systems
 *   page given in part                  empty and locked until the WRITE is answered. A drain
 *                                       that is blocked by it runs the WRITE at once
 *
 * A drain drops the pages, then runs the WRITEs that wait, under the lock that is still held, so
 * that who has seen their data does not find what was there before.
 *
 * The kernel copies the data into the page some time before it sends the WRITE. In between, the
 * page can be dropped and read again without that data, and its writeback would undo the write.
 * The kernel's inode lock serializes write(2), so the copy was made after the previous WRITE was
 * answered. Pages that READs have filled since then (`Node.refilled`) are therefore dropped before
 * the reply. The WRITE is applied first and its bytes are left out of their writeback: a process
 * that has seen the copy must not read the older data again. For the same reason, READs of its
 * pages wait while the WRITE is parked.
 */
import { IO_IN, O_ACCMODE, O_DIRECT, O_RDWR, WRITE_CACHE } from './protocol.js';
import type { Request } from './request.js';

/** Whether a WRITE is of write(2) on such a handle; not write-back, and not O_DIRECT. */
export function isBufferedWrite(r: Request): boolean {
  const flags = r.u32(IO_IN.OPEN_FLAGS);
  return (r.u32(IO_IN.IO_FLAGS) & WRITE_CACHE) === 0 && (flags & O_ACCMODE) === O_RDWR
    && (flags & O_DIRECT) === 0;
}
