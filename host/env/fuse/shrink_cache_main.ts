/**
 * The child process of `shrink_cache.ts`. Its arguments are the connection's number and a user's
 * pid. A failure is one line on standard error. Source: fspick(2), fsconfig(2).
 */
import { asScoutfsError, errnoError } from '../../observe/errors.js';
import { HOST_ARCH } from '../arch.js';
import { deviceOf, mountOn, mountTable } from '../os/mount_table.js';
import { encodePath } from '../os/path_bytes.js';
import { pidPath } from '../os/proc.js';
import { AT_FDCWD, cachedStat, syscall } from '../os/syscalls.js';

/** FSPICK_CLOEXEC | FSPICK_SYMLINK_NOFOLLOW | FSPICK_NO_AUTOMOUNT */
const PICK_FLAGS = 7;
const FSCONFIG_CMD_RECONFIGURE = 7;

const fspick = syscall('long syscall(long nr, long dir_fd, const char *path, long flags)');
const fsconfig = syscall('long syscall(long nr, long fd, long cmd, long key, long val, long aux)');
const close = syscall('int close(int fd)');

/** The shortest visible mount point, whose path therefore does not lead through the volume. */
function mountPoint(connection: number, pid: number | 'self'): Buffer | null {
  const table = mountTable(pid);
  const [at] = table.filter((e) => e.minor === connection && mountOn(e.dir, table) === e)
    .sort((a, b) => a.dir.length - b.dir.length);
  return at === undefined ? null : encodePath(`${pidPath(pid, 'root')}${at.dir}\0`);
}

/** @throws ENOENT if no path leads to the mount; the errors of the system calls */
async function reconfigure(connection: number, userPid: number): Promise<void> {
  if (HOST_ARCH === null) throw errnoError('ENOSYS', 'this architecture is not supported');
  const path = mountPoint(connection, 'self') ?? mountPoint(connection, userPid);
  if (path === null || (await cachedStat(path)).device !== deviceOf(connection).join(':')) {
    throw errnoError('ENOENT', 'the mount is detached or covered by another one');
  }
  // Unlike a descriptor of the directory, this one does not make umount fail with EBUSY.
  const context = await fspick([HOST_ARCH.syscall.fspick, AT_FDCWD, path, PICK_FLAGS]);
  try {
    await fsconfig([HOST_ARCH.syscall.fsconfig, context, FSCONFIG_CMD_RECONFIGURE, 0, 0, 0]);
  } finally {
    await close([context]);
  }
}

reconfigure(Number(process.argv[2]), Number(process.argv[3])).catch((e: unknown) => {
  process.stderr.write(`${asScoutfsError(e).message}\n`);
  process.exitCode = 1;
});
