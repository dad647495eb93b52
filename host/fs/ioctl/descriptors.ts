/**
 * Resolves the descriptors that callers name in MOVE_BLOCKS and MANAGE.
 *
 * A file belongs to this mount only if its device number is that of our FUSE connection. Bind
 * mounts and copies in other mount namespaces share that number. Another mount of the same volume
 * does not, although it has the same inode numbers. Spec: ioctl.md 5.5 and 7.
 *
 * FUSE does not identify the bind mount of a request, and a mount table need not list it. Anyone
 * can call MOVE_BLOCKS, so it needs proof that the mounts of both files are writable: an entry in
 * a mount table, or a descriptor that is open for writing, whose mount the kernel has checked.
 * `checkBindMounts` only prevents accidents, so it is for callers with CAP_SYS_ADMIN.
 */
import type { Env } from '../../env/env.js';
import type { CallerFile } from '../../env/os/caller_file.js';
import {
  callerFile, ioctlTargets, isOnReadOnlyMount, withDevice,
} from '../../env/os/caller_file.js';
import { errnoError } from '../../observe/errors.js';
import type { Caller } from '../vfs.js';

/** The file on which MOVE_BLOCKS was called. */
interface Target {
  ino: number;
  isOpenForWriting: boolean;
}

export interface CallerDescriptors {
  /**
   * The inode behind the source descriptor of MOVE_BLOCKS.
   * @throws EXDEV when it is not on this mount; EROFS when either file is on a read-only bind
   * mount; EBADF when that cannot be determined, or the descriptor is not open
   */
  fileOf(caller: Caller, fd: number, target: Target): number | Promise<number>;
  /**
   * Checks that a descriptor is open on `ino`, through a mount that is not read-only.
   * @throws EBADF, EROFS; EOPNOTSUPP when the mount's flags cannot be determined
   */
  checkWritableMount(caller: Caller, fd: number, ino: number): void;
  /** @throws EROFS when the descriptor of the ioctl is on a read-only bind mount */
  checkBindMounts?(caller: Caller, ino: number): void;
}

/** @param device returns this mount's `major:minor` */
export function callerDescriptors(env: Pick<Env, 'callers'>, device: () => string):
CallerDescriptors {
  const find = ({ pid }: Caller, fd: number): CallerFile =>
    env.callers?.fileOf(pid, fd) ?? callerFile(pid, fd);
  const inoOf = (file: CallerFile): number => {
    if (file.device !== device()) throw errnoError('EXDEV');
    if (file.readOnly === true) throw errnoError('EROFS');
    return file.ino;
  };

  const checkedInoOf = async (tid: number, fd: number, source: CallerFile, target: Target):
  Promise<number> => {
    const ino = inoOf(await withDevice(tid, fd, source));
    const targets = await ioctlTargets(tid, target.ino);

    const listed = targets.filter((file) => file.device === device());
    if (!target.isOpenForWriting && !listed.some((file) => file.readOnly === false)) {
      throw errnoError(listed.length > 0 ? 'EROFS' : 'EBADF');
    }

    const hasWriter = [source, ...targets]
      .some((file) => file.isOpenForWriting === true && file.mountId === source.mountId);
    if (source.readOnly !== false && !hasWriter) throw errnoError('EBADF');
    return ino;
  };

  return {
    fileOf: (caller, fd, target) => {
      const source = find(caller, fd);
      const isKnown =
        env.callers !== undefined || (source.device !== null && target.isOpenForWriting);
      return isKnown ? inoOf(source) : checkedInoOf(caller.pid, fd, source, target);
    },
    checkWritableMount: (caller, fd, ino) => {
      const file = find(caller, fd);
      if (file.readOnly === undefined) throw errnoError('EOPNOTSUPP');
      if (file.device !== device() || file.ino !== ino) throw errnoError('EBADF');
      if (file.readOnly) throw errnoError('EROFS');
    },
    checkBindMounts: ({ pid }, ino) => {
      if (env.callers === undefined && isOnReadOnlyMount(pid, device(), ino)) {
        throw errnoError('EROFS');
      }
    },
  };
}
