/**
 * Buffered file handles, which write through the kernel's page cache.
 *
 * Writable handles normally bypass the page cache. Before Linux 6.6 (DIRECT_IO_ALLOW_MMAP) the
 * kernel refuses MAP_SHARED on such handles, which breaks databases and linkers. A writable mmap
 * needs a read-write handle, so on those kernels O_RDWR handles are buffered: the kernel modifies
 * its pages first, then sends the WRITE and waits for the reply. The cache stays coherent because a
 * file that is open O_RDWR has cached pages only under I(ino) W. The exception is the pages of a
 * WRITE that waits for the lock:
 *
 *   fully written or already cached   readable on this mount while the write is in progress, as
 *                                     on local file systems
 *   partly written                    empty and locked until the WRITE completes. A drain that
 *                                     blocks on the page runs the WRITE immediately
 *
 * A drain drops the pages and then runs the parked WRITEs while it still holds the lock. A process
 * that has seen their data therefore never reads the older data afterwards.
 *
 * The kernel copies the data into the page some time before it sends the WRITE. In between, the
 * page can be dropped and read again without that data, and its writeback would undo the write. The
 * kernel's inode lock serializes write(2), so the copy was made after the previous WRITE completed.
 * Pages that READs have filled since then (`Node.refilled`) are therefore dropped before the reply.
 * The WRITE is applied first and its bytes are left out of their writeback: a process that has seen
 * the copy must not read the older data again. For the same reason, READs of its pages wait while
 * the WRITE is parked.
 */
import { IO_IN, O_ACCMODE, O_DIRECT, O_RDWR, WRITE_CACHE } from './protocol.js';
import type { Request } from './request.js';

/** Whether a WRITE comes from write(2) on such a handle, not from writeback or O_DIRECT. */
export function isBufferedWrite(r: Request): boolean {
  const flags = r.u32(IO_IN.OPEN_FLAGS);
  return (r.u32(IO_IN.IO_FLAGS) & WRITE_CACHE) === 0 && (flags & O_ACCMODE) === O_RDWR
    && (flags & O_DIRECT) === 0;
}
