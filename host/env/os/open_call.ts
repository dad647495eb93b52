/**
 * Finds out how the thread behind an OPEN request is opening its file.
 *
 * The kernel removes O_TRUNC from the request, and truncates with a SETATTR afterwards. With
 * ATOMIC_O_TRUNC it would not, but every such truncate would then run without the inode lock, on
 * which the handling of the kernel's cached size relies. So the flags come from the registers of
 * the system call. Source: proc_pid_syscall(5); Linux, fs/fuse/file.c.
 */
import { constants } from 'node:fs';
import { HOST_ARCH } from '../arch.js';
import { isAgent } from './archive_agents.js';
import { pidPath, processOfThread, readSafe } from './proc.js';

/**
 * `running`: the thread has not gone to sleep yet. `unknown`: a kernel thread, a 32-bit program,
 * openat2(2), or a thread that cannot be inspected.
 */
export type OpenCall = 'keeps' | 'truncates' | 'byHandle' | 'running' | 'unknown';

/**
 * Whether the thread belongs to upstream's utility or to an archive agent of any release. A process
 * can choose its name, so this must grant no access.
 */
export function isScoutfsTool(tid: number, uid: number): boolean {
  const caller = processOfThread(tid, uid);
  return caller !== null && (caller.command === 'scoutfs' || isAgent(caller.pid));
}

export function openCallOf(tid: number): OpenCall {
  const [nr = '', ...args] = readSafe(pidPath(tid, 'syscall')).trim().split(' ');
  if (nr === 'running') return nr;
  const call = HOST_ARCH?.openSyscalls[parseInt(nr, 10)] ?? 'unknown';
  if (typeof call === 'string') return call;
  return (BigInt(args[call] ?? 0) & BigInt(constants.O_TRUNC)) === 0n ? 'keeps' : 'truncates';
}
