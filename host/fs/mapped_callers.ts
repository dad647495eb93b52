/**
 * Protects the archive manager from the users of idmapped mounts (the mount option `idmap`).
 *
 * Through such a mount, a container's root creates and owns files as uid 0. So uid 0 in an inode or
 * in a request proves no privilege, and the caller's own credentials have to.
 *
 * Invariants
 *   - only a caller with CAP_SYS_ADMIN stages through the reserves
 *   - a caller that may be using a mapped root cannot look up the state directory. Its owner
 *     can read the policy and delete the ledgers.
 *   - the kernel does not cache that name, so that every caller is checked
 *
 * Spec: fuse.md 6.1.
 */
import { ROOT_INO } from '../core/constants.js';
import { O_NOATIME } from '../env/arch.js';
import { CAP_SYS_ADMIN } from '../env/os/caps.js';
import { STATE_DIR } from '../observe/archive/state_dir.js';
import { errnoError } from '../observe/errors.js';
import type { Callers } from './permission.js';
import type { Caller, EntryOut, Name } from './vfs.js';
import { nameEquals } from './vfs.js';

const STATE_NAME = Buffer.from(STATE_DIR);

/** The open flags for `isStagingFile`: without the stager's mark, unless the caller may stage. */
export function stagingFlags(callers: Callers, caller: Caller, openFlags: number): number {
  if (callers.mayUseMappedRoot === undefined || (openFlags & O_NOATIME) === 0) return openFlags;

  // A file handle has more than the 32 bits that bitwise operators keep.
  return callers.capable(caller, CAP_SYS_ADMIN) ? openFlags : openFlags - O_NOATIME;
}

/**
 * Every path to a name begins with its lookup, also one to create or replace it. The kernel also
 * caches the reply to MKDIR. @throws EACCES
 */
export function guardLookup(callers: Callers, caller: Caller, dir: number, name: Name,
  out: EntryOut): void {
  if (callers.mayUseMappedRoot === undefined || dir !== ROOT_INO) return;
  if (!nameEquals(name, STATE_NAME)) return;

  out.entryCacheable = false;
  if (caller.uid !== 0 && callers.mayUseMappedRoot(caller)) throw errnoError('EACCES');
}
