/**
 * Signals a process that may have exited already, which is not a failure for a caller that wants it
 * to exit.
 */

/** @returns whether there was such a process. @throws EPERM */
export function sendSignal(pid: number, signal: NodeJS.Signals): boolean {
  try {
    return process.kill(pid, signal);
  } catch (e) {
    if ((e as NodeJS.ErrnoException).code === 'ESRCH') return false;
    throw e;
  }
}
