/**
 * Restricts access to the inodes whose permissions a repair cannot prove.
 *
 *   in doubt                   the lost change may have been   afterwards
 *   the inode item             chown or chmod                  root's, and closed to all others
 *   an ACL, or a name          a denying entry, or a move      closed to all but its owner
 *                              into a private directory
 *
 * The group bits of a file with an ACL are its mask, so clearing them also disables every named
 * entry. The entries stay, and a chmod enables them again. A closed directory also hides the files
 * that are created without its lost default ACL.
 *
 * Invariant: a restriction only clears permission bits, and only root gains ownership.
 */
import { chmodAcl, decodeAcl, encodeAcl } from '../../core/acl.js';
import { DT_DIR, DT_LNK } from '../../core/format.js';
import type { Inode } from '../../core/format.js';
import { assert } from '../../observe/errors.js';
import type { Plan } from './plan.js';
import type { Stored } from './version.js';
import { valueOfParts } from './xattrs.js';
import type { Xattrs } from './xattrs.js';

export const ACCESS_ACL = 'system.posix_acl_access';
const DEFAULT_ACL = 'system.posix_acl_default';
const CAPABILITIES = 'security.capability';
export const ACCESS_XATTRS = [ACCESS_ACL, DEFAULT_ACL, CAPABILITIES];
/** The permissions of the group and of others. */
export const OTHERS = 0o077;
const SET_ID = 0o6000;

/** Keeps the ACL's owner, mask and other entries equal to the mode. */
function chmodParts({ edits }: Plan, parts: readonly Stored[], mode: number): void {
  const old = valueOfParts(parts);
  const acl = decodeAcl(old);
  if (acl === null || acl.length === 0) return;
  const value = encodeAcl(chmodAcl(acl, mode));
  assert(value.length === old.length, 'a chmod keeps the size of an ACL');
  if (old.equals(value)) return;
  const stored = Buffer.concat(parts.map((part) => part.value));
  stored.set(value, stored.length - value.length);
  let at = 0;
  for (const part of parts) {
    const next = Uint8Array.from(stored.subarray(at, at += part.value.length));
    edits.replace(part, { id: part.id, seq: edits.seq, value: next });
  }
}

/** @returns the owner and mode that give nobody more access than before the damage */
export function restrictAccess(plan: Plan, ino: number, inode: Inode, dt: number, xattrs: Xattrs):
    Pick<Inode, 'uid' | 'mode'> {
  const { losses, edits } = plan;
  const isOutdated = losses.has(ino, 'outdated');
  const isClosed = isOutdated || losses.has(ino, 'attributes') || plan.misplaced.has(ino)
    || plan.doubtsXattr(ino, ACCESS_ACL) || (dt === DT_DIR && plan.doubtsXattr(ino, DEFAULT_ACL));
  if (dt === DT_LNK) return { uid: inode.uid, mode: inode.mode };
  if (isOutdated || plan.doubtsXattr(ino, CAPABILITIES)) {
    for (const part of xattrs.get(CAPABILITIES) ?? []) edits.replace(part, undefined);
  }
  if (!isClosed) return { uid: inode.uid, mode: inode.mode };
  const uid = isOutdated ? 0 : inode.uid;
  const mode = inode.mode & ~(OTHERS | (isOutdated ? SET_ID : 0));
  if ((uid !== inode.uid || mode !== inode.mode) && !losses.restricted.has(ino)) {
    assert(losses.kinds.has(ino), 'the report lists every inode that is restricted');
    losses.restricted.set(ino, { uid: inode.uid, gid: inode.gid, mode: inode.mode & 0o7777 });
  }
  const acl = xattrs.get(ACCESS_ACL);
  if (acl !== undefined) chmodParts(plan, acl, mode);
  return { uid, mode };
}
