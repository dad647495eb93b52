/**
 * What a mode and an ACL grant to each *class*: the users that one ACL entry, or the group or other
 * bits of the mode, applies to.
 *
 * Invariant: group membership is unknown, so a class has a right only if each possible member has.
 */
import type { Acl, AclEntry } from '../../core/acl.js';
import {
  ACL_GROUP, ACL_GROUP_OBJ, ACL_MASK, ACL_NO_ID, ACL_OTHER, ACL_USER, ACL_USER_OBJ, decodeAcl,
} from '../../core/acl.js';
import type { Protection } from './user/rights.js';
import { ALL, READ } from './user/rights.js';

export const RWX = 0o7;
const READ_BITS = 0o444;
const OWNER_SHIFT = 6;
const GROUP_SHIFT = 3;

/** What the classes of a protection have, within the mask. */
export interface Grants {
  owner: number;
  users: Map<number, number>;
  groups: Map<number, number>;
  other: number;
}

function entriesOfMode(mode: number): Acl {
  return [
    { tag: ACL_USER_OBJ, perm: (mode >> OWNER_SHIFT) & RWX, id: ACL_NO_ID },
    { tag: ACL_GROUP_OBJ, perm: (mode >> GROUP_SHIFT) & RWX, id: ACL_NO_ID },
    { tag: ACL_OTHER, perm: mode & RWX, id: ACL_NO_ID },
  ];
}

/** The entries that decide. A malformed ACL grants nothing. */
export function entriesOf({ mode, acl }: Protection): Acl {
  const entries = acl === null ? [] : decodeAcl(acl);
  if (entries === null) return entriesOfMode(mode & (RWX << OWNER_SHIFT));

  // Linux ignores an ACL if the group bits of the mode are 0.
  const applies = entries.some(({ tag }) => tag === ACL_MASK) && (mode & RWX << GROUP_SHIFT) !== 0;
  return applies ? entries : entriesOfMode(mode);
}

export function grantsOf(protection: Protection): Grants {
  const entries = entriesOf(protection);
  const mask = entries.find(({ tag }) => tag === ACL_MASK)?.perm ?? RWX;
  const grants: Grants = { owner: protection.uid, users: new Map(), groups: new Map(), other: 0 };
  for (const { tag, id, perm } of entries) {
    const gid = tag === ACL_GROUP ? id : protection.gid;
    if (tag === ACL_OTHER) {
      grants.other = perm;
    } else if (tag === ACL_USER && !grants.users.has(id)) {
      grants.users.set(id, perm & mask);
    } else if (tag === ACL_GROUP || tag === ACL_GROUP_OBJ) {
      grants.groups.set(gid, (grants.groups.get(gid) ?? 0) | (perm & mask));
    }
  }
  return grants;
}

/** The rights that all entries have in common, apart from those for the excluded ids. */
function common(entries: ReadonlyMap<number, number>, excluded?: ReadonlyMap<number, number>):
number {
  let rights = RWX;
  for (const [id, perm] of entries) if (excluded?.has(id) !== true) rights &= perm;
  return rights;
}

export function leastOfUser(uid: number, later: Grants): number {
  if (uid === later.owner) return RWX;
  return later.users.get(uid) ?? later.other & common(later.groups);
}

/** What `later` gives to every member of a class of `shown`. */
export function leastOfClass({ tag, id }: AclEntry, gid: number, shown: Grants, later: Grants):
number {
  if (tag === ACL_USER) return leastOfUser(id, later);

  // The named users of `shown` are in classes of their own, and so are its groups.
  const ofUsers = common(later.users, shown.users);
  if (tag === ACL_OTHER) return ofUsers & later.other & common(later.groups, shown.groups);

  const ofGroup = later.groups.get(tag === ACL_GROUP ? id : gid);
  return ofUsers & (ofGroup ?? later.other & common(later.groups));
}

export const isClass = ({ tag }: AclEntry): boolean => tag !== ACL_USER_OBJ && tag !== ACL_MASK;

/** Whether some user may have gained the right to read or search. */
export function mayGrantMore(after: Protection, before: Protection): boolean {
  const own = grantsOf(after);
  const earlier = grantsOf(before);
  if (after.windowsAcl?.toString('hex') !== before.windowsAcl?.toString('hex')) return true;
  return after.uid !== before.uid || entriesOf(after).filter(isClass).some((entry) =>
    (entry.perm & ALL & ~leastOfClass(entry, after.gid, own, earlier)) !== 0);
}

/** What in `after` shows contents that had `before` to another user; null if nothing does. */
export function exposureOf(after: Protection, before: Protection): 'owner' | 'permissions' | null {
  if ((leastOfUser(after.uid, grantsOf(before)) & READ) === 0) return 'owner';

  // Executing a file shows nothing new to those who could read it.
  const mode = before.mode | (before.mode & READ_BITS) >> 2;
  return mayGrantMore(after, { ...before, uid: after.uid, mode }) ? 'permissions' : null;
}
