/**
 * Ends a process although a thread is still blocked in a system call, as on a directory target
 * whose NFS server is down. Node waits for its threads, even in `process.exit`. An unmount would
 * then wait for the daemon, and systemd would neither restart an agent nor start the next dump.
 *
 * Invariant: the exit status and all output are preserved.
 */
import type { Clock } from '../env/clock.js';
import { loadFfi } from '../env/ffi.js';
import { flushOutput } from './crash.js';

const GRACE_MS = 3000;

/** For a process that writes its output synchronously, or through the log thread. */
export function forceExit(status: number): never {
  try {
    process.emit('exit', status);
  } finally {
    loadFfi()?.func('void _exit(int status)')(status);
  }

  process.removeAllListeners('exit');
  process.exit(status);
}

/** The timer does not keep the process alive. */
export function scheduleForcedExit(clock: Clock, status: number): void {
  const exit = (): never => forceExit(status);
  clock.after(GRACE_MS, () => { flushOutput().then(exit, exit); });
}
