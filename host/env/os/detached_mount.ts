/**
 * Mounts that are attached nowhere (fsmount(2), open_tree(2)).
 *
 * Such a mount is in no mount table, so df does not list it and new mount namespaces do not copy
 * it. It exists while a descriptor refers to it.
 */
import * as fs from 'node:fs';
import { errnoError, errnoName } from '../../observe/errors.js';
import { strerror } from '../../observe/strerror.js';
import { HOST_ARCH, O_CLOEXEC } from '../arch.js';
import { lazyBindings } from '../ffi.js';

/** FSOPEN_CLOEXEC and FSMOUNT_CLOEXEC. */
const CLOEXEC = 1;
const AT_FDCWD = -100;
const OPEN_TREE_CLONE = 1;
const FSCONFIG_SET_STRING = 1;
const FSCONFIG_CMD_CREATE = 6;
/** MOUNT_ATTR_NOSUID | MOUNT_ATTR_NODEV | MOUNT_ATTR_NOEXEC */
const ATTRIBUTES = 0xe;

const load = lazyBindings((ffi) => ({
  fsopen: ffi.func('long syscall(long nr, const char *type, long flags)'),
  fsconfig: ffi.func(
    'long syscall(long nr, long fd, long cmd, const char *key, const char *value, long aux)'),
  fsmount: ffi.func('long syscall(long nr, long fd, long flags, long attributes)'),
  openTree: ffi.func('long syscall(long nr, long dir, const char *path, long flags)'),
  errno: () => ffi.errno(),
}));

/** @returns an O_PATH descriptor of the new file system's root */
export function mountDetached(type: string, options: Readonly<Record<string, string>> = {}):
number {
  const c = load();
  if (c === null || HOST_ARCH === null) throw errnoError('ENOSYS', 'koffi cannot be loaded');
  const checked = (result: number): number => {
    if (result >= 0) return result;
    const errno = errnoName(c.errno());
    throw errnoError(errno, `cannot mount ${type}: ${strerror(errno)}`);
  };
  const nr = HOST_ARCH.syscall;
  const context = checked(c.fsopen(nr.fsopen, type, CLOEXEC));
  try {
    for (const [key, value] of Object.entries(options)) {
      checked(c.fsconfig(nr.fsconfig, context, FSCONFIG_SET_STRING, key, value, 0));
    }
    checked(c.fsconfig(nr.fsconfig, context, FSCONFIG_CMD_CREATE, null, null, 0));
    return checked(c.fsmount(nr.fsmount, context, CLOEXEC, ATTRIBUTES));
  } finally {
    fs.closeSync(context);
  }
}

/** @returns an O_PATH descriptor of a bind mount of `dir`, without the mounts below it */
export function cloneDetached(dir: string): number {
  const c = load();
  if (c === null || HOST_ARCH === null) throw errnoError('ENOSYS', 'koffi cannot be loaded');

  const fd = c.openTree(HOST_ARCH.syscall.openTree, AT_FDCWD, dir, OPEN_TREE_CLONE | O_CLOEXEC);
  if (fd < 0) throw errnoError(errnoName(c.errno()));
  return fd;
}
