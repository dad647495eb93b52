/**
 * The child process in which an agent reads the archive for a user, and the pipes between them.
 *
 * Invariant: the child's writes block, so a slow reader cannot make it buffer its output.
 */
import { spawn } from 'node:child_process';
import * as fs from 'node:fs';
import { freemem } from 'node:os';
import type { Readable, Writable } from 'node:stream';
import { fileURLToPath } from 'node:url';
import { programUrl } from '../paths.js';
import type { LocalConnection } from './agent_socket.js';

/** Node makes standard output non-blocking. */
const OUTPUT_FD = 3;
const HEAP_MIB = 1024;
const ERROR_CHARS_MAX = 2000;

export type Pipes = Pick<LocalConnection, 'chunks' | 'write'>;

export interface HistoryWorker extends Pipes {
  /** Kills it if it still runs. @returns its status and the beginning of its standard error */
  end(): Promise<string>;
}

const chunksOf = (stream: Readable): Pipes['chunks'] =>
  (stream as AsyncIterable<Uint8Array>)[Symbol.asyncIterator]();

export function startHistoryWorker(): HistoryWorker {
  const child = spawn(process.execPath, [`--max-old-space-size=${HEAP_MIB}`,
    fileURLToPath(programUrl('cli/scoutfs.js')), '--history-worker'],
  { cwd: '/', stdio: ['pipe', 'ignore', 'pipe', 'pipe'] });
  const exited = new Promise<string>((resolve) => {
    child.on('error', (e) => { resolve(e.message); })
      .on('exit', (status, signal) => { resolve(signal ?? `status ${String(status)}`); });
  });
  const [input, output] = [child.stdin as Writable, child.stdio[OUTPUT_FD] as Readable];
  let errors = '';
  child.stderr?.on('data', (bytes: Buffer) => {
    errors = (errors + bytes.toString()).slice(0, ERROR_CHARS_MAX);
  });
  // The end of the output reports a dead child.
  for (const stream of child.stdio) stream?.on('error', () => undefined);
  return {
    chunks: chunksOf(output),
    write: (bytes) => new Promise((resolve) => { input.write(bytes, () => { resolve(); }); }),
    async end() {
      child.kill('SIGKILL');
      const status = await exited;
      for (const stream of child.stdio) stream?.destroy();
      return `${status} ${errors}`.trim();
    },
  };
}

export const availableMemoryBytes = freemem;

/** The OOM killer then ends a user's request before it ends an agent or a mount's daemon. */
export function preferForOomKill(): void {
  fs.writeFileSync('/proc/self/oom_score_adj', '1000');
}

/** The child's side. */
export function pipesToAgent(): Pipes {
  return {
    chunks: chunksOf(process.stdin),
    write: (bytes) => new Promise((resolve) => {
      fs.writeFileSync(OUTPUT_FD, bytes);
      resolve();
    }),
  };
}
