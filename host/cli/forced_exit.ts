/**
 * Ends a process whose command has returned while a thread is still blocked in a system call, as
 * on a directory target whose NFS server is down. Node waits for that thread, even in
 * `process.exit`, so systemd would neither restart an agent nor start the next dump.
 *
 * Invariant: the exit status and all output are preserved.
 */
import type { Clock } from '../env/clock.js';
import { loadFfi } from '../env/ffi.js';
import { flushOutput } from './crash.js';

const GRACE_MS = 3000;

/** The timer does not keep the process alive. */
export function scheduleForcedExit(clock: Clock, status: number): void {
  const exit = (): void => {
    process.emit('exit', status);
    loadFfi()?.func('void _exit(int status)')(status);
  };
  clock.after(GRACE_MS, () => { flushOutput().then(exit, exit); });
}
