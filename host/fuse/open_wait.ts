/**
 * Makes the open of a released file wait for its data, in two cases.
 *
 * A writer waits if our archive manager has released the file. The kernel holds the inode lock
 * during a WRITE, but not during an OPEN, so this blocks no rename, and through it no directory.
 *
 * A reader waits where staging is off, so that the open gets the error. Backup programs skip a file
 * that they cannot open, but store zeros for one that they cannot read.
 *
 * Invariants
 *   - an open that may be a stager's, or that is known to truncate, never waits
 *   - if the agent fails a writer's wait, the open succeeds. The file can then still be truncated,
 *     or read as a stream, and a write gets the error.
 *
 * Spec: fuse.md 5.8.
 */
import { OPEN_OFFLINE, O_APPEND, O_NOATIME, O_NOFOLLOW, O_NONBLOCK } from '../env/arch.js';
import type { ProgramKind } from '../env/os/program_kind.js';
import { isWritable } from '../fs/open_files.js';
import type { SystemCalls } from '../fs/system_calls.js';
import type { VfsOps } from '../fs/vfs.js';
import { Wait } from '../mount/op.js';
import { op } from './arguments.js';
import { O_ACCMODE, O_RDONLY } from './protocol.js';
import type { Request } from './request.js';

export class OpenWaits {
  constructor(private readonly vfs: VfsOps, private readonly calls: SystemCalls,
    private readonly programKindOf: (pid: number, uid: number) => ProgramKind) {}

  /** Returns if the OPEN can complete. @throws Wait, ENODATA */
  check(r: Request, flags: number): void {
    if (isWritable(flags)) this.checkWriter(r, flags);
    else if ((flags & O_ACCMODE) === O_RDONLY) this.checkReader(r, flags);
  }

  private checkReader(r: Request, flags: number): void {
    if ((flags & OPEN_OFFLINE) === OPEN_OFFLINE) return;
    if (this.vfs.isUnreadable?.(op(r), r.nodeid) !== true) return;

    r.openWaits ??= !this.isForIoctls(r, flags);
    if (r.openWaits) this.vfs.requireOnline?.(op(r), r.nodeid, flags);
  }

  /** Recognizes the agents and tools that do not know OPEN_OFFLINE. */
  private isForIoctls(r: Request, flags: number): boolean {
    const kind = this.programKindOf(r.pid, r.uid);
    if (kind !== 'other') return kind === 'manager';

    // Agents mark their handles with O_NOATIME. Most tree walkers that set it also set O_NOFOLLOW.
    return (flags & (O_NOATIME | O_NOFOLLOW)) === O_NOATIME ||
      this.calls.of(op(r), r) === 'openByHandle';
  }

  private checkWriter(r: Request, flags: number): void {
    if ((flags & O_NONBLOCK) !== 0 || r.openWaits === false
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
    const call = this.calls.of(op(r), r);
    // STAGE refuses a descriptor with O_APPEND.
    if ((flags & O_APPEND) !== 0) return call !== 'openTruncate';
    return call === 'open' || (call === 'openNoAtime' && r.uid !== 0);
  }
}
