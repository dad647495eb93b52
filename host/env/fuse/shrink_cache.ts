/**
 * Makes the kernel drop all unused dentries and inodes of one FUSE connection.
 *
 * Linux does that whenever a file system is reconfigured (`shrink_dcache_sb`), even if no option
 * changes. Open files, working directories and mount points keep their dentries, and no directory
 * is locked. INVAL_ENTRY has neither property. Spec: fuse.md 5.11.
 *
 * Invariant: a child process makes the calls. They wait uninterruptibly for the daemon, so in one
 * of its threads they would keep a killed daemon, and with it the connection, from ending.
 */
import { fileURLToPath } from 'node:url';
import { errnoError } from '../../observe/errors.js';
import { runCommand } from '../os/run_command.js';
import { programUrl } from '../paths.js';

/** @param userPid a user of the mount; its mount namespace is searched after the daemon's */
export async function shrinkCache(connection: number, userPid: number): Promise<void> {
  const program = fileURLToPath(programUrl('env/fuse/shrink_cache_main.js'));
  const { status, stderr } =
    await runCommand([process.execPath, program, String(connection), String(userPid)]);
  if (status !== 0) throw errnoError('EIO', stderr.trim() || `${program}: status ${status}`);
}
