/**
 * Classifies the signals that are pending for a thread that sleeps in a FUSE request.
 *
 * The kernel sends INTERRUPT for any wakeup, including job control, the freezer and ptrace. A
 * local file system restarts the system call in these cases, but a FUSE daemon cannot request a
 * restart: EINTR reaches the application. So EINTR is returned only where signal(7) allows it, and
 * with `data_wait=hard` only for Ctrl-C.
 *
 * Source: signal(7), proc_pid_status(5), proc_pid_syscall(5).
 */
import { constants } from 'node:os';
import { HOST_ARCH } from '../arch.js';
import { pidPath, readSafe, statFields, statusMask } from './proc.js';

const { signals } = constants;

const maskOf = (...numbers: number[]): bigint =>
  numbers.reduce((mask, nr) => mask | (1n << BigInt(nr - 1)), 0n);

/** Programs handle these with SA_RESTART, and never to cancel a system call. */
const NOTICES = maskOf(signals.SIGCHLD, signals.SIGURG, signals.SIGWINCH);
/** Signals whose default action stops or continues the process. */
const NOT_FATAL = maskOf(signals.SIGSTOP, signals.SIGTSTP, signals.SIGTTIN, signals.SIGTTOU,
  signals.SIGCONT);
/** Indexes in `statFields`. */
const STAT = { pgrp: 2, tpgid: 5 } as const;

/** The most urgent pending signal: `fatal` ends the process, the next two run a handler. */
export type PendingSignal = 'fatal' | 'sigint' | 'handled' | 'none';

/** @param status the text of a thread's `status` file in procfs */
export function pendingSignal(status: string): PendingSignal {
  const field = (name: string): bigint => statusMask(status, name);
  const pending = (field('SigPnd') | field('ShdPnd')) & ~field('SigBlk') & ~field('SigIgn')
    & ~NOTICES;
  const caught = field('SigCgt');
  if ((pending & ~caught & ~NOT_FATAL) !== 0n) return 'fatal';
  if ((pending & maskOf(signals.SIGINT)) !== 0n) return 'sigint';
  return (pending & caught) !== 0n ? 'handled' : 'none';
}

/** procfs does not show who sent a signal. A terminal sends them to this process group only. */
function isInForeground(tid: number): boolean {
  const fields = statFields(tid);
  return Number(fields[STAT.tpgid]) > 0 && fields[STAT.pgrp] === fields[STAT.tpgid];
}

/**
 * Whether an interrupted thread stops waiting for offline data. A thread that cannot be inspected
 * does, since it could not be killed otherwise.
 *
 * @param fillsCache the request fills the page cache. It may then be a page fault, where any error
 *                   becomes SIGBUS, so a handled signal ends it only inside a read system call.
 * @param isDirect   its handle bypasses the page cache. Within read(2), it is then a fault on the
 *                   buffer, where any error becomes EFAULT.
 */
export function endsDataWait(tid: number, fillsCache: boolean, isHard = false, isDirect = false):
boolean {
  const status = tid === 0 ? '' : readSafe(pidPath(tid, 'status'));
  if (status === '') return true;
  const signal = pendingSignal(status);
  if (signal === 'fatal' || signal === 'none') return signal === 'fatal';
  if (isHard && (signal !== 'sigint' || !isInForeground(tid))) return false;
  if (!fillsCache) return true;
  const nr = parseInt(readSafe(pidPath(tid, 'syscall')), 10);
  return HOST_ARCH?.[isDirect ? 'copySyscalls' : 'readSyscalls'].includes(nr) ?? false;
}
