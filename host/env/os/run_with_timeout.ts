/**
 * Shell scripts that do in our place what may never return: reading a file whose daemon is
 * stopped, or a device whose storage is away.
 *
 * Whoever does that himself hangs in the kernel, and so does his end. A child is killed when
 * nothing has come from it for too long; one that cannot die before the storage answers is left
 * behind. Not the whole time counts: of many small things each may take its time on a host that is
 * busy, and what hangs says nothing at all.
 */
import { spawn } from 'node:child_process';

/** Most that is taken of one script. */
const OUTPUT_MAX_BYTES = 64 * 1024 * 1024;

/** @returns standard output; null when the script failed, or was silent for `silenceMs` */
export function runBounded(script: string, args: readonly string[], silenceMs: number):
Promise<Buffer | null> {
  return new Promise((resolve) => {
    // A group of its own, so that killing it reaches the process that hangs.
    const child = spawn('/bin/sh', ['-c', script, 'sh', ...args],
      { detached: true, stdio: ['ignore', 'pipe', 'ignore'] });
    const parts: Buffer[] = [];
    let lenBytes = 0;
    const finish = (output: Buffer | null): void => {
      clearTimeout(timer);
      resolve(output);
    };
    const giveUp = (): void => {
      try {
        if (child.pid !== undefined) process.kill(-child.pid, 'SIGKILL');
      } catch {
        // it has just ended
      }
      // What cannot die before its daemon does must not keep us.
      child.stdout.destroy();
      child.unref();
      finish(null);
    };
    const timer = setTimeout(giveUp, silenceMs);
    child.stdout.on('data', (b: Buffer) => {
      timer.refresh();
      parts.push(b);
      lenBytes += b.length;
      if (lenBytes > OUTPUT_MAX_BYTES) giveUp();
    });
    child.on('error', () => { finish(null); });
    child.on('close', (status) => { finish(status === 0 ? Buffer.concat(parts) : null); });
  });
}
