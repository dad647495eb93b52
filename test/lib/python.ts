/** Runs the Python programs of the mounted tests. */
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { repoDir } from './shared.js';

/**
 * Runs a script of `test/lib`. A deadlocked child keeps the script's output open, so the result
 * does not wait for that to close.
 * @returns what went wrong; empty on success
 */
export function python(script: string, ...args: string[]): Promise<string> {
  const child = execFile('python3', ['-B', join(repoDir, 'test/lib', script), ...args]);
  let output = '';
  for (const stream of [child.stdout, child.stderr]) {
    stream?.on('data', (text: string) => { output += text; });
  }
  return new Promise((done) => {
    child.on('exit', (status) => {
      setImmediate(() => { done(status === 0 ? '' : `status ${status}: ${output}`); });
    });
  });
}
