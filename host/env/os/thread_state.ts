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
  /** It is in an uninterruptible sleep, such as the wait for a locked page. */
  isBlocked?: boolean;
  /** 0 on a kernel without CONFIG_SCHED_INFO. */
  cpuMs: number;
}

export function threadStateOf(tid: number): ThreadState {
  const state = /\nState:\t(.)/.exec(readSafe(pidPath(tid, 'status')))?.[1];
  const isBlocked = state === 'D';
  const [cpuNs] = readSafe(pidPath(tid, 'schedstat')).split(' ');
  return { isBusy: isBlocked || state === 'R', isBlocked, cpuMs: Number(cpuNs) / 1e6 };
}
