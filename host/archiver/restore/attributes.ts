/**
 * Gives a created inode the attributes of its catalogue line.
 *
 * The order matters: chown clears the setuid bits and file capabilities, an ACL changes the mode,
 * every change moves ctime, and retention forbids all further changes.
 *
 * Invariants
 *   - an attribute that cannot be set is reported and does not stop the others
 *   - a file never gets a setuid or setgid bit without its owner
 */
import type { ArchiveFile } from '../../api/file.js';
import { timestampOf } from '../../api/file.js';
import { chmod, chown, pathOfFd, setTimes } from '../../env/os/tree_calls.js';
import type { InodeLine } from '../catalogue/line.js';
import { isManagerXattr } from '../state/record.js';
import { typeOf } from '../volume/file_type.js';
import { unless } from './directory.js';

const ACLS = ['system.posix_acl_access', 'system.posix_acl_default'];
const SET_ID_BITS = 0o6000;

/** Runs one step and reports its failure. @returns whether it succeeded */
export type Attempt = (what: string, step: Promise<unknown>) => Promise<boolean>;

/** Removes what a new inode has inherited from the default ACL of its directory. */
export async function removeAcls(file: ArchiveFile): Promise<void> {
  for (const name of ACLS) await unless(file.removeXattr(name), 'EOPNOTSUPP', 'EACCES');
}

/** Owner, xattrs, mode, atime and mtime. */
export async function setPosixAttributes(file: ArchiveFile, inode: InodeLine, isScoutfs: boolean,
  attempt: Attempt): Promise<void> {
  const path = pathOfFd(file.fd);
  const isOwned = await attempt('owner', chown(path, inode.uid, inode.gid));
  for (const { name, value } of inode.xattrs) {
    const text = name.toString('latin1');
    if (isManagerXattr(text) || (!isScoutfs && text.startsWith('scoutfs.'))) continue;
    await attempt(`xattr ${name.toString()}`, file.setXattr(name, value));
  }
  if (typeOf(inode) !== 'symlink') {
    await attempt('mode', chmod(path, inode.mode & 0o7777 & (isOwned ? ~0 : ~SET_ID_BITS)));
  }
  await attempt('times', setTimes(file.fd, inode.atime, inode.mtime));
}

/** A new inode inherits the project id of its directory. */
export async function setProject(file: ArchiveFile, inode: InodeLine, inherited: bigint | null,
  attempt: Attempt): Promise<void> {
  if (inode.project === inherited) return;
  const step = file.setAttributes({ projectId: inode.project });
  // A volume of format 1 has no project ids.
  await attempt('project id', inode.project === 0n ? unless(step, 'EOPNOTSUPP') : step);
}

/** Makes a file changeable, so that it can get another name. */
export async function clearRetention(file: ArchiveFile): Promise<void> {
  await unless(file.setAttributes({ retention: false }), 'EOPNOTSUPP');
}

/** The last change to a file or directory on scoutfs. */
export async function seal(file: ArchiveFile, inode: InodeLine, withTimes: boolean,
  attempt: Attempt): Promise<void> {
  if (withTimes) {
    await attempt('ctime',
      file.setAttributes({ ctime: timestampOf(inode.ctime), crtime: timestampOf(inode.crtime) }));
  }
  if (inode.retention) await attempt('retention', file.setAttributes({ retention: true }));
}
