/**
 * Refuses to open a file under retention with O_RDWR, as ext4 does for an immutable file.
 *
 * Such a handle could be mapped, and the kernel does not ask before it dirties a page, so the write
 * could only be discarded later. But RELEASE and STAGE need a writable handle, and apply to
 * retained files too. Their callers are exempt, because they do not map the file.
 *
 * Invariant: the exemption grants no access, since writes and writeback check retention themselves.
 * It may therefore rely on flags and names that a process can choose. Spec: fuse.md 5.9.
 */
import { OPEN_OFFLINE } from '../env/arch.js';
import type { ProgramKind } from '../env/os/program_kind.js';
import type { SystemCalls } from '../fs/system_calls.js';
import type { VfsOps } from '../fs/vfs.js';
import { errnoError } from '../observe/errors.js';
import { op } from './arguments.js';
import { O_ACCMODE, O_RDWR } from './protocol.js';
import type { Request } from './request.js';

export class RetainedOpens {
  constructor(private readonly vfs: VfsOps, private readonly calls: SystemCalls,
    private readonly programKindOf: (pid: number, uid: number) => ProgramKind) {}

  /** Returns if the OPEN may proceed. @throws Wait, EPERM */
  check(r: Request, flags: number): void {
    if ((flags & O_ACCMODE) !== O_RDWR || this.vfs.isImmutable?.(op(r), r.nodeid) !== true) return;
    if (!this.isStager(r, flags)) throw errnoError('EPERM');
  }

  /** O_NONBLOCK and O_NOATIME prove nothing: journald sets the first, and overlayfs the second. */
  private isStager(r: Request, flags: number): boolean {
    return (flags & OPEN_OFFLINE) === OPEN_OFFLINE
      || this.programKindOf(r.pid, r.uid) === 'manager'
      || this.calls.of(op(r), r) === 'openByHandle';
  }
}
