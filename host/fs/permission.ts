/**
 * Read and write permission checks for ioctls, which the kernel does not check.
 *
 * The rules are those of open(2). The owner bits apply to the owner. With an access ACL, named
 * users, groups and the mask apply next; without one, the group bits or the other bits. The first
 * class that the caller belongs to decides, even when a later one would allow it. Capabilities
 * override all of it. Source: ioctl.md 1 ("perm") and 5.4, xattr.md 7.
 */
import { NO_ID } from '../env/os/caller_ids.js';
import { CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH } from '../env/os/caps.js';
import type { SleepReason } from '../env/os/sleep_reason.js';
import type { Op } from '../mount/op.js';
import { MODE_READ } from '../mount/op.js';
import type { Acl } from '../core/acl.js';
import {
  ACL_GROUP, ACL_GROUP_OBJ, ACL_MASK, ACL_OTHER, ACL_USER, isEquivalent,
} from '../core/acl.js';
import type { Acls } from './acl_xattr.js';
import type { Inodes } from './inode.js';
import type { InodeRec } from './inode_item.js';
import type { SystemCallOf } from './system_calls.js';
import type { Caller } from './vfs.js';

export const MAY_WRITE = 2;
export const MAY_READ = 4;

export interface Credentials {
  uid: number;
  gid: number;
  /** Supplementary groups; fetched only if needed. */
  groups(): readonly number[];
}

const USER_SHIFT = 6;
const GROUP_SHIFT = 3;

/** Whether mode bits and access ACL (null: none) allow it. */
export function permits(inode: Pick<InodeRec, 'mode' | 'uid' | 'gid'>, acl: Acl | null,
  creds: Credentials, want: number): boolean {
  const { mode } = inode;
  if (creds.uid === inode.uid) return ((mode >> USER_SHIFT) & want) === want;
  const isIn = (gid: number): boolean => creds.gid === gid || creds.groups().includes(gid);
  // the group bits are the mask: if they are 0, no entry but "other" can allow anything
  if (acl !== null && !isEquivalent(acl) && ((mode >> GROUP_SHIFT) & 7) !== 0) {
    return aclPermits(acl, inode.gid, creds.uid, isIn, want);
  }
  return ((isIn(inode.gid) ? mode >> GROUP_SHIFT : mode) & want) === want;
}

function aclPermits(acl: Acl, ownGid: number, uid: number, isIn: (gid: number) => boolean,
  want: number): boolean {
  const mask = acl.find((e) => e.tag === ACL_MASK)?.perm ?? 7;
  const named = acl.find((e) => e.tag === ACL_USER && e.id === uid);
  if (named !== undefined) return (named.perm & mask & want) === want;
  const groups = acl.filter((e) => (e.tag === ACL_GROUP_OBJ && isIn(ownGid))
    || (e.tag === ACL_GROUP && isIn(e.id)));
  if (groups.length > 0) return groups.some((e) => (e.perm & mask & want) === want);
  const other = acl.find((e) => e.tag === ACL_OTHER)?.perm ?? 0;
  return (other & want) === want;
}


/** Caller credentials other than uid and gid. */
export interface Callers {
  /** Whether the caller has the capability, in the daemon's user namespace. */
  capable(caller: Caller, capability: number): boolean;
  groups(caller: Caller): readonly number[];
  /** The thread's file system gid, whatever the request has. */
  ownGid?(caller: Caller): number;
  /** Judged by the process name, so the result must grant no access. */
  isSamba?(caller: Caller): boolean;
  sleepReason?(caller: Caller): Promise<SleepReason>;
  systemCallOf?: SystemCallOf;
  /** Whether it may be using an idmapped mount of the root. Undefined without `idmap=1`. */
  mayUseMappedRoot?: ((caller: Caller) => boolean) | undefined;
}

export class Permissions {
  constructor(private readonly inodes: Inodes, private readonly acls: Acls,
    private readonly callers: Callers) {}

  /** Whether the caller may do `want` (MAY_READ, MAY_WRITE) with an inode. @throws Wait, ENOENT */
  may(op: Op, caller: Caller, ino: number, want: number): boolean {
    // The bits for others can allow what those of the unknown caller's class deny.
    if (caller.uid === NO_ID) return false;

    const lock = op.lockInode(ino, MODE_READ);
    const creds = { uid: caller.uid, gid: caller.gid, groups: () => this.callers.groups(caller) };
    return permits(this.inodes.read(lock, ino), this.acls.access(lock, ino), creds, want)
      || this.callers.capable(caller, CAP_DAC_OVERRIDE)
      || (want === MAY_READ && this.callers.capable(caller, CAP_DAC_READ_SEARCH));
  }
}
