/**
 * Decides which requests clear the set-id bits of a file, so that they behave as on ext4.
 *
 * The kernel leaves that to the daemon, and flags the requests. But overlayfs calls us with the
 * credentials of its mounter, and FUSE loses its decisions on the way:
 *
 *   through an overlay     arrives as                     the bits
 *   write, fallocate       an empty SETATTR, before it    go if the caller lacks CAP_FSETID
 *   truncate               SETATTR without the flag       go if the caller lacks CAP_FSETID
 *   copy-up                a chown with the flag          stay
 *
 * Invariants
 *   - if the caller cannot be inspected, the bits go
 *   - procfs is read only for a file that has one of the bits
 *
 * Spec: fuse.md 4.6.
 */
import { CAP_FSETID } from '../env/os/caps.js';
import type { Op } from '../mount/op.js';
import { MODE_WRITE } from '../mount/op.js';
import type { Inodes } from './inode.js';
import type { InGroup } from './inode_item.js';
import { InodeRec, keptBits } from './inode_item.js';
import type { OpenFiles } from './open_files.js';
import type { Callers } from './permission.js';
import type { SystemCalls } from './system_calls.js';
import type { Caller, SetAttr } from './vfs.js';
import { SET_GID, SET_KILL_SUIDGID, SET_SIZE, SET_UID } from './vfs.js';

export class SetIdRules {
  private readonly scratch = new InodeRec();

  constructor(private readonly inodes: Inodes, private readonly openFiles: OpenFiles,
    private readonly callers: Callers, private readonly calls: SystemCalls) {}

  /** Through an overlay, the request has the mounter's gid in place of the caller's own. */
  groupsOf(caller: Caller): InGroup {
    const { callers } = this;
    return (gid) => caller.gid === gid || callers.groups(caller).includes(gid) ||
      (caller.uid === 0 && callers.ownGid?.(caller) === gid);
  }

  /** Whether a change of the file's data by this caller clears a bit. @throws Wait */
  areLostBy(op: Op, caller: Caller, ino: number): boolean {
    return this.wouldLose(op, ino, this.groupsOf(caller)) && !this.isPrivileged(op, caller);
  }

  /** The request, with SET_KILL_SUIDGID exactly if it has to clear the bits. @throws Wait */
  correct(op: Op, caller: Caller, ino: number, set: SetAttr): SetAttr & { inGroup: InGroup } {
    const isMember = this.groupsOf(caller);
    if ((set.valid & (SET_UID | SET_GID)) === 0) {
      const kill = this.lacksFlag(op, caller, ino, set.valid) ? SET_KILL_SUIDGID : 0;
      return { inGroup: isMember, ...set, valid: set.valid | kill };
    }

    // The kernel flags every chown, also a privileged one.
    const keepsGroupBit = this.wouldLose(op, ino, () => false) && this.isPrivileged(op, caller);
    const inGroup: InGroup = (gid) => keepsGroupBit || isMember(gid);
    const isCopyUp = this.wouldLose(op, ino, inGroup) &&
      !['chown', 'unknown'].includes(this.calls.of(op, caller));
    return { inGroup, ...set, valid: isCopyUp ? set.valid & ~SET_KILL_SUIDGID : set.valid };
  }

  private lacksFlag(op: Op, caller: Caller, ino: number, valid: number): boolean {
    if (valid !== 0) return (valid & SET_SIZE) !== 0 && this.areLostBy(op, caller, ino);

    if (!this.openFiles.isWritableHere(ino)) return false;
    if (!this.wouldLose(op, ino, this.groupsOf(caller))) return false;

    // Any user can cause an empty SETATTR for any file, with chown(path, -1, -1).
    const call = this.calls.of(op, caller);
    if (call === 'chown') return false;

    // If nfsd exports the overlay, all its clients have the mounter's uid.
    return call === 'unknown' || !this.isPrivileged(op, caller);
  }

  private wouldLose(op: Op, ino: number, inGroup: InGroup): boolean {
    const inode = this.inodes.read(op.lockInode(ino, MODE_WRITE), ino, this.scratch);
    return keptBits(inode, inGroup) !== inode.mode;
  }

  /** procfs shows nfsd's own capabilities, not its client's. With `idmap` it supplies the uid. */
  private isPrivileged(op: Op, caller: Caller): boolean {
    if (!this.callers.capable(caller, CAP_FSETID)) return false;

    const isRoot = caller.uid === 0 && this.callers.mayUseMappedRoot === undefined;
    return isRoot || this.calls.of(op, caller) !== 'unknown';
  }
}
