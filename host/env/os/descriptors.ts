/**
 * Descriptors that Node cannot handle by itself: replacing the standard ones, and taking one
 * over from another process (pidfd_getfd(2), since Linux 5.6; the caller must be allowed to
 * trace that process).
 */
import { lazyBindings } from '../ffi.js';

/** Numbers of these calls are the same on all architectures. */
const SYS_PIDFD_OPEN = 434;
const SYS_PIDFD_GETFD = 438;
const [STDOUT, STDERR] = [1, 2] as const;

const load = lazyBindings((ffi) => ({
  dup2: ffi.func('int dup2(int from, int to)'),
  syscall: ffi.func('long syscall(long nr, long a, long b, long c)'),
  close: ffi.func('int close(int fd)'),
}));

/** Makes standard output and standard error go where `fd` does. @returns whether they do */
export function redirectOutput(fd: number): boolean {
  const c = load();
  return c !== null && c.dup2(fd, STDOUT) >= 0 && c.dup2(fd, STDERR) >= 0;
}

/** A copy of another process's descriptor; null when it cannot be had. */
export function takeDescriptor(pid: number, fd: number): number | null {
  const c = load();
  const process = c?.syscall(SYS_PIDFD_OPEN, pid, 0, 0) ?? -1;
  if (c === null || process < 0) return null;
  const copy = c.syscall(SYS_PIDFD_GETFD, process, fd, 0);
  c.close(process);
  return copy < 0 ? null : copy;
}
