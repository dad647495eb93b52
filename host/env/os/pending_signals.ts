/**
 * Classifies the signals that are pending for a thread that sleeps in a FUSE request.
 *
 * The kernel sends INTERRUPT for any wakeup, including job control, the freezer and ptrace. A
 * local file system restarts the system call in these cases, but a FUSE daemon cannot request a
 * restart: EINTR reaches the application. So EINTR is returned only where signal(7) allows it.
 *
 * Source: signal(7), proc_pid_status(5), proc_pid_syscall(5).
 */
import { constants } from 'node:os';
import { HOST_ARCH } from '../arch.js';
import { pidPath, readSafe } from './proc.js';

const { signals } = constants;

const maskOf = (...numbers: number[]): bigint =>
  numbers.reduce((mask, nr) => mask | (1n << BigInt(nr - 1)), 0n);

/** Signals whose default action stops or continues the process, or does nothing. */
const NOT_FATAL = maskOf(signals.SIGSTOP, signals.SIGTSTP, signals.SIGTTIN, signals.SIGTTOU,
  signals.SIGCONT, signals.SIGCHLD, signals.SIGURG, signals.SIGWINCH);

/** The most urgent pending signal: `fatal` ends the process, `handled` runs a handler. */
export type PendingSignal = 'fatal' | 'handled' | 'none';

/** @param status the text of a thread's `status` file in procfs */
export function pendingSignal(status: string): PendingSignal {
  const field = (name: string): bigint =>
    BigInt(`0x${new RegExp(`^${name}:\\s*([0-9a-f]+)$`, 'm').exec(status)?.[1] ?? '0'}`);
  const pending = (field('SigPnd') | field('ShdPnd')) & ~field('SigBlk') & ~field('SigIgn');
  const caught = field('SigCgt');
  if ((pending & ~caught & ~NOT_FATAL) !== 0n) return 'fatal';
  return (pending & caught) !== 0n ? 'handled' : 'none';
}

/**
 * Whether an interrupted thread stops waiting for offline data. A thread that cannot be inspected
 * does, since it could not be killed otherwise.
 *
 * @param fillsCache the request fills the page cache. It may then be a page fault, where any error
 *                   becomes SIGBUS, so a handled signal ends it only inside a read system call.
 */
export function endsDataWait(tid: number, fillsCache: boolean): boolean {
  const status = tid === 0 ? '' : readSafe(pidPath(tid, 'status'));
  if (status === '') return true;
  const signal = pendingSignal(status);
  if (signal !== 'handled') return signal === 'fatal';
  if (!fillsCache) return true;
  const nr = parseInt(readSafe(pidPath(tid, 'syscall')), 10);
  return HOST_ARCH?.readSyscalls.includes(nr) ?? false;
}
