/**
 * Finds out why the thread behind a page cache READ needs its page. The request does not say.
 *
 * Invariant: procfs is read in the thread pool. After readahead, the thread can be in an execve(2)
 * that blocks those reads, and that waits for this daemon.
 * Source: proc_pid_syscall(5), proc_pid_stat(5); Linux, include/linux/sched.h.
 */
import { promises as fsp } from 'node:fs';
import { HOST_ARCH } from '../arch.js';
import { realClock } from '../clock.js';
import { pidPath } from './proc.js';

/**
 *   fault    a page fault outside any system call
 *   copy     sendfile, splice, copy_file_range or a kernel thread, which use the page cache with
 *            any handle
 *   other    another system call
 *   unknown  the thread cannot be inspected, or keeps running
 */
export type SleepReason = 'fault' | 'copy' | 'other' | 'unknown';

/** Among the fields after the command. */
const STAT_FLAGS = 6;
const PF_KTHREAD = 0x200000;
/** For a thread that has not gone to sleep yet. After readahead it may never do so. */
const POLL_MS = 5;
const POLLS_MAX = 200;

const read = (tid: number, name: string): Promise<string> =>
  fsp.readFile(pidPath(tid, name), 'latin1');

/** Never rejects. */
export async function sleepReasonOf(tid: number): Promise<SleepReason> {
  const stat = await read(tid, 'stat').catch(() => '');
  const flags = Number(stat.slice(stat.lastIndexOf(')') + 2).split(' ')[STAT_FLAGS]);
  if ((flags & PF_KTHREAD) !== 0) return 'copy';

  const { nr } = await sleepingCallOf(tid, POLLS_MAX).catch(() => ({ nr: NaN }));
  if (Number.isNaN(nr)) return 'unknown';
  if (nr === -1) return 'fault';
  return HOST_ARCH?.copySyscalls.includes(nr) === true ? 'copy' : 'other';
}

/**
 * The system call in which a thread sleeps. `nr` is -1 outside any, and NaN if it keeps running.
 * @throws the error of procfs
 */
export async function sleepingCallOf(tid: number, pollsMax = Infinity):
Promise<{ nr: number; args: bigint[] }> {
  for (let polls = 0; polls < pollsMax; polls++) {
    const [nr = '', ...args] = (await read(tid, 'syscall')).split(' ');
    if (!nr.startsWith('running')) return { nr: parseInt(nr, 10), args: args.map(BigInt) };

    await realClock.sleep(POLL_MS);
  }
  return { nr: NaN, args: [] };
}
