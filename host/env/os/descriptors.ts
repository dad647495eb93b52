/**
 * Descriptor operations that Node lacks: replacing the standard descriptors, real pipes, and
 * copying a descriptor from another process (pidfd_getfd(2), since Linux 5.6; the caller must be
 * allowed to trace that process).
 */
import { Socket } from 'node:net';
import { HOST_ARCH, O_CLOEXEC } from '../arch.js';
import { lazyBindings, restarting } from '../ffi.js';

const [STDOUT, STDERR] = [1, 2] as const;

const load = lazyBindings((ffi) => ({
  dup2: restarting(ffi, ffi.func('int dup2(int from, int to)')),
  syscall: restarting(ffi, ffi.func('long syscall(long nr, long a, long b, long c)')),
  pipe: ffi.func('int pipe2(void *ends, int flags)'),
  close: ffi.func('int close(int fd)'),
}));

/** Redirects standard output and standard error to `fd`. @returns whether it succeeded */
export function redirectOutput(fd: number, streams: readonly number[] = [STDOUT, STDERR]):
boolean {
  const c = load();
  return c !== null && streams.every((stream) => c.dup2(fd, stream) >= 0);
}

/** Node gives its children sockets, on which opening /dev/stderr fails. @returns null on failure */
export function openPipe(): { read: number; write: number } | null {
  const ends = new Int32Array(2);
  if (load()?.pipe(new Uint8Array(ends.buffer), O_CLOEXEC) !== 0) return null;
  return { read: ends[0] as number, write: ends[1] as number };
}

/** A pipe that is read until EOF without keeping the process alive. @returns its write end */
export function pipeTo(onText: (text: string) => void): number | null {
  const pipe = openPipe();
  if (pipe === null) return null;
  new Socket({ fd: pipe.read, readable: true, writable: false }).setEncoding('utf8')
    .on('data', onText).on('error', () => undefined).unref();
  return pipe.write;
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
