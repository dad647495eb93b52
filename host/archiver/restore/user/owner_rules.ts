/**
 * What a user's `restore` may create and replace. Each new entry belongs to that user, who can
 * give it neither another owner nor every group.
 *
 * Invariants
 *   - no file of another user is replaced, in any destination
 *   - in place, no path gets another owner, except a directory that root had shared with the user
 *   - in place, no group but root's loses access
 *   - these rules prevent accidents; only the kernel stops a user from doing the same with `mv`
 */
import type { InodeLine } from '../../catalogue/line.js';
import { typeOf } from '../../volume/file_type.js';
import { unless } from '../directory.js';
import { Problem } from '../report.js';
import type { TreeDirectory, TreeFile } from '../tree.js';
import { looksUnfinished } from '../tree.js';
import { ACCESS_ACL, READ, SEARCH, WINDOWS_ACL, WRITE, archivedProtection, grants }
  from './rights.js';
import type { UserAccess } from './user_access.js';

const SETGID = 0o2000;
const STICKY = 0o1000;
const GROUP_AND_OTHERS = 0o077;

const notYours = (uid: number | bigint): Problem => new Problem('denied',
  `it belongs to uid ${uid}, so you may not write over it; use --to for another destination`);

/** Whether some user would lose access if the inode got another group. */
function needsGroup(inode: InodeLine): boolean {
  const { mode, gid, acl } = archivedProtection(inode);
  // With an ACL, the group bits are its mask.
  if (gid === 0 && acl === null) return false;
  return ((mode >> 3) & 0o7) !== (mode & 0o7);
}

/** Only root can set a Windows ACL, and Samba goes by the mode of an entry that has lost it. */
export async function withoutWindowsAcl(file: TreeFile, inode: InodeLine): Promise<InodeLine> {
  if (archivedProtection(inode).windowsAcl === undefined) return inode;

  const isKept = await unless(file.getXattr(WINDOWS_ACL), 'EOPNOTSUPP') !== null;
  const omitted = isKept ? [WINDOWS_ACL] : [WINDOWS_ACL, ACCESS_ACL];
  return { ...inode, mode: isKept ? inode.mode : inode.mode & ~GROUP_AND_OTHERS,
    xattrs: inode.xattrs.filter(({ name }) => !omitted.includes(name.toString())) };
}

export class OwnerRules {
  constructor(private readonly access: UserAccess) {}

  /** @throws Problem */
  async mayReplace(old: TreeFile): Promise<boolean> {
    const { uid } = await old.inode();
    if (Number(uid) !== this.access.user.uid) throw notYours(uid);
    return true;
  }

  /** See `TreeRules`. */
  async whyNotInPlace(inode: InodeLine, parent: TreeDirectory, old: TreeFile | null,
    isKept: boolean): Promise<Problem | null> {
    const { user } = this.access;
    const stat = await old?.inode();
    if (stat !== undefined && Number(stat.uid) !== user.uid) return notYours(stat.uid);

    const isDirectory = typeOf(inode) === 'directory';
    const advice = `use --to for a copy${isDirectory ? ' of it and its contents' : ''}`;
    if (stat === undefined || looksUnfinished({ mode: Number(stat.mode) })) {
      const owner = await this.access.lastOwner(inode);
      // The owner of a sticky directory or a drop box would gain access to others' entries.
      const isShared = isDirectory && owner === 0 && inode.uid === 0 &&
        (inode.mode & STICKY) === 0 &&
        [READ, WRITE, SEARCH].every((bit) => grants(user, archivedProtection(inode), bit));
      if (owner !== user.uid && !isShared) {
        return new Problem('denied',
          `it belonged to uid ${owner}; ask its owner or root to restore this path, or ${advice}`);
      }
    }

    if (user.groups.includes(inode.gid) || !needsGroup(inode)) return null;

    const { gid, mode } = isKept && stat !== undefined ? stat : await parent.file.inode();
    const getsGroup = Number(gid) === inode.gid && (isKept || (Number(mode) & SETGID) !== 0);
    return getsGroup ? null : new Problem('denied', `you are not in its group ${inode.gid}, so `
      + `other users would lose access; ask root to restore it, or ${advice}`);
  }
}
