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
 * `manager`: upstream's utility, or an archive agent of any release. `backup`: a program that is
 * known to store zeros for data that it cannot read. `unknown`: a caller that cannot be identified,
 * such as one outside the daemon's PID namespace.
 */
export type ProgramKind = 'manager' | 'backup' | 'other' | 'unknown';

const BACKUP_PROGRAMS = ['rsync', 'tar', 'gtar'];

/** A process can choose its name, so the result must grant no access. */
export function programKindOf(tid: number, uid: number): ProgramKind {
  const caller = processOfThread(tid, uid);
  if (caller === null) return 'unknown';
  if (caller.command === 'scoutfs' || isAgent(caller.pid)) return 'manager';
  return BACKUP_PROGRAMS.includes(caller.command) ? 'backup' : 'other';
}

/** Like `programKindOf`, it trusts a name. */
export function isNfsServer(tid: number): boolean {
  return readSafe(pidPath(tid, 'comm')) === 'nfsd\n';
}

export function openCallOf(tid: number): OpenCall {
  const [nr = '', ...args] = readSafe(pidPath(tid, 'syscall')).trim().split(' ');
  if (nr === 'running') return nr;
  const call = HOST_ARCH?.openSyscalls[parseInt(nr, 10)] ?? 'unknown';
  if (typeof call === 'string') return call;
  return (BigInt(args[call] ?? 0) & BigInt(constants.O_TRUNC)) === 0n ? 'keeps' : 'truncates';
}
