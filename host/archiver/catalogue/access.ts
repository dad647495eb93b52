/**
 * What a user may learn from the catalogue. `restore/user/user_access.ts` has the rules.
 *
 * Invariants, for every reader that acts for a user
 *   - a path is looked up only if each directory above it, from the root on, allows `search`
 *   - the entries of a directory are shown or counted only if it also allows `list`
 *   - those directories are judged by their lines at a time when they had the entry
 *   - a path that is denied gives the same result as one that has never existed
 */
import type { InodeLine } from './line.js';

/** `search` is x and `list` is r and x, on a directory. `read` is r: contents and xattrs. */
export type Permission = 'search' | 'list' | 'read';

export interface Access {
  /**
   * Judges one inode, without the directories above it.
   * @param inode with its xattrs, which hold the ACL
   * @param path its names from the root at the time of that line; empty for the root
   * @param part the position of the part in which it has that path, and whose entries are used
   */
  allows(permission: Permission, inode: InodeLine, path: readonly Buffer[], part: number):
  Promise<boolean>;
  /** Whether a directory may be another user's unfinished restore, which hides no earlier one. */
  isUnfinishedOfOther?(inode: InodeLine): boolean;
}
