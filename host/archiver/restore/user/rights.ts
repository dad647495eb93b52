/**
 * The permission bits that an inode gives to a user.
 *
 * Invariant: they are those that the kernel computes, except that an owner, who can change the
 * mode, has all.
 */
import { decodeAcl } from '../../../core/acl.js';
import type { Peer } from '../../../env/os/agent_socket.js';
import { permits } from '../../../fs/permission.js';
import type { InodeLine } from '../../catalogue/line.js';
import { unless } from '../directory.js';
import type { TreeFile } from '../tree.js';

export const [READ, WRITE, SEARCH] = [4, 2, 1];
export const ALL = READ | SEARCH;

export const ACCESS_ACL = 'system.posix_acl_access';
export const WINDOWS_ACL = 'security.NTACL';
const [ACL_NAME, WINDOWS_ACL_NAME] = [Buffer.from(ACCESS_ACL), Buffer.from(WINDOWS_ACL)];

export interface Protection extends Pick<InodeLine, 'mode' | 'uid' | 'gid'> {
  acl: Buffer | null;
  /** Only Samba enforces it. */
  windowsAcl?: Buffer | undefined;
}

export interface LiveInode extends Protection {
  dev: bigint;
  ino: number;
}

/** A malformed ACL grants nothing. */
export function grants({ uid, gid, groups }: Peer, inode: Protection, bit: number): boolean {
  if (inode.uid === uid) return true;
  const acl = inode.acl === null ? [] : decodeAcl(inode.acl);
  return acl !== null && permits(inode, acl, { uid, gid, groups: () => groups }, bit);
}

export function rightsUnder(user: Peer, inode: Protection): number {
  // The two can come from different groups of an ACL.
  return (grants(user, inode, READ) ? READ : 0) | (grants(user, inode, SEARCH) ? SEARCH : 0);
}

export function archivedProtection({ mode, uid, gid, xattrs }: InodeLine): Protection {
  const acl = xattrs.find(({ name }) => name.equals(ACL_NAME))?.value ?? null;
  const windowsAcl = xattrs.find(({ name }) => name.equals(WINDOWS_ACL_NAME))?.value;
  return { mode, uid, gid, acl, windowsAcl };
}

export function protectionKey({ mode, uid, gid, acl, windowsAcl }: Protection): string {
  return [mode, uid, gid, acl?.toString('base64'), windowsAcl?.toString('base64')].join();
}

export function rightsTo(user: Peer, inode: InodeLine): number {
  return rightsUnder(user, archivedProtection(inode));
}

export async function protectionOf(file: TreeFile): Promise<LiveInode> {
  const { dev, ino, mode, uid, gid } = await file.inode();
  return { dev, ino: Number(ino), mode: Number(mode), uid: Number(uid), gid: Number(gid),
    acl: await unless(file.getXattr(ACCESS_ACL), 'EOPNOTSUPP') };
}

export async function maySearch(user: Peer, directory: TreeFile): Promise<boolean> {
  return grants(user, await protectionOf(directory), SEARCH);
}
