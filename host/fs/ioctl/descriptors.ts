/**
 * Resolves the descriptors that callers name in MOVE_BLOCKS and MANAGE.
 *
 * A file belongs to this mount only if its device number is that of our FUSE connection. Bind
 * mounts and copies in other mount namespaces share that number. Another mount of the same volume
 * does not, although it has the same inode numbers. Spec: ioctl.md 5.5 and 7.
 *
 * FUSE does not identify the bind mount of a request, so a read-only one is recognized only if the
 * caller's descriptor is found in procfs. That prevents accidents, not a deliberate bypass.
 */
import type { Env } from '../../env/env.js';
import type { CallerFile } from '../../env/os/caller_file.js';
import { callerFile, isOnReadOnlyMount, unlistedCallerFile } from '../../env/os/caller_file.js';
import { errnoError } from '../../observe/errors.js';
import type { Caller } from '../vfs.js';

export interface CallerDescriptors {
  /** The inode behind a descriptor. @throws EBADF; EXDEV when it is not on this mount */
  fileOf(caller: Caller, fd: number): number | Promise<number>;
  /**
   * Checks that a descriptor is open on `ino`, through a mount that is not read-only.
   * @throws EBADF, EROFS; EOPNOTSUPP when the mount's flags cannot be determined
   */
  checkWritableMount(caller: Caller, fd: number, ino: number): void;
  /** @throws EROFS when `fd`, by default that of the ioctl, is on a read-only bind mount */
  checkBindMounts?(caller: Caller, ino: number, fd?: number): void;
}

/** @param device returns this mount's `major:minor` */
export function callerDescriptors(env: Pick<Env, 'callers'>, device: () => string):
CallerDescriptors {
  const find = ({ pid }: Caller, fd: number): CallerFile =>
    env.callers?.fileOf(pid, fd) ?? callerFile(pid, fd);
  const inoOf = (file: CallerFile): number => {
    if (file.device !== device()) throw errnoError('EXDEV');
    return file.ino;
  };
  return {
    fileOf: (caller, fd) => {
      const file = find(caller, fd);
      return file.device === null && env.callers === undefined
        ? unlistedCallerFile(caller.pid, fd).then(inoOf) : inoOf(file);
    },
    checkWritableMount: (caller, fd, ino) => {
      const file = find(caller, fd);
      if (file.readOnly === undefined) throw errnoError('EOPNOTSUPP');
      if (file.device !== device() || file.ino !== ino) throw errnoError('EBADF');
      if (file.readOnly) throw errnoError('EROFS');
    },
    checkBindMounts: ({ pid }, ino, fd) => {
      if (env.callers === undefined && isOnReadOnlyMount(pid, device(), ino, fd)) {
        throw errnoError('EROFS');
      }
    },
  };
}
