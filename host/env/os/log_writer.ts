/**
 * Synchronous writes to a log's descriptor that survive its errors: a full file system, a closed
 * pipe or a terminal that has hung up.
 *
 * Invariant: text that cannot be written is dropped, and the log reports that once it works again.
 */
import { writeSync } from 'node:fs';

/** Retry delay for a full pipe. */
const FULL_PIPE_WAIT_MS = 5;
const NEWLINE = 0x0a;

export class LogWriter {
  /** Messages that were dropped and not reported yet. */
  lost = 0;
  private isMidLine = false;

  constructor(private readonly fd: number) {}

  write(text: string | Uint8Array): void {
    try {
      if (this.lost > 0) {
        this.writeAll(`${this.isMidLine ? '\n' : ''}${new Date().toISOString()} warn the log was `
          + `not writable; messages lost: ${this.lost}\n`);
        this.lost = 0;
      }
      this.writeAll(text);
    } catch {
      this.lost++;
    }
  }

  /** A full pipe accepts only part of the text at a time. */
  private writeAll(text: string | Uint8Array): void {
    const bytes = Buffer.from(text);
    for (let at = 0; at < bytes.length;) {
      try {
        at += writeSync(this.fd, bytes, at);
        this.isMidLine = bytes[at - 1] !== NEWLINE;
      } catch (e) {
        if ((e as NodeJS.ErrnoException).code !== 'EAGAIN') throw e;
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, FULL_PIPE_WAIT_MS);
      }
    }
  }
}
