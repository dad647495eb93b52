/**
 * POSIX access control lists: their stored form and their interaction with mode bits.
 *
 * An ACL is stored and exchanged in the form of the kernel's xattrs, little endian:
 *
 *  ╒══════════╤═══════════════════════════════════╤═══
 *  │version  4│ entry: tag 2 │ permissions 2 │ id 4│ ...
 *  ╘══════════╧═══════════════════════════════════╧═══
 *
 * Entries have a fixed order: owner, named users, group, named groups, mask, others. Only named
 * entries have an id; the others store all ones. Named entries require a mask. An ACL without named
 * entries or a mask can be expressed by the nine mode bits and is called equivalent. If a file has
 * a mask, the group bits of its mode are that mask: changing one changes the other.
 *
 * Everything here is a pure function; `fs/acl_xattr.ts` keeps ACLs in items.
 * Source: xattr.md 7.
 */

export const ACL_USER_OBJ = 1;
export const ACL_USER = 2;
export const ACL_GROUP_OBJ = 4;
export const ACL_GROUP = 8;
export const ACL_MASK = 16;
export const ACL_OTHER = 32;

const VERSION = 2;
const HEADER_BYTES = 4;
const ENTRY_BYTES = 8;
/** Id of entries that have none; not valid for those that need one. */
export const ACL_NO_ID = 0xffffffff;
const RWX = 7;
const RWX_ALL = 0o777;
const USER_SHIFT = 6;
const GROUP_SHIFT = 3;

/** The tags in order, each with its maximum number of entries. */
const ORDER: readonly (readonly [tag: number, max: number])[] = [
  [ACL_USER_OBJ, 1], [ACL_USER, Infinity], [ACL_GROUP_OBJ, 1], [ACL_GROUP, Infinity],
  [ACL_MASK, 1], [ACL_OTHER, 1],
];

export interface AclEntry {
  tag: number;
  /** 4 read, 2 write, 1 execute or search. */
  perm: number;
  /** Of ACL_USER and ACL_GROUP, in the initial user namespace; else ACL_NO_ID. */
  id: number;
}

export type Acl = AclEntry[];

function isNamed(tag: number): boolean {
  return tag === ACL_USER || tag === ACL_GROUP;
}

/**
 * Decodes and validates the stored form.
 * @returns the entries, none for a value that is only a header; null for a malformed value
 */
export function decodeAcl(value: Uint8Array): Acl | null {
  const body = value.length - HEADER_BYTES;
  if (body < 0 || body % ENTRY_BYTES !== 0) return null;
  const v = new DataView(value.buffer, value.byteOffset, value.length);
  if (v.getUint32(0, true) !== VERSION) return null;
  const acl: Acl = [];
  for (let o = HEADER_BYTES; o < value.length; o += ENTRY_BYTES) {
    const tag = v.getUint16(o, true);
    const id = isNamed(tag) ? v.getUint32(o + 4, true) : ACL_NO_ID;
    acl.push({ tag, perm: v.getUint16(o + 2, true), id });
  }
  return acl.length === 0 || isValid(acl) ? acl : null;
}

/** Encodes entries as the kernel does. */
export function encodeAcl(acl: Acl): Uint8Array {
  const value = new Uint8Array(HEADER_BYTES + acl.length * ENTRY_BYTES);
  const v = new DataView(value.buffer);
  v.setUint32(0, VERSION, true);
  acl.forEach((e, i) => {
    const o = HEADER_BYTES + i * ENTRY_BYTES;
    v.setUint16(o, e.tag, true);
    v.setUint16(o + 2, e.perm, true);
    v.setUint32(o + 4, e.id, true);
  });
  return value;
}

/** Checks tag order and counts, permissions, ids, and that named entries have a mask. */
function isValid(acl: Acl): boolean {
  let at = 0;
  let ofTag = 0;
  for (const e of acl) {
    while (at < ORDER.length && ORDER[at]?.[0] !== e.tag) {
      at += 1;
      ofTag = 0;
    }
    ofTag += 1;
    if (ofTag > (ORDER[at]?.[1] ?? 0) || (e.perm & ~RWX) !== 0) return false;
    if (isNamed(e.tag) && e.id === ACL_NO_ID) return false;
  }
  const has = (tag: number): boolean => acl.some((e) => e.tag === tag);
  return has(ACL_USER_OBJ) && has(ACL_GROUP_OBJ) && has(ACL_OTHER) &&
    (has(ACL_MASK) || !acl.some((e) => isNamed(e.tag)));
}

/** `mode` with its nine permission bits taken from the ACL; all other bits are kept. */
export function modeOf(acl: Acl, mode: number): number {
  const bits = permOf(acl, ACL_USER_OBJ) << USER_SHIFT |
    groupEntry(acl).perm << GROUP_SHIFT | permOf(acl, ACL_OTHER);
  return (mode & ~RWX_ALL) | bits;
}

/** Whether the mode bits fully express the ACL. */
export function isEquivalent(acl: Acl): boolean {
  return acl.every((e) => !isNamed(e.tag) && e.tag !== ACL_MASK);
}

/** The access ACL after chmod: owner, mask (or group) and others from the mode. */
export function chmodAcl(acl: Acl, mode: number): Acl {
  const group = groupEntry(acl);
  return acl.map((e) => {
    if (e.tag === ACL_USER_OBJ) return { ...e, perm: (mode >> USER_SHIFT) & RWX };
    if (e === group) return { ...e, perm: (mode >> GROUP_SHIFT) & RWX };
    return e.tag === ACL_OTHER ? { ...e, perm: mode & RWX } : e;
  });
}

/**
 * What a new inode inherits from its directory's default ACL.
 * @returns its access ACL, in which each class has the permissions granted by both the default ACL
 *          and the requested mode; and the matching mode
 */
export function inheritAcl(def: Acl, mode: number): { access: Acl; mode: number } {
  const access = chmodAcl(def, modeOf(def, mode) & mode);
  return { access, mode: modeOf(access, mode) };
}

function permOf(acl: Acl, tag: number): number {
  return acl.find((e) => e.tag === tag)?.perm ?? 0;
}

/** The entry that the mode's group bits stand for. */
function groupEntry(acl: Acl): AclEntry {
  return acl.find((e) => e.tag === ACL_MASK) ?? acl.find((e) => e.tag === ACL_GROUP_OBJ) ??
    { tag: ACL_GROUP_OBJ, perm: 0, id: ACL_NO_ID };
}
