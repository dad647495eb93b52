/**
 * Gives an inode the attributes of its catalogue line.
 *
 * The order matters: chown clears the setuid bits and file capabilities, an ACL changes the mode,
 * every change moves ctime, and retention forbids all further changes.
 *
 * Invariants
 *   - an attribute that cannot be set is reported and does not stop the others
 *   - a file never gets a setuid or setgid bit without its owner
 */
import { timestampOf } from '../../api/file.js';
import { publicError } from '../../observe/errors.js';
import type { InodeLine } from '../catalogue/line.js';
import { xattrMap } from '../catalogue/records.js';
import { isCopiedByRecovery, isManagerXattr } from '../state/record.js';
import { typeOf } from '../volume/file_type.js';
import { ACLS } from '../volume/row.js';
import { unless } from './directory.js';
import type { TreeFile, TreeStat } from './tree.js';

const SET_ID_BITS = 0o6000;
/** The system sets the other xattrs by itself, for example the labels of SELinux. */
const REMOVABLE = /^(user\.|trusted\.|scoutfs\.|system\.posix_acl_|security\.capability$)/;

/**
 * Which xattrs a destination gets. Only a `recovery` gets pins and stage requests: a restored copy
 * would add them without a check of the limits.
 */
export type XattrScope = 'portable' | 'scoutfs' | 'recovery';

function isInScope(name: string, scope: XattrScope): boolean {
  if (scope === 'portable') return !name.startsWith('scoutfs.');
  return !isManagerXattr(name) || (scope === 'recovery' && isCopiedByRecovery(name));
}

/** Runs one step and reports its failure. @returns whether it succeeded */
export type Attempt = (what: string, step: Promise<unknown>) => Promise<boolean>;

export const hasOwnerOf = ({ uid, gid }: TreeStat, inode: InodeLine): boolean =>
  Number(uid) === inode.uid && Number(gid) === inode.gid;

export const hasPermissionsOf = ({ mode }: TreeStat, inode: Pick<InodeLine, 'mode'>): boolean =>
  (Number(mode) & 0o777) === (inode.mode & 0o777);

/** Removes what a new inode has inherited from the default ACL of its directory. */
export async function removeAcls(file: TreeFile): Promise<void> {
  for (const name of ACLS) await unless(file.removeXattr(name), 'EOPNOTSUPP', 'EACCES');
}

/** The xattrs of a line that a destination gets, by names with one character per byte. */
export function restoredXattrs(inode: InodeLine, scope: XattrScope): Map<string, Buffer> {
  return new Map([...xattrMap(inode)].filter(([name]) => isInScope(name, scope)));
}

/** The xattrs that an inode has got since its line. */
export async function extraXattrs(file: TreeFile, inode: InodeLine, scope: XattrScope):
Promise<Buffer[]> {
  if (inode.incomplete === true) return [];
  const names = await unless(file.listXattrs(), 'EOPNOTSUPP', 'E2BIG') ?? [];
  if (scope !== 'portable' && (file.mode !== 'path' || inode.listsHidden === true)) {
    for await (const name of file.hiddenXattrs()) names.push(name);
  }
  const wanted = xattrMap(inode);
  return names.filter((name) => {
    const text = name.toString('latin1');
    return REMOVABLE.test(text) && isInScope(text, scope) && !wanted.has(text);
  });
}

/** Whether an inode has the attributes of a line, apart from atime, ctime and crtime. */
export async function hasAttributes(file: TreeFile, stat: TreeStat, inode: InodeLine,
  scope: XattrScope): Promise<boolean> {
  if (!hasOwnerOf(stat, inode) || stat.mtimeNs !== inode.mtime ||
    (typeOf(inode) !== 'symlink' && Number(stat.mode) !== inode.mode)) return false;
  if (scope !== 'portable' && file.mode !== 'path') {
    const { projectId = 0n, retention = false } = await file.attributes();
    if (projectId !== inode.project || (inode.retention && !retention)) return false;
  }
  for (const [name, value] of restoredXattrs(inode, scope)) {
    const own = await unless(file.getXattr(Buffer.from(name, 'latin1')), 'EOPNOTSUPP');
    if (own?.equals(value) !== true) return false;
  }
  return (await extraXattrs(file, inode, scope)).length === 0;
}

/** exFAT and mounted buckets accept chown and chmod, and keep the values of their mount options. */
async function confirm(change: Promise<void>, file: TreeFile, isKept: (stat: TreeStat) => boolean):
Promise<void> {
  await change;
  if (!isKept(await file.inode())) throw publicError('EOPNOTSUPP', 'the destination ignores it');
}

/**
 * Owner, atime, mtime, xattrs and mode. The mode comes last: it marks a directory as finished.
 * @param readsBack whether to check that the owner and the permissions were stored
 */
export async function setPosixAttributes(file: TreeFile, inode: InodeLine, scope: XattrScope,
  attempt: Attempt, readsBack = false): Promise<void> {
  const checked = (change: Promise<void>, isKept: (stat: TreeStat) => boolean): Promise<void> =>
    (readsBack ? confirm(change, file, isKept) : change);

  const isOwned = await attempt('owner',
    checked(file.chown(inode.uid, inode.gid), (stat) => hasOwnerOf(stat, inode)));
  await attempt('times', file.setTimes(inode.atime, inode.mtime));
  for (const [text, value] of restoredXattrs(inode, scope)) {
    const name = Buffer.from(text, 'latin1');
    await attempt(`xattr ${name.toString()}`, file.setXattr(name, value));
  }
  if (typeOf(inode) !== 'symlink') {
    const mode = inode.mode & 0o7777 & (isOwned ? ~0 : ~SET_ID_BITS);
    await attempt('mode', checked(file.chmod(mode), (stat) => hasPermissionsOf(stat, inode)));
  }
}

/** A new inode inherits the project id of its directory. */
export async function setProject(file: TreeFile, inode: InodeLine, inherited: bigint | null,
  attempt: Attempt): Promise<void> {
  if (inode.project === inherited) return;
  const step = file.setAttributes({ projectId: inode.project });
  // A volume of format 1 has no project ids, and only root can set them.
  await attempt('project id', inode.project === 0n ? unless(step, 'EOPNOTSUPP') : step);
}

/** Makes a file changeable, so that it can get another name. */
export async function clearRetention(file: TreeFile): Promise<void> {
  await unless(file.setAttributes({ retention: false }), 'EOPNOTSUPP');
}

/** The last change to a file or directory on scoutfs. */
export async function seal(file: TreeFile, inode: InodeLine, withTimes: boolean,
  attempt: Attempt): Promise<void> {
  if (withTimes) {
    await attempt('ctime',
      file.setAttributes({ ctime: timestampOf(inode.ctime), crtime: timestampOf(inode.crtime) }));
  }
  if (inode.retention) await attempt('retention', file.setAttributes({ retention: true }));
}
