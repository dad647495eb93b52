/**
 * Standard output and error of a service, which must keep working when its log stalls: a pipe that
 * is not read, a stopped terminal, a hung file system, or a file that waits for this very service.
 *
 * The writes have a thread of their own, because Node's thread pool can be blocked too. The caller
 * waits briefly for each, so a healthy log loses nothing when the process is killed.
 *
 * Invariants
 *   - a write never throws, and a stall delays the caller once, by at most `WRITE_WAIT_MS`
 *   - the queue is bounded; further messages are dropped and counted
 *   - the log neither prevents an exit nor changes its status
 */
import { Worker } from 'node:worker_threads';
import { loadFfi } from '../ffi.js';
import { programUrl } from '../paths.js';

const WRITE_WAIT_MS = 100;
/** An exit waits for the queue until it has made no progress for this long. */
const EXIT_WAIT_MS = 2000;
const QUEUED_LENGTH_MAX = 1 << 20;

/** One shared word each. */
export interface LogThreadData {
  /** The total length of the texts that are not written yet. */
  queued: Int32Array;
  /** 1 while writes fail. */
  failing: Int32Array;
}

export interface LogMessage {
  fd: 1 | 2;
  text: string | Uint8Array;
  /** The messages before this one that did not fit into the queue. */
  dropped: number;
}

let thread: LogThreadData & { worker: Worker } | null = null;
let dropped = 0;

function flushAtExit({ queued, failing }: LogThreadData, status: number): void {
  for (let left = Atomics.load(queued, 0); left > 0; left = Atomics.load(queued, 0)) {
    if (Atomics.wait(queued, 0, left, EXIT_WAIT_MS) === 'timed-out') break;
  }
  // Node's own exit joins the blocked thread, and aborts if it cannot reset a closed terminal.
  if (Atomics.load(queued, 0) > 0 || Atomics.load(failing, 0) > 0) {
    loadFfi()?.func('void _exit(int status)')(status);
  }
}

function start(): NonNullable<typeof thread> {
  const word = (): Int32Array => new Int32Array(new SharedArrayBuffer(4));
  const data: LogThreadData = { queued: word(), failing: word() };
  const worker = new Worker(programUrl('env/os/log_thread_main.js'),
    { workerData: data, execArgv: [], env: {}, stdout: true, stderr: true });
  const onExit = (status: number): void => { flushAtExit(data, status); };
  worker.on('error', () => {
    process.off('exit', onExit);
    thread = null;
    dropped++;
  }).unref();
  process.on('exit', onExit);
  return { ...data, worker };
}

export function writeLog(fd: LogMessage['fd'], text: LogMessage['text']): void {
  try {
    thread ??= start();
  } catch {
    // Threads or descriptors are exhausted. The next message tries again.
  }
  if (thread === null || Atomics.load(thread.queued, 0) > QUEUED_LENGTH_MAX) {
    dropped++;
    return;
  }
  const wasIdle = Atomics.add(thread.queued, 0, text.length) === 0;
  thread.worker.postMessage({ fd, text, dropped } satisfies LogMessage);
  dropped = 0;
  if (wasIdle) Atomics.wait(thread.queued, 0, text.length, WRITE_WAIT_MS);
}
