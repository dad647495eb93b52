/**
 * Descriptor operations that Node lacks: replacing the standard descriptors, and copying one from
 * another process (pidfd_getfd(2), since Linux 5.6; the caller must be allowed to trace that
 * process).
 */
import { HOST_ARCH } from '../arch.js';
import { lazyBindings, restarting } from '../ffi.js';

const [STDOUT, STDERR] = [1, 2] as const;

const load = lazyBindings((ffi) => ({
  dup2: restarting(ffi, ffi.func('int dup2(int from, int to)')),
  syscall: restarting(ffi, ffi.func('long syscall(long nr, long a, long b, long c)')),
  close: ffi.func('int close(int fd)'),
}));

/** Redirects standard output and standard error to `fd`. @returns whether it succeeded */
export function redirectOutput(fd: number): boolean {
  const c = load();
  return c !== null && c.dup2(fd, STDOUT) >= 0 && c.dup2(fd, STDERR) >= 0;
}

/** A copy of another process's descriptor; null on failure. */
export function takeDescriptor(pid: number, fd: number): number | null {
  const c = load();
  if (c === null || HOST_ARCH === null) return null;
  const process = c.syscall(HOST_ARCH.syscall.pidfdOpen, pid, 0, 0);
  if (process < 0) return null;
  const copy = c.syscall(HOST_ARCH.syscall.pidfdGetfd, process, fd, 0);
  c.close(process);
  return copy < 0 ? null : copy;
}
