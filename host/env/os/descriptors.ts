/**
 * Descriptors that Node cannot handle by itself: replacing the standard ones, and taking one
 * over from another process (pidfd_getfd(2), since Linux 5.6; the caller must be allowed to
 * trace that process).
 */
import { createRequire } from 'node:module';

interface Calls {
  dup2(from: number, to: number): number;
  syscall(nr: number, a: number, b: number, c: number): number;
  close(fd: number): number;
}

/** Numbers of these calls are the same on all architectures. */
const SYS_PIDFD_OPEN = 434;
const SYS_PIDFD_GETFD = 438;
const [STDOUT, STDERR] = [1, 2] as const;

let calls: Calls | null | undefined;

/** Null on a platform without the prebuilt module. */
function load(): Calls | null {
  if (calls !== undefined) return calls;
  try {
    const koffi = createRequire(import.meta.url)('koffi') as {
      load(path: null): { func(definition: string): unknown };
    };
    const libc = koffi.load(null);
    calls = {
      dup2: libc.func('int dup2(int from, int to)') as Calls['dup2'],
      syscall: libc.func('long syscall(long nr, long a, long b, long c)') as Calls['syscall'],
      close: libc.func('int close(int fd)') as Calls['close'],
    };
  } catch {
    calls = null;
  }
  return calls;
}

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
