/**
 * Reads a thread's scheduling state and CPU time.
 *
 * Invariant: no read can block on the thread. /proc/PID/stat could, because it waits for an
 * execve(2), which may be waiting for this daemon. Source: proc_pid_status(5); Linux,
 * Documentation/scheduler/sched-stats.rst.
 */
import { pidPath, readSafe } from './proc.js';

export interface ThreadState {
  /** It is runnable or in an uninterruptible sleep. False also if it has exited. */
  isBusy: boolean;
  /** 0 on a kernel without CONFIG_SCHED_INFO. */
  cpuMs: number;
}

export function threadStateOf(tid: number): ThreadState {
  const isBusy = /\nState:\t[RD]/.test(readSafe(pidPath(tid, 'status')));
  const [cpuNs] = readSafe(pidPath(tid, 'schedstat')).split(' ');
  return { isBusy, cpuMs: Number(cpuNs) / 1e6 };
}
