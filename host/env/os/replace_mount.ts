/**
 * Replaces a mount without uncovering its mount point (MOVE_MOUNT_BENEATH, Linux 6.5).
 *
 * Between an unmount and a mount, applications would see an empty directory, and create their files
 * on the parent file system. The calls run in the thread pool, because this process may be the one
 * that serves the new mount.
 */
import * as fs from 'node:fs';
import { errnoError } from '../../observe/errors.js';
import { HOST_ARCH, O_CLOEXEC } from '../arch.js';
import type { ForeignFunction } from '../ffi.js';
import { lazyBindings } from '../ffi.js';
import { encodePath } from './path_bytes.js';

const AT_FDCWD = -100;
const OPEN_TREE_CLONE = 1;
const MOVE_MOUNT_F_EMPTY_PATH = 0x4;
const MOVE_MOUNT_BENEATH = 0x200;
const MNT_DETACH = 2;

const load = lazyBindings((ffi) => ({
  openTree: ffi.func('long syscall(long nr, long dir, void *path, long flags)'),
  moveMount: ffi.func(
    'long syscall(long nr, long fromDir, void *from, long toDir, void *to, long flags)'),
  umount: ffi.func('int umount2(void *path, int flags)'),
}));

function call(fn: ForeignFunction, ...args: (number | string)[]): Promise<number> {
  const values = args.map((arg) => (typeof arg === 'string' ? encodePath(`${arg}\0`) : arg));
  return new Promise((resolve) => {
    fn.async(...values, (error, result) => { resolve(error === null ? result : -1); });
  });
}

/**
 * Bind-mounts `from` in place of the topmost mount on `dir`, which is detached lazily.
 * @returns false, with nothing changed, if this kernel or mount tree does not allow it
 */
export async function replaceMount(from: string, dir: string): Promise<boolean> {
  const c = load();
  if (c === null || HOST_ARCH === null) return false;
  const nr = HOST_ARCH.syscall;
  const tree = await call(c.openTree, nr.openTree, AT_FDCWD, from, OPEN_TREE_CLONE | O_CLOEXEC);
  if (tree < 0) return false;
  const moved = await call(c.moveMount, nr.moveMount, tree, '', AT_FDCWD, dir,
    MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_BENEATH);
  fs.closeSync(tree);
  if (moved < 0) return false;
  if (await call(c.umount, dir, MNT_DETACH) === 0) return true;
  throw errnoError('EBUSY', `${dir}: cannot detach the dead mount: unmount it, and mount again`);
}
