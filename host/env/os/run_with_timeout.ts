/**
 * Runs a shell script for an operation that may never return: reading a file whose daemon is
 * stopped, or a device whose storage is unreachable.
 *
 * Done in-process, this can block uninterruptibly and prevent exit. The child is killed when it has
 * produced no output for too long; if it cannot die until the storage responds, it is abandoned.
 * The limit applies to inactivity, not to total time: many small steps may each be slow on a busy
 * host, whereas a hung step produces nothing.
 */
import { spawn } from 'node:child_process';

/** Output limit of one script. */
const OUTPUT_MAX_BYTES = 64 * 1024 * 1024;

/** @returns standard output; null when the script failed, or was silent for `silenceMs` */
export function runBounded(script: string, args: readonly string[], silenceMs: number):
Promise<Buffer | null> {
  return new Promise((resolve) => {
    // Use a separate process group, so that the kill reaches the process that hangs.
    const child = spawn('/bin/sh', ['-c', script, 'sh', ...args],
      { detached: true, stdio: ['ignore', 'pipe', 'ignore'] });
    const parts: Buffer[] = [];
    let lenBytes = 0;
    const finish = (output: Buffer | null): void => {
      clearTimeout(timer);
      resolve(output);
    };
    const abandon = (): void => {
      try {
        if (child.pid !== undefined) process.kill(-child.pid, 'SIGKILL');
      } catch {
        // it has just exited
      }
      // A child that cannot die until its daemon does must not keep this process alive.
      child.stdout.destroy();
      child.unref();
      finish(null);
    };
    const timer = setTimeout(abandon, silenceMs);
    child.stdout.on('data', (b: Buffer) => {
      timer.refresh();
      parts.push(b);
      lenBytes += b.length;
      if (lenBytes > OUTPUT_MAX_BYTES) abandon();
    });
    child.on('error', () => { finish(null); });
    child.on('close', (status) => { finish(status === 0 ? Buffer.concat(parts) : null); });
  });
}
