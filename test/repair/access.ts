/**
 * What users may do with the files of a manifest, by the access check of acl(5). It shares no code
 * with the product.
 */
import { ROOT_INO } from '../../host/core/format.js';
import type { Contents, FileState } from './oracle.js';

export const UIDS = [1001, 1002, 1003];
export const GIDS = [2001, 2002];
export const [ACCESS_ACL, DEFAULT_ACL] = ['system.posix_acl_access', 'system.posix_acl_default'];
export const TAG = { owner: 1, user: 2, owningGroup: 4, group: 8, mask: 16, other: 32 };
export type AclEntry = [tag: number, perm: number, id?: number];

const SEARCH = 1;
/** An owner can change the mode, and so has every right. */
const OWNS = 0o17;
const SET_ID = 0o6000;
const SYMLINK = 0o12;
const USERS = [...UIDS, 1999].flatMap((uid) => [...GIDS, 2999].map((gid) => ({ uid, gid })));
type User = (typeof USERS)[number];

export function aclValue(entries: AclEntry[]): Buffer {
  const value = Buffer.alloc(4 + 8 * entries.length);
  value.writeUInt32LE(2);
  for (const [i, [tag, perm, id = 0xffffffff]] of entries.entries()) {
    value.writeUInt32LE(tag | perm << 16, 4 + 8 * i);
    value.writeUInt32LE(id, 8 + 8 * i);
  }
  return value;
}

function rightsOn(f: FileState, { uid, gid }: User): number {
  if (f.uid === uid) return OWNS;
  const acl = Buffer.from(f.xattrs.get(ACCESS_ACL) ?? '', 'latin1');
  const mask = f.mode >> 3 & 7;
  // Linux skips the ACL if the mask is empty.
  if (acl.length === 0 || mask === 0) return f.gid === gid ? mask : f.mode & 7;
  const perms = (tag: number, id?: number): number[] =>
    Array.from({ length: (acl.length - 4) / 8 }, (_, i) => 4 + 8 * i)
      .filter((o) => acl.readUInt16LE(o) === tag && (id ?? acl.readUInt32LE(o + 4))
        === acl.readUInt32LE(o + 4)).map((o) => acl.readUInt16LE(o + 2));
  const groups = [...f.gid === gid ? perms(TAG.owningGroup) : [], ...perms(TAG.group, gid)];
  const matching = [perms(TAG.user, uid), groups].find((list) => list.length > 0);
  return matching === undefined ? perms(TAG.other)[0] ?? 0
    : matching.reduce((a, b) => a | b) & (perms(TAG.mask)[0] ?? 7);
}

/** The rights of a user, who also needs search permission along one of the paths. */
function rightsIn({ files }: Contents, user: User): (ino: number) => number {
  const known = new Map<number, number>();
  const rights = (ino: number): number => {
    const f = files.get(ino);
    if (f === undefined || known.has(ino)) return known.get(ino) ?? 0;
    known.set(ino, 0);
    if (ino === ROOT_INO || f.links.some(({ dir }) => (rights(dir) & SEARCH) !== 0)) {
      known.set(ino, rightsOn(f, user));
    }
    return known.get(ino) ?? 0;
  };
  return rights;
}

/** The inodes that grant a user a permission that they did not grant before, with an example. */
export function widerAccess(before: Contents, after: Contents): Map<number, string> {
  const wider = new Map<number, string>();
  for (const user of USERS) {
    const [had, has] = [rightsIn(before, user), rightsIn(after, user)];
    for (const [ino, now] of after.files) {
      if (now.mode >> 12 === SYMLINK || has(ino) === 0) continue;
      const [old, who] = [before.files.get(ino), `${user.uid}:${user.gid}`];
      if ((has(ino) & ~had(ino)) !== 0) wider.set(ino, `gives ${who} more access`);
      const keptIds = old?.uid === now.uid && old.gid === now.gid ? old.mode : 0;
      if ((now.mode & SET_ID & ~keptIds) !== 0) wider.set(ino, 'has a new set-id bit');
      if (now.uid !== user.uid && now.xattrs.get(DEFAULT_ACL) !== old?.xattrs.get(DEFAULT_ACL)) {
        wider.set(ino, `is open to ${who} with another default ACL`);
      }
    }
  }
  return wider;
}
