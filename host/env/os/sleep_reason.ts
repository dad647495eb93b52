/**
 * Finds out why the thread behind a page cache READ needs its page. The request does not say.
 *
 * Source: proc_pid_syscall(5), proc_pid_stat(5); Linux, include/linux/sched.h.
 */
import { HOST_ARCH } from '../arch.js';
import { pidPath, readSafe, statFields } from './proc.js';

/**
 *   fault    a page fault outside any system call
 *   copy     sendfile, splice or copy_file_range, which use the page cache with any handle
 *   call     another system call
 *   running  the thread has not gone to sleep yet
 *   unknown  a kernel thread, or one that cannot be inspected
 */
export type SleepReason = 'fault' | 'copy' | 'call' | 'running' | 'unknown';

const STAT_FLAGS = 6;
const PF_IO_WORKER = 0x10;
const PF_KTHREAD = 0x200000;

export function sleepReasonOf(tid: number): SleepReason {
  const [nr = ''] = readSafe(pidPath(tid, 'syscall')).trim().split(' ');
  const flags = Number(statFields(tid)[STAT_FLAGS]);
  if (nr === '' || HOST_ARCH === null || (flags & (PF_KTHREAD | PF_IO_WORKER)) !== 0) {
    return 'unknown';
  }

  if (nr === 'running') return nr;
  if (nr === '-1') return 'fault';
  return HOST_ARCH.copySyscalls.includes(Number(nr)) ? 'copy' : 'call';
}
