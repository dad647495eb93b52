/**
 * Finds out which system call the thread behind a request is in, from its registers.
 *
 * Requests lose some of that. The kernel removes O_TRUNC from OPEN, and truncates with a SETATTR
 * afterwards. With ATOMIC_O_TRUNC it would not, but every such truncate would then run without the
 * inode lock, on which the handling of the kernel's cached size relies. Overlayfs adds O_NOATIME,
 * and changes owners on its own. Source: proc_pid_syscall(5); Linux, fs/fuse/file.c.
 */
import { constants } from 'node:fs';
import { HOST_ARCH, O_NOATIME } from '../arch.js';
import { pidPath, readSafe } from './proc.js';

/**
 * `open` has neither O_TRUNC nor O_NOATIME. `other` includes openat2(2). `unknown`: a kernel
 * thread, a 32-bit program, or a thread that cannot be inspected.
 */
export type SystemCall =
  'open' | 'openTruncate' | 'openNoAtime' | 'openByHandle' | 'chown' | 'other' | 'unknown';

/** The line has the number, six arguments, the stack pointer and the program counter. */
const STACK_POINTER_FIELD = 6;

/** @returns `running` if the thread has not gone to sleep yet */
export function systemCallOf(tid: number): SystemCall | 'running' {
  const [nr = '', ...fields] = readSafe(pidPath(tid, 'syscall')).trim().split(' ');
  if (nr === 'running') return nr;

  // The calls of a 32-bit program have other numbers, and a kernel thread has no user stack.
  if (Number(fields[STACK_POINTER_FIELD] ?? 0) < 2 ** 32) return 'unknown';

  const call = HOST_ARCH?.callerSyscalls[parseInt(nr, 10)] ?? 'other';
  if (typeof call === 'string') return call;

  const flags = Number(BigInt.asUintN(32, BigInt(fields[call] ?? 0)));
  if ((flags & constants.O_TRUNC) !== 0) return 'openTruncate';
  return (flags & O_NOATIME) === 0 ? 'open' : 'openNoAtime';
}
