/**
 * The effects that archive targets need: files, child processes and HTTP.
 *
 * Node's modules for processes and HTTP are loaded on first use, because most commands that import
 * this file need neither.
 */
import type * as ChildProcess from 'node:child_process';
import * as fs from 'node:fs';
import { createRequire } from 'node:module';
import type { HttpClient } from './http_client.js';
import { threadedHttpClient } from './http_threads.js';
import type { DirectoryIo, LocalFiles } from './os/directory_io.js';
import { localDirectoryIo } from './os/directory_io.js';
import { isolateFuse } from './os/directory_isolation.js';
import { DirectoryThreads } from './os/directory_threads.js';
import { watchDirectory } from './os/directory_watch.js';
import { sendSignal } from './os/signal.js';
import type { Pipeline } from './pipeline.js';
import { realPipeline } from './pipeline/real.js';

export interface Child {
  /** Rejects if the program has closed its standard input. */
  write(bytes: Uint8Array): Promise<void>;
  endInput(): void;
  stdout: AsyncIterable<Uint8Array>;
  /** `stderr` is the end of what it printed. Rejects if the program cannot be started. */
  exit: Promise<{ status: number | null; signal: string | null; stderr: string }>;
  /** Calls `listener` for empty lines on standard error, and leaves them out of `stderr`. */
  onKeepAlive(listener: () => void): void;
  /** Kills its process group, before any pipe is closed. Does nothing after a complete run. */
  kill(): void;
}

export interface TargetIo extends LocalFiles {
  threads: DirectoryThreads;
  /** The calls of the directory target at `root`. */
  directoryAt(root: string): DirectoryIo;
  /** Runs a program without a shell, in a process group of its own. */
  spawn(program: string, args: readonly string[], env: Record<string, string>): Child;
  pipeline: Pipeline;
  /** @param ca certificates that are trusted in place of the default ones */
  httpClient(ca?: string): HttpClient;
  /** Keys and CA files from a recovery kit, by path. The host's own are then not read. */
  givenFiles?: ReadonlyMap<string, string>;
  /** The effective user id. */
  uid(): number;
}

const STDERR_CHARS_MAX = 400;
/** How long stderr may stay open after the exit: a daemon that the program started inherits it. */
const STDERR_WAIT_MS = 200;

function spawn(program: string, args: readonly string[], env: Record<string, string>): Child {
  const child = (createRequire(import.meta.url)('node:child_process') as typeof ChildProcess)
    .spawn(program, args, { detached: true, cwd: '/', env: { ...process.env, ...env } });
  let stderr = '';
  let onKeepAlive: (() => void) | null = null;
  const exit: Child['exit'] = new Promise((resolve, reject) => {
    child.on('error', reject).on('exit', (status, signal) => {
      const finish = (): void => {
        clearTimeout(timer);
        resolve({ status, signal, stderr });
      };
      const timer = setTimeout(finish, child.stderr.closed ? 0 : STDERR_WAIT_MS);
      child.stderr.on('close', finish);
    });
  });
  exit.catch(() => undefined);
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    const all = stderr + text;
    const kept = onKeepAlive === null ? all : all.replace(/^\n+|(?<=\n)\n+/g, '');
    if (kept.length < all.length) onKeepAlive?.();
    stderr = kept.slice(-STDERR_CHARS_MAX);
  });
  for (const pipe of [child.stdin, child.stdout, child.stderr]) pipe.on('error', () => undefined);
  // Without a listener, Node discards unread output when the program exits.
  child.stdout.on('readable', () => undefined);
  return {
    write: (bytes) => new Promise((resolve, reject) => {
      child.stdin.write(bytes, (e) => { if (e == null) resolve(); else reject(e); });
    }),
    endInput: () => { child.stdin.end(); },
    stdout: child.stdout,
    exit,
    onKeepAlive: (listener) => { onKeepAlive = listener; },
    kill() {
      const isRunning = child.exitCode === null && child.signalCode === null;
      if (isRunning && child.pid !== undefined) sendSignal(-child.pid, 'SIGKILL');
      for (const pipe of [child.stdin, child.stdout, child.stderr]) pipe.destroy();
      // It may be stuck in the kernel; that must not keep this process alive.
      child.unref();
    },
  };
}

/** At most `bytesMax + 1` bytes of a file or pipe, so that the caller can refuse a larger one. */
export function readSmallFile(path: string, bytesMax: number): Buffer {
  const fd = fs.openSync(path, 'r');
  try {
    const bytes = Buffer.alloc(bytesMax + 1);
    let length = 0;
    for (let n = 1; n > 0 && length < bytes.length; length += n) {
      n = fs.readSync(fd, bytes, length, bytes.length - length, null);
    }
    return bytes.subarray(0, length);
  } finally {
    fs.closeSync(fd);
  }
}

export const realTargetIo: TargetIo = {
  files: fs.promises,
  threads: new DirectoryThreads(Number(process.env['UV_THREADPOOL_SIZE']) || 4),
  watchDirectory,
  directoryAt(root) { return isolateFuse(root, localDirectoryIo(this)); },
  spawn,
  pipeline: realPipeline,
  httpClient: (ca) => threadedHttpClient(realPipeline, ca),
  uid: () => process.geteuid?.() ?? 0,
};
