/**
 * The ids and mounts of the thread that made a request, for connections that allow idmapped mounts.
 *
 * On those, the kernel sends a uid and gid only with requests that create an inode, and never says
 * which mount a request came through. Source: Linux, fs/fuse/dev.c; fuse.md 6.1.
 */
import { NESTED_ROOT } from '../fuse/nested_root.js';
import { linkSafe, pidPath, readSafe } from './proc.js';

/** FUSE_INVALID_UIDGID. No user or group has this id. */
export const NO_ID = 0xffffffff;

/** A thread's file system ids, without the mapping of any mount; NO_ID if /proc lacks it. */
export function fileSystemIdsOf(tid: number): [uid: number, gid: number] {
  const status = tid === 0 ? '' : readSafe(pidPath(tid, 'status'));
  const ids = /\nUid:.*\t(\d+)\nGid:.*\t(\d+)\n/.exec(status);
  return ids === null ? [NO_ID, NO_ID] : [Number(ids[1]), Number(ids[2])];
}

/**
 * Whether a thread may be using an idmapped mount of the file system's root. In another user
 * namespace it can detach a mount and go on using it, so its mount table proves nothing there.
 * @param device the file system's `major:minor`
 */
export function mayUseMappedRoot(tid: number, device: string): boolean {
  const mountinfo = tid === 0 ? '' : readSafe(pidPath(tid, 'mountinfo'));
  if (mountinfo === '') return true;
  if (linkSafe(pidPath(tid, 'ns/user')) !== linkSafe(pidPath('self', 'ns/user'))) return true;

  return new RegExp(`^\\d+ \\d+ ${device} /(${NESTED_ROOT})? [^ ]+ \\S*idmapped`, 'm')
    .test(mountinfo);
}
