/**
 * Narrows an owner, mode and ACL to what later ones still allow, for all users at once.
 *
 * A *class* is the set of users that one ACL entry, or the group or other bits of a mode, applies
 * to. Group membership is unknown here, so a class keeps a right only if every possible member has
 * it. Rights are those of `restore/user/rights.ts`: an owner has all.
 *
 * Invariants
 *   - the kernel grants nobody more under the result than under any of the inputs
 *   - a directory that may not be searched may not be listed, as in `restore`
 *   - a file that may not be read may not be executed, because NFS lets an executor read it
 *   - the result has an ACL if the input has one. The kernel asks for the mode and the ACL
 *     separately, and without an ACL it would give the mask's rights to the owning group.
 *   - Samba checks no Windows ACL of the directories on a path, so the mode enforces a later one
 *   - a Windows ACL keeps its stored bytes only beside the stored owner, mode and ACL. Samba then
 *     checks its hash as in the volume, and ignores an ACL that a chown or setfacl has outdated.
 */
import { isDeepStrictEqual } from 'node:util';
import type { AclEntry } from '../../core/acl.js';
import { ACL_MASK, encodeAcl, modeOf } from '../../core/acl.js';
import type { Grants } from '../restore/grants.js';
import { RWX, entriesOf, grantsOf, isClass, leastOfClass, leastOfUser } from '../restore/grants.js';
import type { Protection } from '../restore/user/rights.js';
import { ALL, READ, SEARCH, protectionKey } from '../restore/user/rights.js';
import { typeOf } from '../volume/file_type.js';
import { intersect } from './windows_acl.js';

const ROOT_UID = 0;

/** What limits the access to an inode besides its own protection. */
export interface Limits {
  /** Of the inode at later times, and of the inodes that took its path. */
  states: readonly Protection[];
  /** Of directories that a user must be able to search. */
  gates: readonly Protection[];
}

export interface Narrowed extends Protection {
  /** The entry or its path has had another owner since. */
  hasLaterOwner?: boolean;
}

/** @param allowed the most that a class may keep */
function restrict(shown: Protection, allowed: (entry: AclEntry) => number): Protection {
  const isDirectory = typeOf(shown) === 'directory';
  const keep = (entry: AclEntry): number => {
    const rights = entry.perm & allowed(entry);
    if ((rights & (isDirectory ? SEARCH : READ)) === 0) return 0;

    // Bits that give no access in a read-only view stay, so that a copy gets them.
    const lacksNothing = !isDirectory || (entry.perm & ALL) === (rights & ALL);
    return lacksNothing ? entry.perm : rights;
  };

  const before = entriesOf(shown);
  const after = before.map((entry) => (isClass(entry) ? { ...entry, perm: keep(entry) } : entry));
  const isClosed = after.every((entry) => !isClass(entry) || entry.perm === 0);
  const entries = after.map((entry) =>
    (isClosed && entry.tag === ACL_MASK ? { ...entry, perm: 0 } : entry));

  return { ...shown, mode: modeOf(entries, shown.mode),
    acl: shown.acl && Buffer.from(encodeAcl(entries)) };
}

export function onlyOwner(shown: Protection): Protection {
  return restrict(shown, () => 0);
}

export function onlyRoot(shown: Protection): Protection {
  return { ...onlyOwner(shown), uid: ROOT_UID, windowsAcl: shown.windowsAcl && intersect([]) };
}

/** Leaves the entry to its owner if its Windows ACL cannot express the limits. */
function narrowWindowsAcl(shown: Protection, { states, gates }: Limits): Protection {
  const acls = [shown, ...states].flatMap(({ windowsAcl }) => windowsAcl ?? []);
  const windowsAcl = acls.length === 0 ? undefined : intersect(acls);

  const isExact = windowsAcl === undefined || (acls.length > states.length &&
    (typeOf(shown) !== 'directory' || windowsAcl.equals(intersect(acls.slice(0, 1)))));
  const isOpen = isExact && gates.every((gate) => gate.windowsAcl === undefined);
  return { ...isOpen ? shown : onlyOwner(shown), windowsAcl };
}

/** Root replaces the owner after a chown, or if the owner may not search one of the gates. */
export function narrow(shown: Protection, limits: Limits): Narrowed {
  const own = grantsOf(shown);
  const states = limits.states.map(grantsOf);
  const gates = limits.gates.map(grantsOf);

  const narrowed = restrict(narrowWindowsAcl(shown, limits), (entry) => {
    const least = (later: Grants): number => leastOfClass(entry, shown.gid, own, later);
    if (gates.some((gate) => (least(gate) & SEARCH) === 0)) return 0;
    return states.reduce((rights, state) => rights & least(state), RWX);
  });

  const hasLaterOwner = states.some(({ owner }) => owner !== shown.uid);
  if (hasLaterOwner || gates.some((gate) => (leastOfUser(shown.uid, gate) & SEARCH) === 0)) {
    return { ...narrowed, uid: ROOT_UID, hasLaterOwner };
  }

  const keepsStoredAcl = shown.windowsAcl !== undefined &&
    limits.states.every((state) => protectionKey(state) === protectionKey(shown)) &&
    isDeepStrictEqual(grantsOf(narrowed), own);
  return keepsStoredAcl ? shown : narrowed;
}
