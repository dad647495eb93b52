/**
 * Makes a writable open of a file that our archive manager has released wait for its data.
 *
 * The kernel holds the inode lock during a WRITE, but not during an OPEN. A writer that waits here
 * therefore blocks no rename, and through it no directory.
 *
 * Invariants
 *   - an open that may be a stager's, or that is known to truncate, never waits
 *   - if the agent fails the wait, the open succeeds. The file can then still be truncated, or read
 *     as a stream, and a write gets the error.
 *
 * Spec: fuse.md 5.8.
 */
import { O_APPEND, O_NOATIME, O_NONBLOCK } from '../env/arch.js';
import type { Clock } from '../env/clock.js';
import type { OpenCall } from '../env/os/open_call.js';
import { isWritable } from '../fs/open_files.js';
import type { VfsOps } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import { op } from './arguments.js';
import type { Request } from './request.js';

const CALLER_POLL_MS = 1;

export class OpenWaits {
  constructor(private readonly vfs: VfsOps, private readonly clock: Clock,
    private readonly openCallOf: (pid: number) => OpenCall) {}

  /** Returns if the OPEN can complete. @throws Wait */
  check(r: Request, flags: number): void {
    if (!isWritable(flags) || (flags & O_NONBLOCK) !== 0 || r.openWaits === false
      || this.vfs.isReleasedByManager?.(op(r), r.nodeid, flags) !== true) return;
    r.openWaits ??= this.shouldWait(r, flags);
    try {
      if (r.openWaits) this.vfs.requireOnline?.(op(r), r.nodeid, flags);
    } catch (e) {
      if (!(e instanceof Wait) || !e.isOffline) throw e;
      const { unique } = r;
      throw new Wait(e.ready.catch(() => { if (r.unique === unique) r.openWaits = false; }), e);
    }
  }

  private shouldWait(r: Request, flags: number): boolean {
    const call = this.openCallOf(r.pid);
    if (call === 'running') {
      op(r).unlockAll();
      throw new Wait(this.clock.sleep(CALLER_POLL_MS));
    }
    // STAGE refuses a descriptor with O_APPEND.
    if ((flags & O_APPEND) !== 0) return call !== 'truncates';
    return call === 'keeps' && (r.uid !== 0 || (flags & O_NOATIME) === 0);
  }
}
