/**
 * A file without a copy can come back in an older version, or as the file that had its name. That
 * one may have been in a private directory, whose path other users can enter by now.
 *
 * Invariant: such a file keeps its permissions only if each directory that restricted access to it
 * has a counterpart with the same permissions on the new path.
 */
import type { InodeLine } from '../catalogue/line.js';
import { ACCESS_ACL, permissionsOf } from '../catalogue/records.js';
import { unless } from './directory.js';
import { ownerOnly } from './older_access.js';
import type { Level } from './tree_rules.js';
import type { Leaf } from './versions.js';

/** @param line what the directory gets if the tree writer sets its attributes */
async function finalPermissions({ directory: { file }, isOurs }: Level,
  line: InodeLine | undefined): Promise<string> {
  if (isOurs && line !== undefined) return permissionsOf(line);

  const name = Buffer.from(ACCESS_ACL);
  const { mode, uid, gid } = await file.inode();
  const value = await unless(file.getXattr(name), 'ENODATA', 'EOPNOTSUPP');
  return permissionsOf({ mode: Number(mode), uid: Number(uid), gid: Number(gid),
    xattrs: value == null ? [] : [{ name, value }] });
}

/** @param lines of the directories that the walk has entered */
export async function withFormerAccess(leaf: Leaf, level: Level,
  lines: WeakMap<Level, InodeLine>): Promise<Leaf> {
  // Its other names can be in any directory, and all of them share one mode.
  if (leaf.nlink > 1) return ownerOnly(leaf);

  const present = new Set<string>();
  for (let at: Level | null = level; at !== null; at = at.parent) {
    present.add(await finalPermissions(at, lines.get(at)));
  }
  return leaf.barriers.every((permissions) => present.has(permissions)) ? leaf : ownerOnly(leaf);
}
