/**
 * A child process that runs in the background of a test, with its output so far.
 */
import type { ChildProcess } from 'node:child_process';

export class Background {
  out = '';
  err = '';
  /** Resolves to the exit status, or to null if a signal killed the process. */
  readonly ended: Promise<number | null>;

  constructor(readonly child: ChildProcess) {
    child.stdout?.setEncoding('utf8').on('data', (s: string) => { this.out += s; });
    child.stderr?.setEncoding('utf8').on('data', (s: string) => { this.err += s; });
    this.ended = new Promise((resolve) => { child.on('close', resolve); });
  }
}
